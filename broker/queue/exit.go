package queue

import (
	"strings"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// This file has the only way by which an unsettled message leaves a queue. Package housetest refuses any other, and lists
// the functions that may decide on a Cause.

// Cause is why a message leaves its queue.
type Cause uint8

// The causes. A new one must belong to one of the kinds that head the groups below.
const (
	// A worker's verdict.
	CauseAcked Cause = iota + 1

	// A dead letter, which is durable by now. There is none if the queue keeps none, or if the message is damaged.
	CauseDead

	// A limit that the queue or its messages have.
	CauseExpired  // a time to live, or the compaction of a share group's topic
	CauseReplaced // Config.Latest
	CauseRemoved  // the log no longer has it: a size limit, retention without retain, or a confirmed trim

	// A confirmed removal.
	CauseCancelled
	CausePurged

	// The queue owes the message no run.
	CauseFiltered // it has never matched the filter, has finished before a rewind, or its removal was confirmed
	CauseSkipped  // it is meant for another queue, was aborted, or has finished before a rewind
)

// CauseOf returns the cause for which an item of a SETTLE record ends its messages, or 0 if they stay in the queue.
// Several causes are logged as an expiry, and only the reason tells them apart.
func CauseOf(s *protocol.Settled) Cause {
	switch {
	case s.Verb == protocol.SettledAcked:
		return CauseAcked
	case s.Verb == protocol.SettledDead:
		return CauseDead
	case s.Verb != protocol.SettledExpired:
		return 0
	case strings.HasPrefix(s.Reason, jobwire.ReasonCancelled): // which begins with ReasonPurged
		return CauseCancelled
	case strings.HasPrefix(s.Reason, ReasonPurged):
		return CausePurged
	case strings.HasPrefix(s.Reason, jobwire.ReasonSuperseded):
		return CauseReplaced
	}
	return CauseExpired
}

// exit settles the messages of p, which the caller has detached from their state.
func (q *Queue) exit(cause Cause, p *piece) {
	q.countExit(cause, p.end-p.base)
	if q.tracker != nil {
		if isVerdict := cause == CauseAcked || cause == CauseDead; p.state == stateLease && !isVerdict {
			q.tracker.keepKeys(p)
		}
		q.tracker.scheduler.forgetReplaced(p.base, p.end)
	}
	// Even a first attempt may have a history, if an earlier one was refunded.
	if len(q.history) > 0 {
		q.forgetFailures(p.base, p.end)
	}
	q.markSettled(p.base, p.end)
}

// countExit adds n messages to one of the three outcomes of Counts, and to Withdrawals if that outcome is not what has
// happened to them.
func (q *Queue) countExit(cause Cause, n uint64) {
	switch cause {
	case CauseAcked, CauseFiltered: // the owner counts the filtered ones
		q.acked += n
	case CauseSkipped:
		q.acked += n
		q.needRare().withdrawn.Skipped += n
	case CauseDead:
		q.dead += n
	case CauseExpired, CauseRemoved:
		q.expired += n
	case CauseReplaced:
		q.expired += n
		q.needRare().withdrawn.Superseded += n
	case CauseCancelled:
		q.expired += n
		q.needRare().withdrawn.Cancelled += n
	case CausePurged:
		q.expired += n
		q.needRare().withdrawn.Purged += n
	default:
		panic("queue: a message has left without a cause")
	}
}

// exitWaiting is exit for the ready and retrying messages of [base, end). It logs nothing.
func (q *Queue) exitWaiting(cause Cause, base, end uint64) {
	const waiting = stateReady | stateDelay
	end = min(end, q.end)
	for b, next := q.nextWindow(base, end, waiting); b < end; b, next = q.nextWindow(next, end, waiting) {
		for _, p := range q.piecesIn(b, next, waiting) {
			q.detach(&p)
			q.exit(cause, &p)
		}
	}
}

// exitUntouched is exit for [base, end), a range within one chunk. It does nothing and returns false unless the whole
// chunk is fresh. With mixed lanes, it is far cheaper than a piece for each range.
func (q *Queue) exitUntouched(cause Cause, base, end uint64) bool {
	if q.chunkOf(base) != nil || len(q.piecesIn(base, end, stateHeld)) > 0 {
		return false
	}
	for lane := range protocol.Lanes {
		q.lanes[lane].fresh -= q.countInLane(lane, base, end)
	}
	q.ready -= end - base
	q.exit(cause, &piece{base: base, end: end, state: stateFresh})
	return true
}
