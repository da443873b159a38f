package compaction

import (
	"context"
	"sync"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// CompactionRuns tracks the compactions of one partition and lets one run at a time.
//
// Ownership: safe for concurrent use.
type CompactionRuns struct {
	mu     sync.Mutex
	state  protocol.CleanupState
	closed bool               // the partition is closing: no run may start
	holds  int                // while positive, no run may start
	missed bool               // a run was requested while none could start
	cancel context.CancelFunc // of the current run
	done   chan struct{}      // closed when the current run ends
	runs   uint32             // completed
	report storage.CompactReport
	err    error
}

// Queue marks the partition as waiting for a compaction, and reports whether the caller should add it to the
// compactor's list. It should not if the partition is closing, or already queued or running. With again, a running
// compaction is followed by another.
func (c *CompactionRuns) Queue(again bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.closed || c.state == protocol.CleanupQueued:
		return false
	case c.state == protocol.CleanupRunning: // segments sealed since it began need another run
		c.missed = c.missed || again
		return false
	}
	c.state = protocol.CleanupQueued
	return true
}

// Begin starts a run, unless the partition is closing or held or wanted returns false. A caller that makes wanted
// false and then calls Drop knows that no run continues.
func (c *CompactionRuns) Begin(ctx context.Context, wanted func() bool) (context.Context, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !wanted() {
		c.state, c.missed = protocol.CleanupIdle, false
		return ctx, false
	}
	if c.closed || c.holds > 0 { // the run is still wanted, so it is made up for after Release
		c.state, c.missed = protocol.CleanupIdle, true
		return ctx, false
	}
	ctx, c.cancel = context.WithCancel(ctx)
	c.state, c.done = protocol.CleanupRunning, make(chan struct{})
	return ctx, true
}

// Ended records the result of a run, wakes those who wait for its end, and reports whether another run was requested
// meanwhile. A run that failed during a Hold was cancelled by it, so it is not recorded, and is repeated after Release.
func (c *CompactionRuns) Ended(r storage.CompactReport, err error) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.cancel()
	close(c.done)
	c.state, c.cancel = protocol.CleanupIdle, nil
	if c.holds > 0 && err != nil {
		c.missed = true
		return false
	}
	c.runs++
	c.report, c.err = r, err
	due := c.missed && c.holds == 0 // during a Hold the request is kept for Release
	c.missed = c.missed && !due
	return due
}

// End cancels the current run, waits for it, and prevents further runs.
func (c *CompactionRuns) End() {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	c.Hold()
}

// Hold cancels the current run, waits for it, and prevents runs until Release.
func (c *CompactionRuns) Hold() {
	c.mu.Lock()
	c.holds++
	done := c.done
	if c.cancel != nil {
		c.cancel()
	}
	c.mu.Unlock()
	if done != nil {
		<-done
	}
}

// Drop cancels the current run, waits for it, and forgets a queued one.
func (c *CompactionRuns) Drop() {
	c.Hold()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.holds--
	c.state, c.missed = protocol.CleanupIdle, false
}

// Release ends a Hold. It reports whether a run was cancelled or requested during the holds and may start now, in which
// case the caller queues it.
func (c *CompactionRuns) Release() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.holds--
	due := c.holds == 0 && c.missed
	c.missed = c.missed && !due
	return due
}

// Last returns the current state, the number of completed runs, and the result of the last.
func (c *CompactionRuns) Last() (state protocol.CleanupState, runs uint32, report storage.CompactReport, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.state, c.runs, c.report, c.err
}

// interrupt cancels the current run without waiting for it.
func (c *CompactionRuns) interrupt() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.cancel != nil {
		c.cancel()
	}
}
