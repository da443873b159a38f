package queue

import (
	"fmt"
	"math"
	"strings"

	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// This file ends leases and messages. Each change is applied at once, and appended to a SETTLE record that the caller
// logs. A piece is a range of messages in one state. A dying message waits for its dead letter to become durable.

// Reasons that the queue records. The consumer's text follows the colon.
const (
	ReasonMaxAttempts = "max-attempts: "
	ReasonRejected    = "rejected: "
	ReasonExpired     = "expired"
	ReasonRetention   = "expired: retention"
	ReasonLost        = "lease lost"
)

// maxExtend is the longest lease extension, in ms from now.
var maxExtend = protocol.SettingVisibility.Spec().Max

// Settle applies a consumer's settlement of leased messages, and appends the outcome to rec.
//
// Errors: *protocol.Error. LEASE_LOST if the lease has ended, belongs to an earlier subscription of the name or to
// another consumer, or no longer contains all of the messages. BAD_REQUEST for messages that were never in the
// lease, an extension over 12 hours, and what protocol.SettleItem.Check refuses. The item takes effect entirely or,
// with an error, not at all. A nack's delay needs no limit, because 32 bits of milliseconds are less than
// protocol.MaxDelay.
func (q *Queue) Settle(consumer uint64, it *protocol.SettleItem, now int64, rec *protocol.SettleRecord) error {
	return q.SettleWithLimits(consumer, it, nil, now, rec)
}

// SettleWithLimits is Settle for messages that may have their own limits on attempts.
func (q *Queue) SettleWithLimits(consumer uint64, it *protocol.SettleItem, own AttemptLimits, now int64, rec *protocol.SettleRecord) error {
	return q.SettleWithLimitReader(consumer, it, own.read, now, rec)
}

// SettleWithLimitReader is SettleWithLimits for limits whose reading can fail. It turns the consumer's verb into the
// outcome that is logged, and applies that outcome. A release or a snooze gives the attempt back.
func (q *Queue) SettleWithLimitReader(consumer uint64, it *protocol.SettleItem, limits LimitReader, now int64, rec *protocol.SettleRecord) error {
	h, err := q.leaseFor(consumer, it)
	if err != nil {
		if it.Verb != protocol.SettleExtend {
			q.noteSettled(consumer, it.Lease, it.Base, it.Base+uint64(it.Records))
		}
		return err
	}
	s := protocol.Settled{Lease: it.Lease, Base: it.Base, Records: it.Records, Attempts: h.attempts, At: uint64(now)}
	switch it.Verb {
	case protocol.SettleAck:
		s.Verb, s.Reason = protocol.SettledAcked, it.Reason
	case protocol.SettleRelease:
		s.Verb = protocol.SettledReleased
		s.Attempts--
	case protocol.SettleSnooze:
		s.Verb, s.Reason = protocol.SettledSnoozed, truncateReason(protocol.SnoozePrefix+it.Reason)
		s.At = uint64(q.delayEnd(now, int64(it.Millis)*1e6))
		s.Attempts--
	case protocol.SettleExtend:
		// An extension applies to the whole lease, by the visibility timeout unless the item names a time.
		s.Verb, s.Base, s.Records = protocol.SettledExtended, h.base, uint32(h.records)
		s.At = uint64(addSaturating(now, q.c.Visibility))
		if it.Millis > 0 {
			s.At = uint64(addSaturating(now, int64(it.Millis)*1e6))
		}
	case protocol.SettleDead:
		q.markDead(&s, ReasonRejected+it.Reason)
	case protocol.SettleNack:
		own, err := limits.of(s.Base, s.End())
		if err != nil {
			return err
		}
		rec.Generation = q.generation
		q.nack(s, it, own, now, rec)
		return nil
	}
	rec.Generation = q.generation
	q.apply(&s)
	appendItem(rec, &s)
	return nil
}

// AckUnleased acks the message at offset if it is ready or retrying, and reports whether it is settled afterwards.
func (q *Queue) AckUnleased(offset uint64, now int64, rec *protocol.SettleRecord) bool {
	if offset >= q.end {
		return false
	}
	found := q.piecesIn(offset, offset+1, stateUnsettled)
	if len(found) == 0 || found[0].state&(stateReady|stateDelay) == 0 {
		return len(found) == 0
	}
	s := protocol.Settled{Verb: protocol.SettledAcked, Base: offset, Records: 1, Attempts: found[0].attempts, At: uint64(now)}
	rec.Generation = q.generation
	q.apply(&s)
	appendItem(rec, &s)
	return true
}

// LeasedAt returns when a lease was granted, in ns since 1970, or 0 if the lease has ended.
func (q *Queue) LeasedAt(lease uint64) int64 {
	if h := q.leases[lease]; h != nil {
		return h.since
	}
	return 0
}

// leaseFor validates a settlement by the consumer, and returns the lease that it refers to.
func (q *Queue) leaseFor(consumer uint64, it *protocol.SettleItem) (*leasedRange, error) {
	if err := it.Check(); err != nil {
		return nil, err
	}
	if it.Verb == protocol.SettleExtend && uint64(it.Millis) > maxExtend {
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "lease extension in ms",
			Actual: uint64(it.Millis), Limit: maxExtend, Setting: "visibility"}
	}
	h := q.leases[it.Lease]
	if h == nil {
		return nil, settleError(protocol.LeaseLost, it, "the lease has ended")
	}
	if h.consumer.id != consumer {
		return nil, settleError(protocol.LeaseLost, it, "another consumer holds the lease")
	}
	if it.Records == 0 { // the item names no range, so there is none to check
		return h, nil
	}
	end := it.Base + uint64(it.Records)
	if it.Base < h.origin || end > h.origin+uint64(h.size) {
		return nil, settleError(protocol.BadRequest, it, fmt.Sprintf("the lease covers %d..%d", h.origin, h.origin+uint64(h.size)-1))
	}
	if it.Verb != protocol.SettleExtend && !h.has(it.Base, end) {
		return nil, settleError(protocol.LeaseLost, it, "some of the messages are no longer in the lease")
	}
	return h, nil
}

