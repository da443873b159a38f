package wait

import (
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/protocol"
)

// Most bounds the waiters of a List.
const Most = 100_000

// Waiter is somebody who wants to know when an end of a partition moves: always the same end
// of the same partition. It is in no list any more when Wake is called.
//
// Ownership: the caller's memory, usually part of a subscription; one goroutine parks it.
type Waiter struct {
	// Wake is called without any lock held, from whoever moved the end. It must not block, and
	// may be called once after Leave when the two cross. Immutable.
	Wake func()

	// Serve is called by List.Serve in place of Wake. It may do a little work, but waits for no peer.
	// Immutable; nil = it is always woken.
	Serve func()

	index uint64 // guarded by the list's mu: what it waits for; 0 = any move
	place int    // guarded by the list's mu: position in the list + 1; 0 = not in it
}

// List is a bounded set of parked waiters. The zero List is empty and ready.
//
// Ownership: safe for concurrent use. Bounds: Most waiters.
type List struct {
	parked atomic.Int32 // length of list, published by whoever holds mu

	mu    sync.Mutex
	list  []*Waiter
	spare []*Waiter // memory of the last woken stretch
	over  bool      // nobody parks any more
}

// Park adds w, to be woken when the end reaches index; 0 = when it moves. It is false when the list
// is over; the caller then looks at the partition's state instead. After a true the caller must look
// once more whether the end moved meanwhile.
//
// Errors: protocol.Quota.
func (l *List) Park(w *Waiter, index uint64) (bool, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.over {
		return false, nil
	}
	if w.place != 0 {
		panic("wait: waiter parked twice")
	}
	if len(l.list) >= Most {
		return false, &protocol.Error{Code: protocol.Quota, Detail: "waiters of the partition",
			Actual: Most + 1, Limit: Most, Setting: "waiters"}
	}
	l.list = append(l.list, w)
	w.index, w.place = index, len(l.list)
	l.parked.Store(int32(len(l.list)))
	return true, nil
}

// Leave takes w out and tells whether it was in: false means that it was or is being woken.
func (l *List) Leave(w *Waiter) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if w.place == 0 {
		return false
	}
	l.drop(w.place - 1)
	l.parked.Store(int32(len(l.list)))
	return true
}

// drop removes list[i]; mu is held.
func (l *List) drop(i int) {
	last := len(l.list) - 1
	l.list[i].place = 0
	if i != last {
		l.list[i] = l.list[last]
		l.list[i].place = i + 1
	}
	l.list[last] = nil
	l.list = l.list[:last]
}

// Wake wakes those that wait for index or less; those that wait for any move always. No lock is
// held meanwhile.
func (l *List) Wake(index uint64) { l.wake(index, false) }

// Serve wakes everybody, but one that waits alone is served on the caller's goroutine, which saves waking a
// thread. The caller holds no lock of the partition or its log.
func (l *List) Serve() { l.wake(^uint64(0), true) }

func (l *List) wake(index uint64, serve bool) {
	if l.parked.Load() == 0 {
		return
	}
	l.mu.Lock()
	woken := l.spare[:0]
	l.spare = nil
	for i := 0; i < len(l.list); {
		if w := l.list[i]; w.index <= index {
			woken = append(woken, w)
			l.drop(i)
			continue
		}
		i++
	}
	l.parked.Store(int32(len(l.list)))
	if serve && len(woken) == 1 && woken[0].Serve != nil {
		w := woken[0]
		woken[0], l.spare = nil, woken[:0]
		l.mu.Unlock()
		w.Serve()
		return
	}
	l.mu.Unlock()
	for i, w := range woken {
		w.Wake()
		woken[i] = nil
	}
	l.mu.Lock()
	l.spare = woken[:0]
	l.mu.Unlock()
}

// End wakes everybody and lets nobody park again.
func (l *List) End() {
	l.mu.Lock()
	l.over = true
	l.mu.Unlock()
	l.Wake(^uint64(0))
}

// Len is the number of parked waiters.
func (l *List) Len() int { return int(l.parked.Load()) }
