package env

import (
	"context"
	"time"
)

// RetryPause is the pause after background work has failed.
const RetryPause = time.Second

// TimedOneOf is the sampling interval for timing appends and acks. Reading the clock twice costs a fifteenth of
// appending one small message.
const TimedOneOf = 8

// LongLock is a mutex that may be held while waiting for a commit. It is a channel because a goroutine blocked on
// a sync.Mutex stops the virtual time of tests, which the commit may need.
type LongLock chan struct{}

// NewLongLock returns an unlocked LongLock.
func NewLongLock() LongLock { return make(LongLock, 1) }

// Lock waits for the lock.
func (l LongLock) Lock() { l <- struct{}{} }

// LockUnlessDone waits for the lock, and fails without it if ctx ends first.
func (l LongLock) LockUnlessDone(ctx context.Context) error {
	select {
	case l <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Unlock releases it.
func (l LongLock) Unlock() { <-l }

// Age is the time between two readings of a clock in ns, and never negative.
func Age(since, now int64) time.Duration { return time.Duration(max(0, now-since)) }
