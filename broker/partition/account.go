package partition

import (
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/diagnosis/meter"
	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/protocol"
)

// A queue's account is the part of its diagnosis that says what happened to its messages in a recent window of time,
// and why the remaining ones wait. Each count in the account is called a line.

// accountLines returns what happened to the queue's messages in a window of time, for its diagnosis. It combines the
// queue's own counts with those of messages that have not reached the queue, such as delayed ones or those that the
// filter has not examined.
func (q *queueState) accountLines(window *meter.Interval) (c activity.Counts) {
	st := q.state
	c = window.Account()
	q.part.intake.Read(&c)
	c[activity.DelayedBatches] = uint64(st.delays.Len())
	_, c[activity.BlockedSchedules] = q.part.cron.Counts()
	c[activity.Callbacks] = q.flows.Batches.Callbacks()
	c[activity.Unexamined] = q.unexamined()
	if q.backfill != nil { // the queue takes no messages yet, so none has entered
		c[activity.BacklogBefore] = q.counts().Ready
	}
	return c
}

// readAccount fills in r.Account, which tells an operator what happened to the queue's messages in a window of time and
// why the others wait. The caller has already put the numbers of ready, leased and retrying messages in r, and
// readAccount divides those among the reasons for waiting.
func (q *queueState) readAccount(r *activity.Reading, window *meter.Interval, detail Detail) {
	st, a := q.state, &r.Account
	*a = activity.Account{Partitions: 1, Covered: window.Length, Counts: q.accountLines(window)}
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
	} else {
		explain(activity.WaitsForRate, r.AtKeyRate)
	}
	explain(activity.WaitsForWorker, r.Ready)
	wanted := r.Leased + c[activity.WaitsForWorker]
	allowed := max(r.Leased, q.spec.Settings.Get(protocol.SettingMaxInFlight))
	r.BeyondLimit = wanted - min(wanted, allowed)
	q.configureSlots()
	if q.limiter.Slots.Shared() && q.part.topic.ShareMark(q.generation) == "" {
		r.SharedLimit = q.spec.Settings.Get(protocol.SettingMaxInFlight)
	}

	if c[activity.ResultDropped] > 0 {
		a.Dropped = q.meter.DroppedResult(q.part.number)
	}
	if c[activity.DelayedBatches] > 0 && detail == InFull {
		a.NextDue = env.Age(st.now, st.delays.Earliest(st.now))
	}
}

// metered bundles the queue's meter, which keeps its statistics, with the parts of the queue that package meter reads.
// That package cannot import this one, so it cannot take a queueState.
func (q *queueState) metered() *meter.Queue {
	return &meter.Queue{Meter: &q.meter, Machine: q.machine, Spec: &q.spec, ExpiredBelow: q.expiredBelow, Now: q.state.now,
		Log: &q.part.partLog, Losses: &q.part.rt.Losses}
}
