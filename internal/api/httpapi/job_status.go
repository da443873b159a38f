package httpapi

import (
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/api/jobs"
	"github.com/millrace-mq/millrace/internal/base/bit"
)

type jobInput struct {
	queuePath
	Partition *uint32  `query:"partition" doc:"Required with offset or ticket if the topic has several partitions."`
	Offset    *uint64  `query:"offset"`
	Ticket    *uint64  `query:"ticket" doc:"Of a delayed message, before or after it is due."`
	ID        *string  `query:"id" doc:"The message's ID or Idempotency-Key, within the topic's id_window. With ticket, it chooses among the messages that share the ticket, at any time."`
	TopicID   string   `query:"topic_id" doc:"From the publish or an earlier status. With it, a job from before the topic was deleted and created again is UNKNOWN_JOB."`
	Wait      duration `query:"wait" doc:"Wait this long for the job to end, and then answer with its status either way. At most 5m."`
}

type jobStatus struct {
	Topic       string  `json:"topic"`
	TopicID     id      `json:"topic_id" doc:"Differs after the topic is deleted and created again."`
	Queue       string  `json:"queue"`
	Partition   uint32  `json:"partition"`
	Offset      *uint64 `json:"offset,omitzero" doc:"Absent while it is delayed, or if it was cancelled."`
	Ticket      uint64  `json:"ticket,omitzero" doc:"If it was found by its ticket, or by the ID of a delayed message."`
	State       string  `json:"state" enum:"delayed,ready,leased,retrying,acked,dead,expired,cancelled,settled" doc:"A snoozed job is retrying. settled: it has ended, and compaction has removed the outcome."`
	Ended       bool    `json:"ended" doc:"The queue will not deliver it again."`
	Attempts    uint16  `json:"attempts" doc:"Deliveries that counted, including a running one."`
	Error       string  `json:"error,omitzero" doc:"Of the last failed attempt, or why it is dead or expired; cut to 256 bytes."`
	NextAttempt instant `json:"next_attempt,omitzero" doc:"While it is delayed or retrying."`
	Holder      string  `json:"holder,omitzero" doc:"The worker, while it is leased."`
	LeaseUntil  instant `json:"lease_until,omitzero"`
	EndedAt     instant `json:"ended_at,omitzero"`
	Result      string  `json:"result,omitzero" doc:"What its ack carried."`
}

func jobStatusOf(topic, queue string, s client.JobStatus) jobStatus {
	at := func(t time.Time) instant {
		if t.IsZero() {
			return 0
		}
		return instant(t.UnixNano())
	}
	return jobStatus{Topic: topic, Queue: queue, Partition: s.Partition, Offset: known(s.Offset), Ticket: s.Ticket, State: s.State.String(),
		Ended: s.Ended(), Attempts: uint16(s.Attempts), Error: s.Error, NextAttempt: at(s.NextAttempt), Holder: s.Holder,
		LeaseUntil: at(s.LeaseUntil), EndedAt: at(s.EndedAt), Result: s.Result, TopicID: id(s.TopicID)}
}

// job returns the job that the input names.
func (in *jobInput) job(a admin) (job client.Job, err error) {
	switch {
	case in.Offset == nil && in.Ticket != nil && in.ID != nil:
		job = client.JobWithTicket(0, *in.Ticket).WithID(*in.ID)
	case bit.Of[uint8](in.Offset != nil)+bit.Of[uint8](in.Ticket != nil)+bit.Of[uint8](in.ID != nil) != 1:
		return job, badRequest(`give exactly one of "offset", "ticket" and "id", or "ticket" with "id"`)
	case in.Offset != nil:
		job = client.JobAt(0, *in.Offset)
	case in.Ticket != nil:
		job = client.JobWithTicket(0, *in.Ticket)
	default:
		job = client.JobWithID(*in.ID)
	}
	if in.TopicID != "" {
		topicID, err := strconv.ParseUint(in.TopicID, 10, 64)
		if err != nil {
			return job, badRequest(`"topic_id": %.100q is not from a publish or a status`, in.TopicID)
		}
		job = job.InTopic(topicID)
	}
	if in.Partition != nil {
		return job.InPartition(*in.Partition), nil
	}
	if in.ID != nil && in.Ticket == nil {
		return job, nil
	}
	partitions, err := a.partitions(in.Topic, partitionChoice{})
	if len(partitions) > 1 {
		return job, badRequest(`"partition": required, because topic %s has %d`, in.Topic, len(partitions))
	}
	return job, err
}

func getJob(a admin, in *jobInput) (jobStatus, error) {
	if err := in.Wait.atMost("wait", maxWait); err != nil {
		return jobStatus{}, err
	}
	job, err := in.job(a)
	if err != nil {
		return jobStatus{}, err
	}
	status, err := jobs.Status(a.ctx, a.stopping, a.Client, in.Topic, in.Queue, job, a.waitTime(in.Wait))
	if err != nil {
		return jobStatus{}, err
	}
	return jobStatusOf(in.Topic, in.Queue, status), a.checkLogin() // it may have ended during the wait
}
