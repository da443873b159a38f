package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/client/jobtrack"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// A job cannot be cancelled between becoming due and becoming visible, so Cancel tries again after growing pauses.
const (
	cancelTries = 20
	cancelPause = 25 * time.Millisecond
)

// Cancel ends a job in any state, and returns its status afterwards: cancelled, or the state in which it had already
// ended. It is safe to repeat, so cancel the job again after an error. The context of a running handler ends when its
// lease is next extended. See docs/applications/queues.md for delayed jobs, flows and rights.
func (q *Queue) Cancel(ctx context.Context, job Job) (JobStatus, error) {
	status, err := q.cancelCurrent(ctx, job)
	if err != nil || status.State != protocol.StateCancelled {
		return status, err
	}
	if status.Chained {
		err = q.cancelEarlierSteps(ctx, job)
	}
	if status.Chained || status.Continued {
		err = cmp.Or(err, q.cancelBranches(ctx, job, &status))
	}
	return status, mayBeCancelled(err)
}

// cancelBranches cancels the other successors of a cancelled flow's jobs, which the handle does not follow. If rights
// or queues are missing for some, it names their topics in answer.Error.
func (q *Queue) cancelBranches(ctx context.Context, job Job, answer *JobStatus) error {
	tracked, err := q.tracked(job)
	if err != nil {
		return err
	}
	unreached, err := q.c.jobs.CancelBranches(ctx, tracked, func(ctx context.Context, s jobtrack.Status) error {
		status := JobStatus(s.Public())
		return q.ofStep(s.Topic, s.Queue).cancelOnce(ctx, &status, "")
	})
	if len(unreached) > 0 {
		topics := strings.Join(unreached, ", ")
		q.c.peer.Log.Warn("the flow is cancelled, but rights are missing to cancel some successors", "topics", topics)
		answer.Error += "; successors may still run in " + topics + ", where rights or queues are missing"
	}
	return err
}

// cancelEarlierSteps completes the cancellation of a flow that has moved past some batches. Parts of those batches may
// be dead letters, and a redrive of one would resume the flow, so they are cancelled too.
func (q *Queue) cancelEarlierSteps(ctx context.Context, job Job) error {
	tracked, err := q.tracked(job)
	if err != nil {
		return err
	}
	jobs, err := q.c.jobs.BeforeDeadSteps(ctx, tracked)
	if err != nil && !errors.Is(err, protocol.UnknownJob) { // retention may just have removed a step
		return err
	}
	for _, s := range jobs {
		status := JobStatus(s.Public())
		if err := q.ofStep(s.Topic, s.Queue).cancelOnce(ctx, &status, ""); err != nil {
			return err
		}
	}
	return nil
}

// ofStep returns a copy of q for another topic and queue. A flow can continue elsewhere, and requests about such a step
// must name the step's own queue.
func (q *Queue) ofStep(topic, name string) *Queue {
	step := *q
	step.cfg.Topic, step.cfg.Spec.Name = topic, name
	return &step
}

// mayBeCancelled turns a retriable error into an unknown outcome. A retriable code promises that nothing was done, but
// the job may have been cancelled by then.
func mayBeCancelled(err error) error {
	if err != nil && protocol.AsError(err).Retriable() {
		return &protocol.Error{Code: protocol.UnknownOutcome, Detail: "the job may be cancelled: " + err.Error(), Hint: "cancel it again"}
	}
	return err
}

// cancelCurrent cancels the job to which a handle leads now, through redrives and the steps of a flow. The job can
// change its state or continue in another step at any moment. So cancelCurrent alternates between reading the status
// and sending a cancellation, until the job has ended.
func (q *Queue) cancelCurrent(ctx context.Context, job Job) (JobStatus, error) {
	job.follow = jobwire.Redrives | jobwire.Steps
	status, err := q.track(ctx, job, q.c.jobs.StatusWithRetry, q.c.jobs.LoadResult)
	// A dead job has ended, but its dead letter can still be cancelled.
	for try := 0; err == nil && (!status.Ended() || status.State == protocol.StateDead); try++ {
		if try == cancelTries {
			return status, &protocol.Error{Code: protocol.UnknownOutcome, Detail: fmt.Sprintf("the job is still %s", status.State), Hint: "cancel it again"}
		}
		if err := concurrent.Sleep(ctx, time.Duration(try)*cancelPause); err != nil {
			return status, err
		}
		chained := status.Chained
		if chained { // the current step of the flow may be in another queue
			q, job.topic, job.lookup.ID = q.ofStep(status.Topic, status.Queue), "", ""
		}
		// cancelOnce gets a copy of the status, which it marks as cancelled if it ends a leased job.
		target := status
		cancel := q.cancelOnce
		if status.State == protocol.StateDelayed && !chained { // a step belongs to its flow, which is cancelled in every queue
			cancel = q.cancelDelayed
		}
		cancelErr := cancel(ctx, &target, job.lookup.ID)
		wasDead := status.State == protocol.StateDead
		if wasDead && errors.Is(cancelErr, protocol.Denied) {
			// The caller may not cancel the dead letter. The job has ended anyway, so its status is the answer.
			return status, nil
		}
		missing := errors.Is(cancelErr, protocol.UnknownJob) // another request may have cancelled it
		if cancelErr != nil && !missing && !errors.Is(cancelErr, protocol.UnknownOutcome) {
			return status, cancelErr
		}
		// From now on, look up exactly the job that was to be cancelled.
		job = job.InPartition(status.Partition).InTopic(status.TopicID)
		job.lookup.Offset, job.lookup.Ticket = status.Offset, status.Ticket
		status, err = q.track(ctx, job, q.c.jobs.StatusWithRetry, q.c.jobs.LoadResult)
		// The step was looked up directly, but the caller asked about the flow.
		if chained && err == nil && !status.Chained {
			status.Chained, status.Topic, status.Queue = true, q.cfg.Topic, q.cfg.Spec.Name
		}
		isReplayed := target.State == protocol.StateCancelled && err == nil && !status.Ended() && status.Offset == target.Offset
		// The job was cancelled, but a rewind that had waited for it has already replayed it. The request does not
		// apply to the replay.
		if isReplayed {
			return target, nil
		}
		if missing && err == nil && !status.Ended() {
			return status, cancelErr
		}
		err = mayBeCancelled(err)
		staysDead := wasDead && status.State == protocol.StateDead && status.Offset == job.lookup.Offset
		// The cancellation succeeded and the job is still dead, so it has no waiting dead letter to cancel.
		if staysDead && cancelErr == nil {
			break
		}
	}
	return status, err
}

