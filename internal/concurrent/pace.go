package concurrent

import (
	"context"
	"time"
)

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
