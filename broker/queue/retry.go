package queue

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// Tick ends the retry delays and leases that are due. A message whose lease expired waits for its backoff, or dies
// if that was its last attempt; both are appended to rec. The end of a delay is not logged: the first Tick after a
// replay repeats it.
// own has the limits on attempts of single messages, and may be nil.
//
// Bounds: a call ends up to most each of delays, waits of keys and leases, and stops at RecordItems; more reports that
// others are due.
func (q *Queue) Tick(now int64, most int, own AttemptLimits, rec *protocol.SettleRecord) (more bool) {
	return q.TickWithLimitReader(now, most, own.read, rec)
}

// TickWithLimitReader is Tick for limits whose reading can fail.
func (q *Queue) TickWithLimitReader(now int64, most int, limits LimitReader, rec *protocol.SettleRecord) (more bool) {
	rec.Generation = q.generation
	q.endDueDelays(now, most)
	moreWaits := q.endKeyWaits(now, most)
	moreRates := q.reviewRates(now, most)
	moreKeys := q.endDueRevocations(now, most)
	for ; q.deadlines.anyDue(now); most-- {
		if most <= 0 || len(rec.Items) >= RecordItems {
			return true
		}
		q.expireLease((*q.deadlines)[0], limits, now, rec)
	}
	return moreWaits || moreRates || moreKeys || q.delays.anyDue(now)
}

// Shift moves the deadlines of leases and retry delays by the given ns after a clock step, so that their durations
// are preserved.
func (q *Queue) Shift(by int64) {
	q.shiftKeyWaits(by)
	for _, t := range []*timers{q.deadlines, q.delays, q.revoked().timers} {
		if t == nil {
			continue
		}
		for _, h := range *t { // every timer moves equally, so the heap stays ordered
			h.due, h.deadline = shiftTime(h.due, by), shiftTime(h.deadline, by)
		}
	}
}

// shiftTime returns t+by, clamped to the range of int64.
func shiftTime(t, by int64) int64 {
	if by < 0 {
		return max(t, math.MinInt64-by) + by
	}
	return addSaturating(t, by)
}

// expireLease ends a lease whose deadline has passed. Each of its messages counts a failed attempt, and is retried
// after its backoff or dies; the outcomes are appended to rec. The ranges that will be retried are remembered, so that
// ReleaseAfter can refund the attempt if the consumer never started them.
func (q *Queue) expireLease(h *leasedRange, limits LimitReader, now int64, rec *protocol.SettleRecord) {
	own, err := limits.of(h.base, h.end())
	if err != nil {
		h.due = addSaturating(now, limitRetry)
		q.deadlines.fix(h)
		return
	}
	for n := h.left; n > 0; {
		base, end := h.nextRange(h.base, h.end())
		limit, end := q.limitOf(own, base, end)
		n -= uint16(end - base)
		s := protocol.Settled{Lease: h.id, Base: base, Records: uint32(end - base), Attempts: h.attempts, At: uint64(now)}
		q.markFailed(&s, protocol.SettledLost, ReasonLost, limit, now, q.c.backoff(h.attempts, base))
		if s.Verb == protocol.SettledLost {
			q.rememberLost(h.consumer.id, &s)
		}
		q.apply(&s)
		appendItem(rec, &s)
	}
}

// Disconnect reports that the consumer is gone. Its leases end within grace ns unless it returns, or within lastGrace
// for messages on their last attempt. Nothing is logged, so after a replay they end at their original deadlines. It
// returns how many messages the consumer holds.
func (q *Queue) Disconnect(consumer uint64, now, grace, lastGrace int64) int {
	for _, h := range q.leasesOf(consumer) {
		wait := grace
		if q.nextIsLastAttempt(h.attempts - 1) {
			wait = lastGrace
		}
		h.due = min(h.due, addSaturating(now, wait))
		q.deadlines.fix(h)
	}
	q.revoked().endBy(consumer, addSaturating(now, grace))
	return q.InFlight(consumer)
}

// minResumedLease is the least time that a lease has left after its consumer reconnects, in ns, so that the consumer
// can extend it.
const minResumedLease = int64(5 * time.Second)

// Resume reports that the consumer has reconnected. Its leases get their original deadlines, but last at least 5
// seconds, or the visibility timeout if that is shorter. They do not get a full timeout again, because a consumer that
// keeps losing its connection would then hold messages that never arrived. It returns how many messages the consumer
// holds.
func (q *Queue) Resume(consumer uint64, now int64, rec *protocol.SettleRecord) int {
	rec.Generation = q.generation
	q.revoked().endBy(consumer, math.MaxInt64)
	for _, h := range q.leasesOf(consumer) {
		before := h.deadline
		q.setDeadline(h, max(before, addSaturating(now, min(q.c.Visibility, minResumedLease))))
		if h.deadline == before {
			continue // this deadline is already logged
		}
		rec.Items = append(rec.Items, protocol.Settled{Verb: protocol.SettledExtended, Lease: h.id, Base: h.base,
			Records: uint32(h.records), Attempts: h.attempts, At: uint64(h.deadline)})
	}
	return q.InFlight(consumer)
}

// leasesOf returns the leases of the consumer, oldest first.
func (q *Queue) leasesOf(consumer uint64) []*leasedRange {
	k := q.consumers[consumer]
	if k == nil {
		return nil
	}
	var list []*leasedRange
	for _, h := range q.leases {
		if h.consumer == k {
			list = append(list, h)
		}
	}
	slices.SortFunc(list, func(a, b *leasedRange) int { return cmp.Compare(a.id, b.id) })
	return list
}
