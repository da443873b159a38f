package jobtrack

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// watch is the group's goroutine that follows the queue's changes with JOB_WATCH, and has the waits that they name
// looked up again. It runs while the group has waits. After its first response and after any failure, changes may have
// been missed, so all waits are looked up.
func (g *group) watch() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for cursor := uint64(0); len(g.waits) > 0; {
		began := g.now()
		g.mu.Unlock()
		changes, err := g.nextChanges(cursor)
		g.mu.Lock()
		cursor = changes.Cursor
		if err != nil || changes.Missed {
			g.each(func(position) bool { return true }, (*wait).markDue)
		}
		matched := false
		for _, c := range changes.List {
			matched = g.applyChange(c) || matched
		}
		// A queue that is busy with other jobs, or a broker that holds no more requests, answers at once.
		if !matched && !changes.Missed && len(changes.List) < jobwire.MaxChanges/8 {
			g.pause(began)
		}
	}
	g.watching = false
	g.dropIfUnused()
}

// nextChanges asks the broker which jobs have changed since cursor. The broker holds the request until there is a
// change, but only a limited number of requests may be held at once. Beyond that, it asks for an immediate answer.
func (g *group) nextChanges(cursor uint64) (changes jobwire.Changes, err error) {
	m, ask := jobwire.Watch{Queue: g.queue.Queue, Cursor: cursor}, g.ask
	select {
	case g.holding <- struct{}{}:
		defer func() { <-g.holding }()
		m.HoldMillis, ask = uint32(g.hold.Milliseconds()), g.broker.Ask
	default:
	}
	payload, err := ask(context.Background(), protocol.OpJobWatch, g.queue.Topic, &m)
	if err == nil {
		err = changes.Decode(payload)
	}
	if err != nil {
		return jobwire.Changes{}, err
	}
	return changes, nil
}

// pause delays the next JOB_WATCH after one that began at the time began and brought nothing for this group, so that a
// queue busy with other jobs does not cause a stream of requests. The delay is a fraction of the newest wait's age,
// between shortestPause and longestPause, so that a short job is still noticed quickly. It releases mu meanwhile.
func (g *group) pause(began time.Time) {
	share := time.Duration(4)
	if g.hasBatch { // its own parts keep the queue busy until it ends
		share = 32
	}
	for len(g.waits) > 0 {
		left := min(max(began.Sub(g.newest)/share, shortestPause), longestPause) - g.now().Sub(began)
		if left <= 0 {
			return
		}
		g.mu.Unlock()
		select {
		case <-time.After(left):
		case <-g.changed:
		}
		g.mu.Lock()
	}
}

// each calls f for each wait whose position matches.
func (g *group) each(match func(position) bool, f func(*wait)) {
	for at, waits := range g.waits {
		if !match(at) {
			continue
		}
		for w := range waits {
			f(w)
		}
	}
}

// applyChange has the waits whose offsets or tickets a change names looked up again, and reports whether there are any.
// If their offsets were removed from the log, a wait whose status is up to date ends at once as expired. It goes
// through either the change's range or the waits, whichever is shorter.
func (g *group) applyChange(c jobwire.Change) (matched bool) {
	ticket := c.Kind == jobwire.TicketsEnded
	wake := func(w *wait) {
		matched = true
		if c.Kind != jobwire.OffsetsRemoved || !w.current {
			w.markDue()
			return
		}
		// The job had not ended, or an earlier change would have named it. A lookup would no longer find it.
		w.last.State, w.last.Error = protocol.StateExpired, "removed by retention or a trim"
		w.last.At, w.last.Holder = 0, ""
		w.end(nil)
	}
	if c.To-c.From > uint64(len(g.waits)) {
		g.each(func(at position) bool { return at.ticket == ticket && at.number >= c.From && at.number < c.To }, wake)
		return matched
	}
	for n := c.From; n < c.To; n++ {
		for w := range g.waits[position{ticket, n}] {
			wake(w)
		}
	}
	return matched
}