// settleError returns an error that names the item's lease and messages.
func settleError(code protocol.Code, it *protocol.SettleItem, why string) error {
	subject := fmt.Sprintf("lease %d-%d", it.Lease>>48, it.Lease&(1<<48-1))
	if it.Records > 0 { // an extension need not name any
		subject = fmt.Sprintf("%s from %d of %s", display.Count(it.Records, "message"), it.Base, subject)
	}
	return &protocol.Error{Code: code, Detail: fmt.Sprintf("%s of %s: %s", it.Verb, subject, why)}
}

// markFailed sets s to the outcome of a failed attempt. If the message has reached limit (0 = none), it is dead or
// dying. Otherwise it gets verb, which says whether it was nacked or its lease was lost, and is retried after delay ns.
// s.At is 0 for an immediate retry.
func (q *Queue) markFailed(s *protocol.Settled, verb protocol.SettledVerb, reason string, limit uint16, now, delay int64) {
	if limit > 0 && s.Attempts >= limit {
		q.markDead(s, ReasonMaxAttempts+reason)
		return
	}
	s.Verb, s.Reason, s.At = verb, truncateReason(reason), 0
	if delay > 0 {
		s.At = uint64(q.delayEnd(now, delay))
	}
}

// addSaturating returns now+wait, or math.MaxInt64 on overflow. wait must not be negative.
func addSaturating(now, wait int64) int64 {
	if now > math.MaxInt64-wait {
		return math.MaxInt64
	}
	return now + wait
}

// markDead sets s to the outcome of a message that has failed for good. Without a dead-letter topic, the message is
// dead at once. With one, it is dying until its dead letter is durable, and s.At records the end of the dead-letter
// partition, from which a restarted broker searches for that letter.
func (q *Queue) markDead(s *protocol.Settled, reason string) {
	s.Verb, s.Reason = protocol.SettledDead, truncateReason(reason)
	if q.c.DeadLetters {
		s.Verb, s.At = protocol.SettledDying, q.Mark
	}
}

