package partition

import (
	"strings"

	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/internal/broker/partition/env"
	"github.com/millrace-mq/millrace/internal/message/activity"
	"github.com/millrace-mq/millrace/internal/message/jobwire"
	"github.com/millrace-mq/millrace/protocol"
)

// deliveryOutcome returns the line of the account for an item that ends a delivery.
func deliveryOutcome(it *protocol.Settled) (line activity.Line, ends bool) {
	if it.Lease == 0 {
		return 0, false
	}
	switch it.Verb {
	case protocol.SettledAcked:
		if strings.HasPrefix(it.Reason, jobwire.NoResultPrefix) {
			return activity.ResultDropped, true
		}
		return activity.DeliveryAcked, true
	case protocol.SettledRetry:
		return activity.DeliveryFailed, true
	case protocol.SettledLost:
		return activity.LeaseLost, true
	case protocol.SettledSnoozed:
		return activity.DeliverySnoozed, true
	case protocol.SettledReleased:
		return activity.DeliveryReleased, true
	case protocol.SettledDying, protocol.SettledDead:
		return activity.DeliveryDied, true
	case protocol.SettledExpired:
		return activity.DeliveryRevoked, true
	}
	return 0, false
}

// jobOutcome returns the line of the account for an item that takes messages out of the queue.
func (q *queueState) jobOutcome(it *protocol.Settled) (line activity.Line, ends bool) {
	switch {
	case it.Verb == protocol.SettledAcked:
		return activity.JobAcked, true
	case it.Verb == protocol.SettledDead:
		return activity.JobDead, true
	case it.Verb != protocol.SettledExpired:
		return 0, false
	case strings.HasPrefix(it.Reason, jobwire.ReasonCancelled): // which begins with ReasonPurged
		return activity.JobCancelled, true
	case strings.HasPrefix(it.Reason, queue.ReasonPurged):
		return activity.JobPurged, true
	case strings.HasPrefix(it.Reason, jobwire.ReasonSuperseded):
		return activity.JobReplaced, true
	case q.compacted(it):
		return activity.JobRemoved, true
	}
	return activity.JobExpired, true
}

// compacted reports whether the messages of an item expire because compaction has removed them.
func (q *queueState) compacted(it *protocol.Settled) bool {
	return it.Base >= q.below && it.Base < q.part.log.Gaps()
}

// accountLines returns the account of a window, without the reasons for which messages wait. state.mu is held.
func (q *queueState) accountLines(window *interval) (c activity.Counts) {
	st := &q.part.state
	copy(c[:], window.lines[:])
	q.part.intake.read(&c)
	c[activity.DelayedBatches] = uint64(st.delays.Len())
	c[activity.BlockedSchedules] = uint64(st.cron.blocked.Load())
	c[activity.Callbacks] = q.batches.Callbacks()
	c[activity.BacklogBefore], c[activity.LeasedBefore] = window.opening.backlog, window.opening.leased
	if q.backfill != nil { // the queue takes no messages yet, so none has entered
		c[activity.BacklogBefore] = q.counts().Ready
	}
	return c
}

// readAccount completes r with the account of a window. It takes the reasons for a wait from r. state.mu is held.
func (q *queueState) readAccount(r *activity.Reading, window *interval, detail Detail) {
	st, a := &q.part.state, &r.Account
	*a = activity.Account{Partitions: 1, Covered: window.length, Counts: q.accountLines(window)}
	c := &a.Counts
	c[activity.Leased] = r.Leased
	c[activity.WaitsSnoozed] = r.Snoozed
	c[activity.WaitsForLetter] = q.machine.DyingCount()
	c[activity.WaitsForRetry] = r.Retrying - c[activity.WaitsSnoozed] - c[activity.WaitsForLetter]

	// A ready message may have several reasons to wait. It counts under the first.
	unexplained := r.Ready
	explain := func(line activity.Line, n uint64) {
		c[line] = min(n, unexplained)
		unexplained -= c[line]
	}
	if r.Paused {
		explain(activity.WaitsForResume, r.Ready)
	}
	explain(activity.WaitsForQuiet, r.Quiet)
	explain(activity.WaitsForKey, r.BehindKeys)
	if r.AtRate > 0 {
		explain(activity.WaitsForRate, r.Ready)
	}
	explain(activity.WaitsForWorker, r.Ready)

	if c[activity.ResultDropped] > 0 {
		a.Dropped = q.meter.dropped.job(q.part.number)
	}
	if c[activity.DelayedBatches] > 0 && detail == InFull {
		a.NextDue = env.Age(st.now, st.delays.Earliest(st.now))
	}
}
