package queue

import (
	"slices"
	"strconv"

	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// With Config.Latest, a new message also replaces the older ones of its key that have already been leased. One that waits
// for a retry ends at once. One that is running may finish, but gets no further attempt.

// heldMessage is a leased, retrying or dying message that no newer one has replaced yet.
type heldMessage struct {
	arrival
	read bool // otherwise only the offset is known
}

// replaceHeld notes which of the key's held messages the new message a replaces.
func (o *keyTracker) replaceHeld(g *leaseCall, hash uint64, a arrival) {
	s, held := o.scheduler, o.held[hash]
	for i := range held {
		if older := &held[i]; !older.read && older.offset < a.offset {
			older.arrival = g.arrivalOf(older.offset)
			older.read = !g.readFailed()
		}
	}
	if g.readFailed() { // a job type may be unknown
		return
	}
	o.deleteHeld(hash, func(older heldMessage) bool {
		if older.offset >= a.offset || !g.replacesHeld(a, older.arrival) {
			return false
		}
		if s.replacedBy == nil {
			s.replacedBy = make(map[uint64]uint64)
		}
		s.replacedBy[older.offset] = a.offset
		s.toDiscard = append(s.toDiscard, older.offset)
		return true
	})
}

// arrivalOf reads what Config.Latest compares of a message.
func (g *leaseCall) arrivalOf(offset uint64) arrival {
	a := arrival{offset: offset, published: 1, jobType: g.jobType(offset)}
	if g.Arrival != nil {
		_, a.published = g.Arrival(offset)
	}
	g.step()
	return a
}

// replacesHeld is replaces for an older message that may be exempt or redriven. A redriven one has no index that could
// show that a is older.
func (g *leaseCall) replacesHeld(a, older arrival) bool {
	isExempt := g.exemptEnd(older.offset) > older.offset
	if isExempt || !g.replaces(a, older) {
		return false
	}
	return !older.redriven() || g.AsNew == nil || g.AsNew(a.offset, older.offset)
}

// forgetHeld is called when the message at offset no longer holds its key.
func (o *keyTracker) forgetHeld(hash, offset uint64) {
	if o.latest {
		o.deleteHeld(hash, func(m heldMessage) bool { return m.offset == offset })
	}
}

// deleteHeld forgets the held messages of a key for which gone is true.
func (o *keyTracker) deleteHeld(hash uint64, gone func(heldMessage) bool) {
	if left := slices.DeleteFunc(o.held[hash], gone); len(left) > 0 {
		o.held[hash] = left
	} else {
		delete(o.held, hash)
	}
}

// noteReturned is called when the messages [base, end) wait for another attempt. s may be nil.
func (s *keyScheduler) noteReturned(base, end uint64) {
	for offset := base; s != nil && len(s.replacedBy) > 0 && offset < end; offset++ {
		if _, replaced := s.replacedBy[offset]; replaced {
			s.toDiscard = append(s.toDiscard, offset)
		}
	}
}

// forgetReplaced is called when the messages [base, end) are settled. s may be nil.
func (s *keyScheduler) forgetReplaced(base, end uint64) {
	if s == nil || s.replacedBy == nil {
		return
	}
	for offset := base; offset < end; offset++ {
		delete(s.replacedBy, offset)
	}
	if len(s.replacedBy) == 0 {
		s.replacedBy, s.toDiscard = nil, nil // deleting releases no memory
	}
}

// supersedeRetries discards the replaced messages that wait for another attempt. It returns false if the limits of the call
// have stopped it.
func (q *Queue) supersedeRetries(g *leaseCall) bool {
	s := q.scheduler()
	for len(s.toDiscard) > 0 {
		if !g.hasSteps() || len(g.settled.Items) >= RecordItems {
			return false
		}
		last := len(s.toDiscard) - 1
		offset := s.toDiscard[last]
		s.toDiscard = s.toDiscard[:last]
		// This has no effect on a running message, which noteReturned lists again if it fails.
		if newer, replaced := s.replacedBy[offset]; replaced {
			q.discardReplaced(offset, jobwire.ReasonSuperseded+strconv.FormatUint(newer, 10), g.now, g.settled)
		}
		g.step()
	}
	return true
}
