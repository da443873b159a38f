package partition

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/base/sleep"
	"github.com/millrace-mq/millrace/internal/broker/batches"
	"github.com/millrace-mq/millrace/internal/message/flow"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// This file cancels everything of a flow that can still run: its current job, its batches and its dead steps.

// logCancellation leaves the BATCH_CANCEL record of a batch or a dead step in state.out. state.mu is held.
func (q *queueState) logCancellation(layout flow.Layout, reason string) {
	st := &q.part.state
	st.collect()
	c := flow.Cancellation{Generation: q.generation, Layout: layout, Reason: reason}
	st.body = c.AppendTo(st.body[:0])
	st.out = protocol.AppendControl(st.out, protocol.ControlBatchCancel, nil, st.body)
	st.applyCancellation(&c)
}

// cancelMembers cancels the unfinished members and inner batches of a cancelled batch, and subtracts their number from
// budget. It stops between two ranges if none is left. state.mu is held.
func (q *queueState) cancelMembers(b *batches.Batch, budget *int) {
	st := &q.part.state
	for inner := range b.Inner() {
		if inner.Stage.Cancellable() {
			q.logCancellation(inner.Layout, b.Reason)
		}
	}
	for _, r := range slices.Backward(b.Members()) { // Check then drops the same ranges
		if *budget <= 0 {
			return
		}
		for base := r.Base; base < r.End; {
			var cancelled uint64
			base, cancelled = q.machine.CancelRange(base, r.End, b.Reason, st.now, &st.record)
			st.collect()
			q.part.rt.Counts.Cancelled.Add(cancelled)
			*budget -= int(cancelled)
		}
		*budget--
	}
}

// cancelLateMembers precedes each lease. It cancels the members of cancelled batches that the queue has only just reached.
// state.mu is held.
func (q *queueState) cancelLateMembers() {
	budget := cancelsPerStep
	for _, b := range q.polled {
		if b.Stage == batches.Cancelled && budget > 0 {
			q.cancelMembers(b, &budget)
		}
	}
}

// flowCancellation is the cancellation of the flow of one job of a MESSAGE_CANCEL.
type flowCancellation struct {
	part          *Partition
	log           *storage.Log
	queue, reason string
	done          bool // there was something to cancel
}

// run cancels what continues a job, which the request has found in that state.
func (c *flowCancellation) run(ctx context.Context, job uint64, found protocol.MessageState) error {
	if found == protocol.StateSettled || found == protocol.StateDead {
		current := job
		err := c.repeat(ctx, func(q *queueState) (uint64, bool, error) {
			current = q.batches.Latest(current)
			again, err := c.cancelCurrent(q, current)
			return current, again, err
		})
		if err != nil {
			return err
		}
	}
	if !c.part.state.hasDeadSteps.Load() {
		return nil
	}
	return c.cancelPassedBatches(ctx, job)
}

// repeat calls step with state.mu held, and commits its decisions. The queue may not have reached the job or its members yet,
// so that can take several rounds.
func (c *flowCancellation) repeat(ctx context.Context, step func(*queueState) (job uint64, again bool, err error)) error {
	p := c.part
	for round := range cancelRounds {
		q, err := p.openForAction(ctx, c.log, protocol.OpMessageCancel, c.queue)
		if err != nil {
			return err
		}
		job, again, failed := step(q)
		_, _, err = p.appendSettled(c.log, q)
		if err == nil {
			_, err = p.advanceBatches(c.log, q)
		}
		index, ready := p.served.Written().Index, q.machine.Ready() > 0
		p.unlockState(q)
		if err := cmp.Or(err, failed); err != nil {
			return err
		}
		p.WakeTail(false)
		q.refresh(ready)
		if err := p.served.AwaitCommit(ctx, index); err != nil || !again {
			return err
		}
		if err := p.checkNotHeld([]uint64{job}); err != nil {
			return err
		}
		if err := sleep.For(ctx, time.Duration(round/4)*time.Millisecond); err != nil {
			return err
		}
	}
	return nil
}

// cancelCurrent cancels the last known job of a chain. It leaves its decisions in state.record and state.out. state.mu is held.
func (c *flowCancellation) cancelCurrent(q *queueState, job uint64) (again bool, err error) {
	st := &c.part.state
	b := q.batches.Of(job)
	_, isDeadStep := q.batches.FateOf(job)
	switch {
	case isDeadStep, b != nil && (b.Stage == batches.Running || b.Stage == batches.Cancelled):
		return c.cancelEnded(q, job), nil
	case job >= q.machine.End():
		return true, nil
	case q.machine.State(job) == protocol.StateDead: // its letter is not stored yet
		steps, err := readDyingSteps(c.log, []uint64{job})
		if err != nil {
			return false, c.part.served.At(err)
		}
		q.logDeaths(steps)
		return c.cancelEnded(q, job), nil
	case q.machine.Cancel(job, c.reason, st.now, &st.record):
		c.part.rt.Counts.Cancelled.Add(1)
		c.done = true
	}
	return false, nil
}

// cancelEnded cancels a dead step, or the batch that a job has returned. again says that members may be left. state.mu is held.
func (c *flowCancellation) cancelEnded(q *queueState, job uint64) (again bool) {
	b := q.batches.Of(job)
	switch {
	case b != nil && b.Stage.Cancellable():
		q.logCancellation(b.Layout, c.reason)
		c.done = true
	case q.batches.MayResume(job):
		q.logCancellation(flow.Layout{Parent: job}, c.reason)
		c.done = true
	}
	return b != nil && b.Stage == batches.Cancelled
}

// cancelPassedBatches cancels the dead and redriven steps of the batches between a job and the end of its flow, whose
// callbacks are already stored. It does nothing unless that end is cancelled, or lies in another partition.
func (c *flowCancellation) cancelPassedBatches(ctx context.Context, job uint64) error {
	parents, err := c.part.jobs.PassedBatches(ctx, c.queue, job)
	if err != nil {
		return err
	}
	for _, parent := range parents {
		err := c.repeat(ctx, func(q *queueState) (uint64, bool, error) { return parent, c.cancelEnded(q, parent), nil })
		if err != nil {
			return err
		}
	}
	return nil
}
