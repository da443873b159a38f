package queue

import (
	"iter"

	"github.com/millrace-mq/millrace/protocol"
)

// A message is dying from its last failure until its dead letter is durable. A leasedRange is a range of such messages, and
// the history is what the queue remembers of failed deliveries.

const (
	maxHistory = 10_000 // messages whose first delivery and last error are remembered
	maxError   = 256    // bytes kept of each such error
)

// failureInfo describes the failed deliveries of an unsettled message.
type failureInfo struct {
	first, last int64  // times of the first and last delivery, ns; 0 = not known
	holder      string // display name of the last consumer

	// not in snapshots
	reason string // error of the last failure
	known  bool   // reason is set
	lost   bool   // the last attempt ended with a lost lease

	postponed int64 // when Isolation first postponed the next attempt; 0 = never
}

// recordFailure remembers the failed attempt of each message in the leased piece p, for its dead letter and for
// quarantine. After a lost lease it also notes who may Reclaim the message. Once maxHistory messages are tracked,
// further ones are not.
func (q *Queue) recordFailure(p *piece, s *protocol.Settled) {
	reason := truncate(s.Reason, maxError)
	var by lostBy
	if s.Verb == protocol.SettledLost {
		by = lostBy{p.consumer, s.Lease}
	}
	for o := p.base; o < p.end; o++ {
		old, known := q.history[o]
		if !known {
			if len(q.history) >= maxHistory {
				continue
			}
			// The time of the first delivery is known only if this was the first attempt.
			if p.attempts == 1 {
				old.first = p.since
			}
		}
		if q.history == nil {
			q.history = make(map[uint64]failureInfo)
		}
		q.history[o] = failureInfo{first: old.first, last: p.since, holder: p.holder, reason: reason, known: true, lost: s.Verb == protocol.SettledLost}
		q.setClaim(o, by)
	}
}

// forgetFailures deletes what the queue remembers about failed attempts of the messages [base, end), and who may
// Reclaim them, once they are settled. It iterates over the range or over the history, whichever is smaller.
func (q *Queue) forgetFailures(base, end uint64) {
	if end-base > uint64(len(q.history)) {
		for o := range q.history {
			if base <= o && o < end {
				delete(q.history, o)
				q.setClaim(o, lostBy{})
			}
		}
		return
	}
	for o := base; o < end; o++ {
		delete(q.history, o)
		q.setClaim(o, lostBy{})
	}
}

// dyingEntry records why the messages of a leasedRange are dying. Entries are linked in the order in which they started dying.
type dyingEntry struct {
	leasedRange  *leasedRange
	prev, next   *dyingEntry
	reason       string
	holder       string
	lettersEnd   uint64 // the end of the dead-letter partition when the messages started dying
	since        int64  // when the last lease was granted, ns; 0 = the messages were not leased
	firstAttempt bool   // that lease was the first attempt
}

// Dying is a message that waits to be dead-lettered.
type Dying struct {
	Offset        uint64
	Attempts      uint16
	Reason        string
	Holder        string // display name of the last lease's consumer; empty = not known
	FirstDelivery int64  // ns since 1970; 0 = not known
	LastDelivery  int64  // ns since 1970; 0 = not known
	Mark          uint64 // the end of the dead-letter partition when the message started dying
}

// startDying makes the detached messages of p wait for their dead letters, with the reason from s. It adds an entry to
// the dying list for every MaxLease messages, which is the most that a leasedRange can contain. Messages that were not leased
// may be dying for the second time, after a rewind, so recallDelivery restores the details of their last delivery.
func (q *Queue) startDying(s *protocol.Settled, p *piece) {
	for base := p.base; base < p.end; {
		end := min(p.end, base+MaxLease)
		h := takeSpare(&q.spares().leasedRanges)
		*h = leasedRange{base: base, origin: base, attempts: s.Attempts, lane: p.lane, kind: rangeDying,
			records: uint16(end - base), left: uint16(end - base)}
		q.addDying(&dyingEntry{
			leasedRange:  h,
			reason:       s.Reason,
			holder:       p.holder,
			lettersEnd:   s.At,
			since:        p.since,
			firstAttempt: p.state == stateLease && p.attempts == 1,
		})
		if p.state != stateLease {
			q.recallDelivery(q.rare.lastDying)
		}
		base = end
	}
}

// addDying adds the leasedRange of d to the queue and its counts, and d to the end of the dying list.
func (q *Queue) addDying(d *dyingEntry) {
	list := q.needRare()
	d.prev = list.lastDying
	if d.prev == nil {
		list.firstDying = d
	} else {
		d.prev.next = d
	}
	list.lastDying = d

	d.leasedRange.dying = d
	q.link(d.leasedRange)
	list.dying += uint64(d.leasedRange.left)
	q.retrying += uint64(d.leasedRange.left)
}

