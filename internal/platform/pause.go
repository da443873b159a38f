package platform

import (
	"sync"
	"time"
)

// This file notices that the process has not run for a while, as after SIGSTOP or a pause of its virtual machine.
// What it then reads from its sockets may have been sent long ago.

const (
	interval = time.Second
	maxGap   = 2 * interval // between two ticks of a process that runs

	// PauseRecovery is how long a suspension counts as recent. It covers reading what has waited in the sockets.
	PauseRecovery = 3 * time.Second
)

// PauseDetector is safe for concurrent use. The zero value reports no suspension until its first tick.
type PauseDetector struct {
	mu      sync.Mutex
	last    time.Time
	resumed time.Time
}

// Run calls Tick until stop is closed.
func (d *PauseDetector) Run(stop <-chan struct{}) {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	for {
		d.Tick(time.Now())
		select {
		case <-ticker.C:
		case <-stop:
			return
		}
	}
}

// Tick records that the process runs.
func (d *PauseDetector) Tick(now time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.overdue(now) {
		d.resumed = now
	}
	d.last = now
}

// Recent reports whether the process has just resumed, even if Run has not been scheduled since.
func (d *PauseDetector) Recent(now time.Time) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.overdue(now) || now.Sub(d.resumed) < PauseRecovery
}

// JustResumed is Recent by the clock that Run reads.
func (d *PauseDetector) JustResumed() bool { return d.Recent(time.Now()) }

// overdue reports whether the last tick is so long ago that the process must have been suspended. It also compares the
// wall clock, because the monotonic clock of some systems stops while they sleep.
func (d *PauseDetector) overdue(now time.Time) bool {
	return !d.last.IsZero() && max(now.Sub(d.last), now.Round(0).Sub(d.last)) > maxGap
}
