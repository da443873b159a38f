// Package distincttime gives the events of a process times that keep their order even after rounding.
package distincttime

import (
	"sync"
	"time"
)

var (
	mu   sync.Mutex
	last time.Time // the previous result of Now
)

// Now returns the current time, or a later one that is gap after its previous result.
func Now(gap time.Duration) time.Time {
	mu.Lock()
	defer mu.Unlock()
	now := time.Now()
	if least := last.Add(gap); now.Before(least) {
		now = least
	}
	last = now
	return now
}

// Reset forgets the previous result. A simulation calls it, because its virtual clock starts again with each seed.
func Reset() {
	mu.Lock()
	defer mu.Unlock()
	last = time.Time{}
}
