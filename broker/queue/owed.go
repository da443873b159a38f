package queue

import (
	"sort"

	"github.com/millrace-mq/millrace/protocol"
)

// A rewind makes dying messages ready again, before their dead letters are written. Such a message is owed its dead
// letter until it is settled. If it would expire or be replaced instead of running again, it returns to its earlier
// dying state, so that it is never lost without either a delivery or a dead letter.

// owedLetters is a range from DyingRanges of the queue before a rewind.
type owedLetters struct {
	first Dying
	end   uint64
}

// OweLetters records a range of messages that were dying before a rewind. Ranges must be added in ascending order.
// Snapshots do not store them.
func (q *Queue) OweLetters(first Dying, end uint64) {
	r := q.needRare()
	r.owed = append(r.owed, owedLetters{first, end})
}

// FirstOwed returns the first message from OweLetters that is unsettled. It may lie beyond End.
func (q *Queue) FirstOwed() (offset uint64, found bool) {
	for _, o := range q.owedFrom(q.floor) {
		for base := range q.UnsettledRanges(o.first.Offset, o.end) {
			return base, true
		}
		if o.end > q.end {
			return max(o.first.Offset, q.end), true
		}
	}
	return 0, false
}

// owedFrom returns the ranges from OweLetters that end after offset. Their messages were waiting for dead letters when
// a rewind made them ready again.
func (q *Queue) owedFrom(offset uint64) []owedLetters {
	if q.rare == nil {
		return nil
	}
	list := q.rare.owed
	return list[sort.Search(len(list), func(i int) bool { return list[i].end > offset }):]
}

// owedAt returns how the message at base was dying before a rewind, or nil if it was not. The same answer holds for the
// messages up to next, which is at most end.
func (q *Queue) owedAt(base, end uint64) (death *Dying, next uint64) {
	list := q.owedFrom(base)
	switch {
	case len(list) == 0:
		return nil, end
	case list[0].first.Offset > base:
		return nil, min(end, list[0].first.Offset)
	}
	return &list[0].first, min(end, list[0].end)
}

// owesAny reports whether a range from OweLetters overlaps [base, end).
func (q *Queue) owesAny(base, end uint64) bool {
	list := q.owedFrom(base)
	return len(list) > 0 && list[0].first.Offset < end
}

// dieAgain makes the ready or retrying messages of p wait for their dead letters again, as they did before a rewind,
// and appends that to rec. It is called when they would otherwise end without having been delivered again. death has
// their original reason and attempts.
func (q *Queue) dieAgain(death *Dying, p *piece, rec *protocol.SettleRecord) {
	s := protocol.Settled{Verb: protocol.SettledDying, Base: p.base, Records: uint32(p.end - p.base), Attempts: death.Attempts,
		At: death.Mark, Reason: death.Reason}
	q.detach(p)
	q.transition(&s, p)
	appendItem(rec, &s)
}

// recallDelivery adds the consumer and the delivery times to an entry that dieAgain has created. The SETTLE record
// lacks them, so they are taken from the range that OweLetters recorded. Any other entry is left unchanged.
func (q *Queue) recallDelivery(d *dyingEntry) {
	death, _ := q.owedAt(d.leasedRange.base, d.leasedRange.end())
	if death == nil || death.Reason != d.reason {
		return
	}
	d.holder = death.Holder
	d.since = death.LastDelivery
	d.firstAttempt = death.FirstDelivery != 0
}

// retireOwed is called before retention removes [base, end). Messages there whose dead letters a rewind has put off
// (see OweLetters) start dying again, so that the letters are written while the messages still exist. It returns end,
// or the offset at which to continue if rec is full.
func (q *Queue) retireOwed(base, end uint64, rec *protocol.SettleRecord) (next uint64) {
	for _, o := range q.owedFrom(base) {
		if o.first.Offset >= end {
			break
		}
		stop := min(end, o.end)
		next = q.sweep(max(base, o.first.Offset), stop, stateReady|stateDelay, rec, func(p *piece) { q.dieAgain(&o.first, p, rec) })
		if next < stop {
			return next
		}
	}
	return end
}

// discardReplaced ends a waiting message that a newer one replaces under Config.Latest. Normally the message is
// discarded. If it was waiting for its dead letter before a rewind, it gets that letter instead, so that its failure is
// not lost.
func (q *Queue) discardReplaced(offset uint64, reason string, now int64, rec *protocol.SettleRecord) {
	death, _ := q.owedAt(offset, offset+1)
	if death == nil {
		q.Discard(offset, reason, now, rec)
		return
	}
	rec.Generation = q.generation
	for _, p := range q.piecesIn(offset, offset+1, stateReady|stateDelay) {
		q.dieAgain(death, &p, rec)
	}
}
