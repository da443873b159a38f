package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/base/parallel"
	"github.com/millrace-mq/millrace/internal/base/sleep"
	"github.com/millrace-mq/millrace/internal/message/jobwire"
	"github.com/millrace-mq/millrace/protocol"
)

// Job names one message for Queue.Status and Queue.Wait. Ack.Job, JobAt, JobWithTicket and JobWithID return one.
type Job struct {
	lookup jobwire.Lookup
	topic  string // empty = that of the queue
	named  bool   // false for the zero value
}

// JobAt names the message at an offset.
func JobAt(partition uint32, offset uint64) Job {
	return Job{lookup: jobwire.Lookup{Partition: partition, Offset: offset}, named: offset != NoOffset}
}

// JobWithTicket names a delayed message, before or after it is due. Among messages that share the ticket, that is the
// first, unless WithID chooses another.
func JobWithTicket(partition uint32, ticket uint64) Job {
	return Job{lookup: jobwire.Lookup{Partition: partition, Offset: NoOffset, Ticket: ticket}, named: ticket != 0}
}

// JobWithID names a message by its Message.ID, for as long as the topic's id_window. Every partition is asked for it,
// unless InPartition chooses one.
func JobWithID(id string) Job {
	return Job{lookup: jobwire.Lookup{Partition: protocol.AllPartitions, Offset: NoOffset, ID: id}, named: id != ""}
}

// InPartition returns the job with another partition.
func (j Job) InPartition(partition uint32) Job {
	j.lookup.Partition = partition
	return j
}

// WithID chooses among the messages that share the job's ticket; see ShareTickets. It also works after the topic's
// id_window. It has no effect on a job that is named by its offset.
func (j Job) WithID(id string) Job {
	j.lookup.ID = id
	return j
}

// InTopic returns the job bound to a topic's ID, from JobStatus.TopicID or Client.DescribeTopic. If that topic is
// deleted and created again, its status is protocol.UnknownJob instead of that of the new job at the same position.
func (j Job) InTopic(id uint64) Job {
	j.lookup.TopicID = id
	return j
}

// Job names the message that was acknowledged. An Ack does not have the topic's ID; see Job.InTopic. With
// ShareTickets, it names the first message of the ticket; see Job.WithID.
func (a Ack) Job() Job {
	j := JobAt(a.Partition, a.Offset)
	if a.Scheduled() {
		j = JobWithTicket(a.Partition, a.Ticket)
	}
	j.topic = a.Topic
	return j
}

// JobStatus is what has become of a message in one queue.
type JobStatus struct {
	TopicID   uint64 // see Job.InTopic
	Partition uint32
	Offset    uint64 // NoOffset while it is delayed, or if it was cancelled
	Ticket    uint64 // 0 unless it was found by its ticket, or by the ID of a delayed message

	// State is delayed, ready, leased or retrying until the job ends; a snoozed job is retrying. It is then acked, dead,
	// expired or cancelled, or settled if compaction has removed the outcome.
	State    protocol.MessageState
	Attempts int    // deliveries that counted, including a running one
	Error    string // the first 256 bytes of the last failure, or of the reason why it is dead or expired
	Result   string // see Delivery.AckWithResult
	Holder   string // the worker, while it is leased

	NextAttempt time.Time // while it is delayed or retrying
	LeaseUntil  time.Time // while it is leased
	EndedAt     time.Time // zero if it has not ended, or the time is not known
}

// Ended reports whether the queue will not deliver the job again. A redrive creates another job.
func (s JobStatus) Ended() bool {
	switch s.State {
	case protocol.StateAcked, protocol.StateDead, protocol.StateExpired, protocol.StateSettled, protocol.StateCancelled:
		return true
	}
	return false
}