// unlinkDying removes d from the dying list.
func (q *Queue) unlinkDying(d *dyingEntry) {
	if d.prev == nil {
		q.rare.firstDying = d.next
	} else {
		d.prev.next = d.next
	}
	if d.next == nil {
		q.rare.lastDying = d.prev
	} else {
		d.next.prev = d.prev
	}
}

// Dying appends to dst up to most messages that wait to be dead-lettered, oldest first. The owner appends a dead
// letter for each, and calls Died when it is durable.
func (q *Queue) Dying(most int, dst []Dying) []Dying {
	for d := q.oldestDying(); d != nil; d = d.next {
		for o := d.leasedRange.base; o < d.leasedRange.end(); o++ {
			if most--; most < 0 {
				return dst
			}
			x := d.describe(o)
			if old, ok := q.history[o]; ok {
				x.FirstDelivery = old.first
				// The entry has no last delivery of its own, so the last failed attempt stands in.
				if d.since == 0 {
					x.Holder, x.LastDelivery = old.holder, old.last
				}
			}
			dst = append(dst, x)
		}
	}
	return dst
}

// describe returns what the entry knows about its message at offset, for the dead letter. The entry has only the time
// of the last delivery, which is also that of the first if there was just one attempt.
func (d *dyingEntry) describe(offset uint64) Dying {
	x := Dying{Offset: offset, Attempts: d.leasedRange.attempts, Reason: d.reason, Holder: d.holder, LastDelivery: d.since, Mark: d.lettersEnd}
	if d.firstAttempt {
		x.FirstDelivery = d.since
	}
	return x
}

// DyingRanges yields the first message of each range that started dying together, and the end of that range, oldest
// first. Unlike Dying, it adds nothing from the history of earlier attempts.
func (q *Queue) DyingRanges() iter.Seq2[Dying, uint64] {
	return func(yield func(first Dying, end uint64) bool) {
		for d := q.oldestDying(); d != nil; d = d.next {
			if !yield(d.describe(d.leasedRange.base), d.leasedRange.end()) {
				return
			}
		}
	}
}

// DyingFor yields the ranges within [base, end) that are dying for a reason, in ascending order. The queue must not be used
// until the iteration has ended.
func (q *Queue) DyingFor(reason string, base, end uint64) iter.Seq2[uint64, uint64] {
	return func(yield func(base, end uint64) bool) {
		stop := min(end, q.end)
		for b, next := q.nextWindow(base, stop, stateDying); b < stop; b, next = q.nextWindow(next, stop, stateDying) {
			for _, p := range q.piecesIn(b, next, stateDying) {
				if p.leasedRange.dying.reason == reason && !yield(p.base, p.end) {
					return
				}
			}
		}
	}
}

// ResumeDying makes the waiting messages in a range from DyingRanges dying again, after a rewind. It is not logged.
func (q *Queue) ResumeDying(first Dying, end uint64) {
	var unused protocol.SettleRecord
	q.sweep(first.Offset, end, stateReady|stateDelay, &unused, func(p *piece) {
		q.detach(p)
		p.holder, p.since = first.Holder, first.LastDelivery
		q.transition(&protocol.Settled{Verb: protocol.SettledDying, Attempts: first.Attempts, Reason: first.Reason, At: first.Mark}, p)
		q.rare.lastDying.firstAttempt = first.FirstDelivery != 0 // the range fits in one leasedRange, as it did before
	})
}

// DyingCount returns the number of messages that wait to be dead-lettered, in constant time.
func (q *Queue) DyingCount() uint64 {
	if q.rare == nil {
		return 0
	}
	return q.rare.dying
}

// Died reports that a message's dead letter is durable, which makes the message dead. It returns false, and logs
// nothing, if the message was not dying.
func (q *Queue) Died(offset uint64, rec *protocol.SettleRecord) bool {
	for _, p := range q.piecesIn(offset, offset+1, stateDying) {
		s := protocol.Settled{Verb: protocol.SettledDead, Base: offset, Records: 1, Attempts: p.attempts, Reason: p.leasedRange.dying.reason}
		q.detach(&p)
		q.transition(&s, &p)
		rec.Generation = q.generation
		appendItem(rec, &s)
		return true
	}
	return false
}

// oldestDying returns the head of the list of dying ranges, or nil.
func (q *Queue) oldestDying() *dyingEntry {
	if q.rare == nil {
		return nil
	}
	return q.rare.firstDying
}
