package queue

import "github.com/millrace-mq/millrace/protocol"

// State returns the state of a message: ready, leased, retrying, StateDead while it waits for its dead letter,
// StateSettled, or StateAny if the offset is not in the queue.
func (q *Queue) State(offset uint64) protocol.MessageState {
	if offset < q.start || offset >= q.end {
		return protocol.StateAny
	}
	found := q.piecesIn(offset, offset+1, stateUnsettled)
	switch {
	case len(found) == 0:
		return protocol.StateSettled
	case found[0].state == stateDying:
		return protocol.StateDead
	}
	return found[0].peek(offset).State
}

// RetryNow ends the retry delay of a message, and reports whether it had one. Its attempts stay as they are.
func (q *Queue) RetryNow(offset uint64, reason string, now int64, rec *protocol.SettleRecord) bool {
	return q.settleOne(offset, stateDelay, protocol.Settled{Verb: protocol.SettledReleased, At: uint64(now), Reason: truncateReason(reason)}, rec)
}

// Reject treats a ready or retrying message as SettleDead treats a leased one. It returns false if the message is in
// another state.
func (q *Queue) Reject(offset uint64, reason string, rec *protocol.SettleRecord) bool {
	var s protocol.Settled
	q.markDead(&s, ReasonRejected+reason)
	return q.settleOne(offset, stateReady|stateDelay, s, rec)
}

// RejectRange is Reject for the messages [base, end).
//
// Bounds: as Expire.
func (q *Queue) RejectRange(base, end uint64, reason string, rec *protocol.SettleRecord) (next uint64) {
	return q.sweep(base, end, stateReady|stateDelay, rec, func(p *piece) {
		s := protocol.Settled{Base: p.base, Records: uint32(p.end - p.base), Attempts: p.attempts}
		q.markDead(&s, ReasonRejected+reason)
		q.detach(p)
		q.transition(&s, p)
		appendItem(rec, &s)
	})
}

// Discard counts a ready or retrying message as expired, without a dead letter. It returns false if the message is in
// another state.
func (q *Queue) Discard(offset uint64, reason string, now int64, rec *protocol.SettleRecord) bool {
	return q.settleOne(offset, stateReady|stateDelay, protocol.Settled{Verb: protocol.SettledExpired, At: uint64(now), Reason: truncateReason(reason)}, rec)
}

// Cancel is Discard that also takes a message out of its lease.
func (q *Queue) Cancel(offset uint64, reason string, now int64, rec *protocol.SettleRecord) bool {
	s := protocol.Settled{Verb: protocol.SettledExpired, At: uint64(now), Reason: truncateReason(reason)}
	s.Lease, _ = q.LeaseOf(offset)
	return q.settleOne(offset, stateReady|stateDelay|stateLease, s, rec)
}

// CancelRange is Cancel for the messages [base, end). It returns where to continue, and how many it has cancelled.
//
// Bounds: as Expire.
func (q *Queue) CancelRange(base, end uint64, reason string, now int64, rec *protocol.SettleRecord) (next, cancelled uint64) {
	next = q.sweep(base, end, stateReady|stateDelay|stateLease, rec, func(p *piece) {
		s := protocol.Settled{Verb: protocol.SettledExpired, Base: p.base, Records: uint32(p.end - p.base), Attempts: p.attempts,
			At: uint64(now), Reason: truncateReason(reason)}
		if p.state == stateLease {
			s.Lease = p.leasedRange.id
		}
		cancelled += p.end - p.base
		q.detach(p)
		q.transition(&s, p)
		appendItem(rec, &s)
	})
	return next, cancelled
}

// Unsettled counts the unsettled messages of [base, end), and returns the offset of the last. Those beyond End count too.
func (q *Queue) Unsettled(base, end uint64) (count, last uint64) {
	stop := min(end, q.end)
	for b, next := q.nextWindow(base, stop, stateUnsettled); b < stop; b, next = q.nextWindow(next, stop, stateUnsettled) {
		for _, p := range q.piecesIn(b, next, stateUnsettled) {
			count, last = count+p.end-p.base, p.end-1
		}
	}
	if end > q.end {
		count, last = count+end-max(base, q.end), end-1
	}
	return count, last
}

// settleOne applies the outcome s to the single message at offset, and appends it to rec for the log. It returns false,
// and changes nothing, unless the message is in one of the states. If the message is leased, s must name the lease.
func (q *Queue) settleOne(offset uint64, states pieceState, s protocol.Settled, rec *protocol.SettleRecord) bool {
	if offset >= q.end {
		return false
	}
	found := q.piecesIn(offset, offset+1, states)
	if len(found) == 0 {
		return false
	}
	s.Base, s.Records, s.Attempts = offset, 1, found[0].attempts
	rec.Generation = q.generation
	q.apply(&s)
	appendItem(rec, &s)
	return true
}

// Failure is the last failed attempt of a message.
type Failure struct {
	Attempt   uint16
	Delivered int64  // ns since 1970
	Error     string // the first 256 bytes; valid only if Known
	Known     bool   // false after Restore: the error is in the SETTLE record, but not in snapshots
}

// LastFailure returns the last failed attempt of an unsettled message. It is kept for at most 10,000 messages.
func (q *Queue) LastFailure(offset uint64) (Failure, bool) {
	old, ok := q.history[offset]
	if !ok {
		return Failure{}, false
	}
	f := Failure{Delivered: old.last, Error: old.reason, Known: old.known}
	for _, p := range q.piecesIn(offset, offset+1, stateUnsettled) {
		f.Attempt = p.attempts
		// The attempt that is running has not failed.
		if p.state == stateLease {
			f.Attempt--
		}
	}
	return f, true
}

// RecallError supplies the error of a Failure that is not Known. It has no effect if the message has failed again.
func (q *Queue) RecallError(offset uint64, text string) {
	if old, ok := q.history[offset]; ok && !old.known {
		old.reason, old.known = truncate(text, maxError), true
		old.lost = text == ReasonLost
		q.history[offset] = old
	}
}
