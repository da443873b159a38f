package wire

import (
	"math"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
)

// Alarm is a timer that fires at the earliest of the times requested with At.
//
// Call Start first and Stop once. At is safe for concurrent use.
type Alarm struct {
	next atomic.Int64 // ns of the owner's clock
	wake chan struct{}
	end  chan struct{}
}

// Start initializes the alarm, with no time set.
func (a *Alarm) Start() {
	a.wake, a.end = make(chan struct{}, 1), make(chan struct{})
	a.next.Store(math.MaxInt64)
}

// Stop ends Run.
func (a *Alarm) Stop() { close(a.end) }

// At requests a callback at time t or earlier. A t of 0 is ignored.
func (a *Alarm) At(t int64) {
	for t != 0 {
		n := a.next.Load()
		if n <= t {
			return
		}
		if a.next.CompareAndSwap(n, t) {
			concurrent.Wake(a.wake)
			return
		}
	}
}

// Run calls fire whenever the alarm is due, until Stop. Firing clears all requests, so fire must renew the later ones.
func (a *Alarm) Run(now func() int64, fire func(now int64)) {
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	for {
		wait := time.Hour
		if n := a.next.Load(); n != math.MaxInt64 {
			wait = time.Duration(n - now())
		}
		timer.Reset(max(wait, 0))
		select {
		case <-a.end:
			return
		case <-a.wake:
			continue
		case <-timer.C:
		}
		t := now()
		if a.next.Load() > t {
			continue
		}
		a.next.Store(math.MaxInt64)
		fire(t)
	}
}