// truncateReason shortens a reason to at most protocol.MaxReason bytes, at a UTF-8 character boundary.
func truncateReason(reason string) string { return truncate(reason, protocol.MaxReason) }

// ClipReason shortens a recorded reason to at most limit bytes, and keeps the meaningful line of the consumer's text.
// The broker's prefix stays in front, because readers of the log tell outcomes apart by it.
func ClipReason(reason string, limit int) string {
	if len(reason) <= limit {
		return reason
	}
	for _, prefix := range [...]string{ReasonMaxAttempts, ReasonRejected, protocol.SnoozePrefix} {
		if text, ok := strings.CutPrefix(reason, prefix); ok {
			return prefix + display.ClipError(text, limit-len(prefix))
		}
	}
	return display.ClipError(reason, limit)
}

// truncate is like ClipReason, but copies a shortened result, so that the result does not keep the long string in
// memory.
func truncate(reason string, n int) string {
	if len(reason) <= n {
		return reason
	}
	return strings.Clone(ClipReason(reason, n))
}

// ApplySettle replays rec at its append time. It skips messages that are no longer in the expected state because of
// an earlier Trim.
func (q *Queue) ApplySettle(rec *protocol.SettleRecord, at int64) {
	for i := range rec.Items {
		q.apply(&rec.Items[i])
	}
}

// apply carries out one item of a SETTLE record. Live settlements and replay share it, so they reach the same state.
func (q *Queue) apply(s *protocol.Settled) {
	h := q.leases[s.Lease]
	if s.Lease == 0 || h == nil {
		q.applyUnleased(s)
		return
	}
	if s.Verb == protocol.SettledExtended {
		q.setDeadline(h, int64(s.At))
		q.revoked().extend(h.id, int64(s.At))
		q.replayOutdated(h, s)
		return
	}
	base, end := h.nextRange(s.Base, s.End())
	for base < end {
		p := h.piece(base, end)
		last := uint64(h.left) == end-base // removeRange frees h with its last message
		q.removeRange(h, base, end)
		q.transition(s, &p)
		if last {
			return
		}
		base, end = h.nextRange(end, s.End())
	}
}

// applyUnleased is apply for an item without a lease, or whose lease has ended. It changes only messages that are not
// leased, and the verb decides in which states they may be.
func (q *Queue) applyUnleased(s *protocol.Settled) {
	var states pieceState
	switch s.Verb {
	case protocol.SettledAcked, protocol.SettledExpired, protocol.SettledDying:
		states = stateReady | stateDelay
	case protocol.SettledDead:
		states = stateReady | stateDelay | stateDying
	case protocol.SettledReleased:
		// A release without a lease refunds the attempt of a lost lease, or comes from RetryNow, which ends a delay.
		if s.Lease != 0 {
			return
		}
		states = stateReady | stateDelay
	default:
		return
	}
	end := min(s.End(), q.end)
	for base, next := q.nextWindow(s.Base, end, states); base < end; base, next = q.nextWindow(next, end, states) {
		for _, p := range q.piecesIn(base, next, states) {
			q.detach(&p)
			q.transition(s, &p)
		}
	}
}

// Expire reports that the time to live of [base, end) has ended. Ready and retrying messages there expire, or start
// dying if the subscription dead-letters expired messages and they are not repeats. Leased messages stay with their
// consumers until they are returned.
//
// Bounds: next is end, or where to continue with another record because this one has RecordItems.
func (q *Queue) Expire(base, end uint64, now int64, rec *protocol.SettleRecord) (next uint64) {
	rec.Generation = q.generation
	expire := func(p *piece) { q.expirePiece(p, now, q.c.DeadExpired, ReasonExpired, rec) }
	stop := min(end, q.end)
	for b, e := q.nextWindow(base, stop, stateReady|stateDelay); b < stop; b, e = q.nextWindow(e, stop, stateReady|stateDelay) {
		// Expire the whole window at once if none of its messages needs a dead letter, and otherwise piece by piece.
		if !q.c.DeadExpired && !q.owesAny(b, e) && len(rec.Items) < RecordItems && q.exitUntouched(CauseExpired, b, e) {
			appendItem(rec, &protocol.Settled{Verb: protocol.SettledExpired, Base: b, Records: uint32(e - b), At: uint64(now)})
		} else if next := q.sweep(b, e, stateReady|stateDelay, rec, expire); next < e {
			return next
		}
	}
	return end
}