// Status returns the status of a job, for as long as the topic retains it. It needs the right to read the topic, and
// to describe it for an ID without a partition. It does not create the queue.
//
// Errors: protocol.UnknownJob, UnknownSubscription, UnknownTopic; BadRequest for an ID that several partitions have;
// Unsupported with version 0.3.0 or older.
func (q *Queue) Status(ctx context.Context, job Job) (JobStatus, error) {
	m := job.lookup
	switch {
	case !job.named:
		return JobStatus{}, &protocol.Error{Code: protocol.BadRequest, Detail: "the job has no offset, ticket or ID"}
	case job.topic != "" && job.topic != q.cfg.Topic:
		return JobStatus{}, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("the job is in topic %s, but the queue in %s", job.topic, q.cfg.Topic)}
	case len(m.ID) > protocol.MaxID:
		return JobStatus{}, &protocol.Error{Code: protocol.TooLarge, Detail: "message ID", Actual: uint64(len(m.ID)), Limit: protocol.MaxID, Setting: "id"}
	case m.ID != "" && m.Partition == protocol.AllPartitions:
		return q.findID(ctx, job)
	}
	m.Name = q.cfg.Spec.Name
	var reply jobwire.Status
	if err := q.c.Ask(ctx, protocol.OpJobStatus, q.cfg.Topic, &m, &reply); err != nil {
		return JobStatus{}, err
	}
	s := JobStatus{Partition: m.Partition, Offset: reply.Offset, Ticket: reply.Ticket, State: reply.State, Attempts: int(reply.Attempts),
		Error: reply.Error, Result: reply.Result, Holder: reply.Holder, TopicID: reply.TopicID}
	switch at := time.Unix(0, int64(reply.At)); {
	case reply.At == 0:
	case s.Ended():
		s.EndedAt = at
	case s.State == protocol.StateLeased:
		s.LeaseUntil = at
	default:
		s.NextAttempt = at
	}
	return s, nil
}

// findID asks every partition, because the message's key or its producer may have chosen any of them. It waits for
// an unavailable one only if no other has the ID.
func (q *Queue) findID(ctx context.Context, job Job) (JobStatus, error) {
	const concurrent = 16
	info, err := q.c.DescribeTopic(ctx, q.cfg.Topic)
	if err != nil {
		return JobStatus{}, err
	}
	n, _ := info.Settings.Get(protocol.SettingPartitions)
	answers, errs := make([]JobStatus, n), make([]error, n)
	ask := func(i int) { answers[i], errs[i] = q.Status(ctx, job.InPartition(uint32(i))) }
	var available, unavailable []int
	for i := range errs {
		errs[i] = protocol.UnknownJob
		if i < len(info.Partitions) && info.Partitions[i].State == protocol.PartitionFailed {
			unavailable = append(unavailable, i)
		} else {
			available = append(available, i)
		}
	}
	parallel.Range(len(available), concurrent, func(k int) { ask(available[k]) })
	if !slices.Contains(errs, nil) {
		parallel.Range(len(unavailable), concurrent, func(k int) { ask(unavailable[k]) })
	}
	var found JobStatus
	var places []string
	var failed error
	for i, err := range errs {
		if err == nil {
			found, places = answers[i], append(places, fmt.Sprint(i))
		} else if !errors.Is(err, protocol.UnknownJob) || n == 1 {
			failed = cmp.Or(failed, err)
		}
	}
	switch {
	case len(places) == 1:
		return found, nil
	case len(places) > 1:
		return JobStatus{}, &protocol.Error{Code: protocol.BadRequest, Hint: "name the partition too",
			Detail: fmt.Sprintf("the ID %q is in the partitions %s of %s", job.lookup.ID, strings.Join(places, ", "), q.cfg.Topic)}
	case failed != nil:
		return JobStatus{}, failed
	}
	return JobStatus{}, &protocol.Error{Code: protocol.UnknownJob, Hint: "an ID is remembered for the topic's id_window; an address or ticket lasts longer",
		Detail: fmt.Sprintf("queue %q of %s has no job with the ID %q", q.cfg.Spec.Name, q.cfg.Topic, job.lookup.ID)}
}

// Wait returns a job's status when it has ended, whether it was acked or not. It notices the end within a quarter of
// the time that it has waited, and at most 250 ms. Once it has found the job, it waits through outages of the broker.
// If the topic is deleted meanwhile, it fails, even if the topic is created again.
//
// Errors: those of Status and of ctx, together with the last status that was seen.
func (q *Queue) Wait(ctx context.Context, job Job) (JobStatus, error) {
	const shortestPause, longestPause = 2 * time.Millisecond, 250 * time.Millisecond
	began := time.Now()
	last, err := q.Status(ctx, job)
	if err != nil {
		return last, err
	}
	job = job.InTopic(last.TopicID)
	// It polls, because a request that waited in the broker would hold up the others on its connection.
	for !last.Ended() {
		job.lookup.Partition, job.lookup.Ticket, job.lookup.Offset = last.Partition, last.Ticket, last.Offset // these outlast an ID
		if err := sleep.For(ctx, min(max(time.Since(began)/4, shortestPause), longestPause)); err != nil {
			return last, err
		}
		next, err := q.Status(ctx, job)
		code, _ := errors.AsType[protocol.Code](err)
		switch {
		case err == nil:
			last = next
		case ctx.Err() != nil:
			return last, ctx.Err()
		case !code.Retriable() && !errors.Is(err, ErrDisconnected) && !errors.Is(err, context.DeadlineExceeded):
			return last, err
		}
	}
	return last, nil
}
