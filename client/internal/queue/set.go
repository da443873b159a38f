package queue

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"
)

// This file runs the handler of one set. Timeouts and the rules for hung handlers apply to the set, not to its jobs.

// run calls the handler with the members that can still start, and gives every member an outcome.
func (c *Collector) run(members []*member) {
	members = c.startable(members)
	if len(members) == 0 {
		return
	}
	// The members have joined in the order in which their goroutines ran.
	slices.SortFunc(members, func(a, b *member) int {
		return cmp.Or(cmp.Compare(a.d.Partition, b.d.Partition), cmp.Compare(a.d.Offset, b.d.Offset))
	})
	timeout := c.shortestTimeout(members)
	deliveries := make([]*Delivery, len(members))
	for i, m := range members {
		deliveries[i] = m.d
	}
	c.workers.c.startSet(deliveries, timeout)

	ctx, cancel := contextOfAll(c.workers.base, members)
	defer cancel()
	if timeout > 0 {
		var release context.CancelFunc
		ctx, release = context.WithTimeoutCause(ctx, timeout, timeoutError(timeout))
		defer release()
	}
	returned := make(chan error, 1)
	go func() {
		err := errExited // stays if the handler calls runtime.Goexit
		defer func() { returned <- unlessTimedOut(ctx, err) }()
		err = Call(ctx, c.cfg.Handler, deliveries)
	}()
	select {
	case err := <-returned:
		c.finishAll(members, err)
		return
	case <-ctx.Done():
	}
	select {
	case err := <-returned:
		c.finishAll(members, err)
	case <-time.After(c.workers.c.cfg.Grace):
		c.handleHung(members, context.Cause(ctx), timeout > 0, returned)
	}
}

// startable returns the members that may start, and gives the others their outcome.
func (c *Collector) startable(members []*member) []*member {
	return slices.DeleteFunc(members, func(m *member) bool {
		switch {
		case errors.Is(m.ctx.Err(), context.DeadlineExceeded): // an interceptor's deadline; a release could repeat for ever
			m.outcome <- context.Cause(m.ctx)
		case m.ctx.Err() != nil || !c.workers.c.certainlyHolds(m.d):
			m.outcome <- errNotStarted
		default:
			return false
		}
		return true
	})
}

// shortestTimeout returns the time limit of a set; 0 means none.
func (c *Collector) shortestTimeout(members []*member) (shortest time.Duration) {
	for _, m := range members {
		timeout := c.workers.timeoutOf(m.d)
		if timeout > 0 && (shortest == 0 || timeout < shortest) {
			shortest = timeout
		}
	}
	return shortest
}

// contextOfAll returns a context that ends with parent, or once the contexts of all members have ended.
func contextOfAll(parent context.Context, members []*member) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(parent)
	var ended atomic.Int64
	stops := make([]func() bool, len(members))
	for i, m := range members {
		stops[i] = context.AfterFunc(m.ctx, func() {
			if ended.Add(1) == int64(len(members)) {
				cancel(context.Cause(m.ctx))
			}
		})
	}
	return ctx, func() {
		for _, stop := range stops {
			stop()
		}
		cancel(nil)
	}
}

// handleHung deals with a handler that has not returned after its grace period, by the rules of runner. With a timeout
// it is abandoned, which ends its turn. Without one it keeps its turn until it returns.
func (c *Collector) handleHung(members []*member, cause error, hasTimeout bool, returned <-chan error) {
	consumer := c.workers.c
	consumer.peer.Log.Error("handler did not return after it was cancelled", "message", members[0].d.String(),
		"jobs", len(members), "subscription", consumer.cfg.Spec.Name, "cause", cause)
	if hasTimeout {
		c.workers.countAbandoned(1)
		c.finishAll(members, cause)
		go func() {
			<-returned
			c.workers.countAbandoned(-1)
		}()
		return
	}
	if errors.Is(cause, errDrainOver) { // the jobs are released without waiting for the handler
		c.finishAll(members, cause)
		members = nil
	}
	c.workers.countBlockedSet(1)
	defer c.workers.countBlockedSet(-1)
	select {
	case err := <-returned:
		c.finishAll(members, err)
	case <-c.workers.tooManyHung:
		c.finishAll(members, cause)
	}
}

// countBlockedSet counts a hung handler that keeps its turn (n = 1), or its end (n = -1).
func (w *workerGroup) countBlockedSet(n int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.collector.blocked += n
	w.watchBlocked(w.collector.blocked == w.collector.cfg.Concurrency)
}

// certainlyHolds reports whether the lease of d is known to last at this moment.
func (c *consumer) certainlyHolds(d *Delivery) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !d.freed && c.now() < d.lease.assured
}

// startSet makes Config.Extend and the timeout count from the start of a set, so that waiting for it costs no time.
func (c *consumer) startSet(set []*Delivery, timeout time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.now()
	for _, d := range set {
		d.waitsForSet, d.handed = false, now
		c.setTimeout(d, timeout)
	}
}
