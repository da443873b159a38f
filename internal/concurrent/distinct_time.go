package concurrent

import (
	"sync"
	"time"
)

var distinct struct {
	mu   sync.Mutex
	last time.Time // the previous result of DistinctTime
}

// DistinctTime returns the current time, or a later one that is gap after its previous result. The events of a process
// thus get times that keep their order even after rounding.
func DistinctTime(gap time.Duration) time.Time {
	distinct.mu.Lock()
	defer distinct.mu.Unlock()
	now := time.Now()
	if least := distinct.last.Add(gap); now.Before(least) {
		now = least
	}
	distinct.last = now
	return now
}

// ResetDistinctTime forgets the previous result of DistinctTime. A simulation calls it, because its virtual clock
// starts again with each seed.
func ResetDistinctTime() {
	distinct.mu.Lock()
	defer distinct.mu.Unlock()
	distinct.last = time.Time{}
}
