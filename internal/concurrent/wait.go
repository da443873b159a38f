package concurrent

import (
	"context"
	"time"
)

// This file waits for time to pass, and wakes goroutines that wait.

// Sleep waits for d. It returns ctx's error if ctx ends first.
func Sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Wake signals c without blocking. Signals that have not been received yet merge into one.
func Wake(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// Pace limits the average rate per second over a whole task, and catches up after delays.
//
// Ownership: one goroutine.
type Pace struct {
	perSecond float64
	began     time.Time
	done      float64
	now       func() time.Time
}

// NewPace returns a limiter for a rate; 0 = no limit.
func NewPace(perSecond float64, now func() time.Time) *Pace {
	return &Pace{perSecond: perSecond, began: now(), now: now}
}

// Wait counts n units and waits until they are due.
//
// Errors: the context's.
func (p *Pace) Wait(ctx context.Context, n int64) error {
	if p.perSecond <= 0 {
		return ctx.Err()
	}
	p.done += float64(n)
	due := p.began.Add(time.Duration(p.done / p.perSecond * float64(time.Second)))
	left := due.Sub(p.now())
	if left < time.Millisecond {
		return ctx.Err()
	}
	return Sleep(ctx, left)
}