// cancelDelayed is cancelOnce for a delayed job that the topic's other queues and groups must still get. If it has none,
// the message is removed, which frees its memory.
func (q *Queue) cancelDelayed(ctx context.Context, s *JobStatus, id string) error {
	topic, name := q.cfg.Topic, q.cfg.Spec.Name
	var others jobwire.Readers
	err := q.c.link.Ask(ctx, protocol.OpOtherReaders, topic, &jobwire.OtherReaders{Partition: s.Partition, Name: name}, &others)
	if err != nil {
		return err
	}
	if others == (jobwire.Readers{}) {
		return q.cancelOnce(ctx, s, id)
	}
	if ctx, err = q.bind(ctx, protocol.OpScheduleCancelJob, s); err != nil {
		return err
	}
	job := jobwire.DelayedJob{Partition: s.Partition, Index: s.Ticket, Queue: name}
	if id != "" {
		job.IDHash = jobwire.HashID([]byte(id))
	}
	return q.c.link.Ask(ctx, protocol.OpScheduleCancelJob, topic, &job, new(protocol.ScheduleReply))
}

// bind ties a request about the job s to the present topic and queue, so that it cannot hit others that are created with
// their names.
func (q *Queue) bind(ctx context.Context, op protocol.Opcode, s *JobStatus) (context.Context, error) {
	ctx, err := binding.Observe(ctx, q.c.link, op, q.cfg.Topic, q.cfg.Spec.Name)
	if err != nil {
		return ctx, err
	}
	return ctx, binding.From(ctx).CheckTopic(q.cfg.Topic, s.TopicID)
}

// cancelOnce sends the cancellation that fits the job's state in s: for a message in a queue, or for a delayed one. A
// ticket may cover several delayed messages. With id, only that message is cancelled, and otherwise a shared ticket is
// refused. It marks s as cancelled if it has ended a leased job.
func (q *Queue) cancelOnce(ctx context.Context, s *JobStatus, id string) error {
	topic, name := q.cfg.Topic, q.cfg.Spec.Name
	op := protocol.OpMessageCancel
	if s.State == protocol.StateDelayed {
		op = protocol.OpScheduleCancel
	}
	ctx, err := q.bind(ctx, op, s)
	if err != nil {
		return err
	}
	if op == protocol.OpMessageCancel {
		var report jobwire.Report
		err := q.c.link.Ask(ctx, op, topic, &jobwire.Selection{Partition: s.Partition, Name: name, Offsets: []uint64{s.Offset}}, &report)
		if done := err == nil && len(report.Items) == 1 && report.Items[0].Done; done && s.State == protocol.StateLeased {
			s.State = protocol.StateCancelled
		}
		return err
	}
	// The job is a delayed message. With an ID, cancel only that message.
	if id != "" {
		one := protocol.ScheduleTicket{Partition: s.Partition, Index: s.Ticket, Due: jobwire.HashID([]byte(id))}
		_, err := q.c.reschedule(ctx, op, protocol.CancelOne, topic, one)
		return err
	}
	// Cancel the whole ticket, after checking that no other message shares it.
	var list protocol.ScheduleListReply
	err = q.c.link.Ask(ctx, protocol.OpScheduleList, topic, &protocol.ScheduleList{Partition: s.Partition, After: s.Ticket - 1, Limit: 1}, &list)
	// The ticket no longer waits, and the caller reads the status again.
	if err != nil || len(list.Items) == 0 || list.Items[0].Index != s.Ticket {
		return err
	}
	if n := list.Items[0].Records; n > 1 {
		return jobwire.SharedTicketError(protocol.Ticket{Topic: topic, Partition: s.Partition, Index: s.Ticket}, n)
	}
	_, err = q.c.CancelScheduled(ctx, topic, s.Partition, s.Ticket)
	return err
}
