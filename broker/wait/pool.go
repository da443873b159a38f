package wait

import (
	"sync"

	"github.com/millrace-mq/millrace/internal/concurrent"
)

// Pool is a set of items with pending work. Filled is signalled when an item is added.
//
// Ownership: safe for concurrent use. Bounds: each item is in it at most once.
type Pool[P comparable] struct {
	Filled chan struct{} // capacity 1

	mu   sync.Mutex
	here map[P]struct{} // guarded by mu
}

// NewPool returns an empty Pool.
func NewPool[P comparable]() *Pool[P] {
	return &Pool[P]{Filled: make(chan struct{}, 1), here: make(map[P]struct{})}
}

// Put adds p to the pool and signals Filled.
func (l *Pool[P]) Put(p P) {
	l.mu.Lock()
	l.here[p] = struct{}{}
	l.mu.Unlock()
	concurrent.Wake(l.Filled)
}

// PutBack adds list to the pool without signalling.
func (l *Pool[P]) PutBack(list []P) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range list {
		l.here[p] = struct{}{}
	}
}

// Take removes all items from the pool and returns them, in no order.
func (l *Pool[P]) Take() (list []P) {
	l.Keep(func(p P) bool {
		list = append(list, p)
		return false
	})
	return list
}

// Keep removes the items for which keep returns false. keep must not use the pool.
func (l *Pool[P]) Keep(keep func(P) bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for p := range l.here {
		if !keep(p) {
			delete(l.here, p)
		}
	}
}
