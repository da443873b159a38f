package queue

import (
	"math"
	"slices"
	"strconv"

	"github.com/millrace-mq/millrace/internal/message/jobwire"
)

// maxQuietPeriods is how many periods of Config.Quiet a key waits at most, however often it gets new messages.
const maxQuietPeriods = 10

// noteArrival records a message that was just set aside in a queue with Config.Latest.
func (t *turns) noteArrival(g *leaseCall, k *keyState, hash, offset uint64) {
	at, published := g.now, uint64(1)
	if g.Arrival != nil {
		at, published = g.Arrival(offset)
		at = min(at, g.now) // another leader's clock may have been ahead
	}
	alone := len(k.waitLists) == 1 && len(k.waitLists[0].waiting()) == 1
	if alone {
		k.since, k.last = at, at
	}
	k.since, k.last = min(k.since, at), max(k.last, at)
	// Offsets alone would let an old change that was delayed or redriven replace the last one.
	if published > k.published || published != 0 && published == k.published && offset > k.newest {
		k.newest, k.published = offset, published
	}
	if !alone || offset < k.newest {
		t.outdated = append(t.outdated, hash)
	}
}

// supersede discards the waiting messages that newer ones have replaced, and reports whether it has finished.
func (q *Queue) supersede(g *leaseCall) bool {
	o, t := q.ordered, q.ordered.turns
	for ; len(t.outdated) > 0; t.outdated = t.outdated[:len(t.outdated)-1] {
		k := o.keys[t.outdated[len(t.outdated)-1]]
		if k != nil && !q.supersedeKey(g, k) {
			return false
		}
	}
	return true
}

func (q *Queue) supersedeKey(g *leaseCall, k *keyState) bool {
	_, held := q.ordered.locks[k.newest]
	if !held && q.ordered.aside[k.newest] == nil { // it may have been cancelled, and then replaces nothing
		return true
	}
	reason := ""
	for {
		i := slices.IndexFunc(k.waitLists, func(l *waitList) bool { return l.waiting()[0] < k.newest })
		if i < 0 || len(g.settled.Items) >= RecordItems {
			return i < 0
		}
		if reason == "" {
			reason = jobwire.ReasonSuperseded + strconv.FormatUint(k.newest, 10)
		}
		q.Discard(k.waitLists[i].waiting()[0], reason, g.now, g.settled)
	}
}

// quietUntil returns when the quiet period of k ends.
func (t *turns) quietUntil(k *keyState) int64 {
	if t.quiet == 0 {
		return math.MinInt64
	}
	return min(addSaturating(k.last, int64(t.quiet)), addSaturating(k.since, maxQuietPeriods*int64(t.quiet)))
}

// next returns when the first quiet period ends, or math.MaxInt64. t may be nil.
func (t *turns) next() int64 {
	if t == nil || len(t.resting) == 0 {
		return math.MaxInt64
	}
	return t.resting[0].rank
}

func (q *Queue) endQuietPeriods(now int64) {
	t := q.turns()
	if t == nil {
		return
	}
	t.now = now
	for len(t.resting) > 0 && t.next() <= now {
		t.place(q.ordered.keys[t.resting[0].hash])
	}
}

func (q *Queue) shiftQuietPeriods(by int64) {
	t := q.turns()
	if t == nil || t.quiet == 0 {
		return
	}
	t.now = shiftTime(t.now, by)
	for _, k := range q.ordered.keys {
		k.since, k.last = shiftTime(k.since, by), shiftTime(k.last, by)
	}
	for _, l := range t.resting {
		l.rank = shiftTime(l.rank, by)
	}
}
