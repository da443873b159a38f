package queue

import (
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

const (
	// The bounds of the time for which a suspect is postponed, before jitter.
	minPostponement = 20 * time.Millisecond
	maxPostponement = time.Second
	// maxPresumed is the size of the history up to which failures of unknown cause count as lost leases. A snapshot
	// has no causes, and isolating every retry after a mass failure would take too long.
	maxPresumed = 64
)

// Suspects counts messages whose previous attempt ended with a lost lease. Each may be what killed its worker.
type Suspects struct {
	All  int
	Last int           // of All, those on their last attempt
	Age  time.Duration // of their oldest lease
}

// Plus returns the sum of two counts.
func (s Suspects) Plus(o Suspects) Suspects {
	return Suspects{All: s.All + o.All, Last: s.Last + o.Last, Age: max(s.Age, o.Age)}
}

// Isolation keeps a suspect on its last attempt from sharing a worker with any other suspect.
//
// With the zero value, a lease call stops at the first suspect and sets Met and Wanted. The owner then finds out what
// the worker holds in all partitions, sets Checked and Held, and calls again. That call leases what was wanted, or
// postpones it briefly, so that later messages and other workers are not held up.
type Isolation struct {
	Met     bool
	Wanted  Suspects // the first suspect, or nothing if the filter refuses it
	Checked bool
	Held    Suspects
}

// isSuspect reports whether a message with that many failed attempts is a suspect.
func (q *Queue) isSuspect(offset uint64, failures uint16) bool {
	if failures == 0 || q.c.MaxAttempts == 0 {
		return false
	}
	last, tracked := q.history[offset]
	return last.lost || tracked && !last.known && len(q.history) <= maxPresumed
}

// SuspectsOf counts the suspects that are leased to consumers with a display name.
func (q *Queue) SuspectsOf(holder string, now int64) (held Suspects) {
	if len(q.history) == 0 {
		return held
	}
	for _, h := range q.leases {
		if h.attempts < 2 || h.consumer.holder != holder {
			continue
		}
		for offset := h.base; offset < h.end(); offset++ {
			if h.has(offset, offset+1) && q.isSuspect(offset, h.attempts-1) {
				held = held.Plus(q.oneSuspect(h.attempts - 1))
				held.Age = max(held.Age, time.Duration(now-h.since))
			}
		}
	}
	return held
}

func (q *Queue) oneSuspect(failures uint16) Suspects {
	if q.nextIsLastAttempt(failures) {
		return Suspects{All: 1, Last: 1}
	}
	return Suspects{All: 1}
}

// admit reports whether p may be passed to grantPiece, and may shorten p. A refusal ends the call.
func (q *Queue) admit(g *leaseCall, p *piece) bool {
	iso := g.filter.Isolation
	if iso == nil || p.attempts == 0 {
		return q.passesFilter(g, p)
	}
	suspect := q.isSuspect(p.base, p.attempts)
	for offset := p.base + 1; offset < p.end; offset++ {
		if q.isSuspect(offset, p.attempts) != suspect {
			p.end = offset
		}
	}
	if !suspect {
		return q.passesFilter(g, p)
	}
	if q.conflicts(g, p) {
		return true // grantPiece postpones it
	}
	passes := q.passesFilter(g, p)
	wanted := q.oneSuspect(p.attempts)
	if !iso.Checked {
		iso.Met = true
		if passes {
			iso.Wanted = wanted
		}
	}
	if !iso.Checked || !passes || wanted != iso.Wanted {
		g.left = 0
		return false
	}
	if wanted.Last > 0 {
		p.end = p.base + 1
		g.left = 1
	}
	return true
}

// conflicts reports whether p consists of suspects that must not join those that the worker holds.
func (q *Queue) conflicts(g *leaseCall, p *piece) bool {
	iso := g.filter.Isolation
	if iso == nil || iso.Held.All == 0 || !q.isSuspect(p.base, p.attempts) {
		return false
	}
	return iso.Held.Last > 0 || q.nextIsLastAttempt(p.attempts)
}

// postpone gives p a retry delay, during which it keeps its key. Like the end of a delay, that is not logged. The delay
// grows with the running time of the conflicting message, and its jitter separates partitions that yielded to each other.
func (q *Queue) postpone(g *leaseCall, p *piece) {
	delay := uint64(min(max(g.filter.Isolation.Held.Age/4, minPostponement), maxPostponement))
	delay += mix(uint64(g.now)^g.Consumer) % delay
	q.detach(p)
	q.startDelay(&protocol.Settled{Attempts: p.attempts, At: uint64(q.delayEnd(g.now, int64(delay)))}, p)
}