// Retire is Expire for messages that retention is about to remove, so that their dead letters can be written first. If
// the queue does not dead-letter expired messages, only the messages from OweLetters are affected.
//
// Bounds: as Expire.
func (q *Queue) Retire(base, end uint64, now int64, rec *protocol.SettleRecord) (next uint64) {
	if !q.KeepsExpired() {
		return q.retireOwed(base, end, rec)
	}
	return q.sweep(base, end, stateReady|stateDelay, rec, func(p *piece) { q.expirePiece(p, now, q.c.DeadExpired, ReasonRetention, rec) })
}

// KeepsExpired reports whether messages that expire become dead letters.
func (q *Queue) KeepsExpired() bool { return q.c.DeadLetters && q.c.DeadExpired }

// Vanish reports that compaction removed [base, end). Ready and retrying messages there expire without a dead
// letter.
//
// Bounds: as Expire.
func (q *Queue) Vanish(base, end uint64, now int64, rec *protocol.SettleRecord) (next uint64) {
	return q.sweep(base, end, stateReady|stateDelay, rec, func(p *piece) { q.expirePiece(p, now, false, "", rec) })
}

// expirePiece expires the messages of p. If deadLetter is set, they get a dead letter, except repeats, which were
// already processed before a rewind. A message that was waiting for its dead letter before a rewind gets that letter in
// any case.
func (q *Queue) expirePiece(p *piece, now int64, deadLetter bool, reason string, rec *protocol.SettleRecord) {
	for part := *p; part.base < p.end; part.base = part.end {
		var death *Dying
		death, part.end = q.owedAt(part.base, p.end)
		switch {
		case death != nil:
			q.dieAgain(death, &part, rec)
		case deadLetter:
			var repeat bool
			repeat, part.end = q.repeatAt(part.base, part.end)
			q.expireAlike(&part, now, !repeat, reason, rec)
		default:
			q.expireAlike(&part, now, false, reason, rec)
		}
	}
}

// expireAlike expires the ready or retrying messages of p, and appends the outcome to rec. If deadLetter is set, all of
// them are treated as dead letters with that reason instead.
func (q *Queue) expireAlike(p *piece, now int64, deadLetter bool, reason string, rec *protocol.SettleRecord) {
	s := protocol.Settled{Verb: protocol.SettledExpired, Base: p.base, Records: uint32(p.end - p.base), Attempts: p.attempts, At: uint64(now)}
	if deadLetter {
		q.markDead(&s, reason)
	}
	q.detach(p)
	q.transition(&s, p)
	appendItem(rec, &s)
}

// Bury reports that [base, end) is damaged. Every unsettled message there becomes dead, even if it is leased, and
// gets no dead letter.
//
// Bounds: as Expire.
func (q *Queue) Bury(base, end uint64, reason string, rec *protocol.SettleRecord) (next uint64) {
	return q.sweep(base, end, stateUnsettled, rec, func(p *piece) {
		s := protocol.Settled{Verb: protocol.SettledDead, Base: p.base, Records: uint32(p.end - p.base), Attempts: p.attempts, Reason: truncateReason(reason)}
		if p.state == stateLease {
			s.Lease = p.leasedRange.id
		}
		q.detach(p)
		q.transition(&s, p)
		appendItem(rec, &s)
	})
}

// sweep calls f for each piece of [base, end) in one of the states, until rec has RecordItems. It returns the offset at
// which to continue, or end.
func (q *Queue) sweep(base, end uint64, states pieceState, rec *protocol.SettleRecord, f func(*piece)) uint64 {
	rec.Generation = q.generation
	stop := min(end, q.end)
	for b, next := q.nextWindow(base, stop, states); b < stop; b, next = q.nextWindow(next, stop, states) {
		for _, p := range q.piecesIn(b, next, states) {
			if len(rec.Items) >= RecordItems {
				return p.base
			}
			f(&p)
		}
	}
	return end
}
