package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/client/jobtrack"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// HeaderJobType is the header that names the type of a job, such as the function that it calls. With Latest, a job
// replaces only those with the same key and type. The other rules for keys ignore it.
const HeaderJobType = jobwire.TypeHeader

// Job names one message for Queue.Status and Queue.Wait. Ack.Job, JobAt, JobWithTicket and JobWithID return one.
type Job struct {
	lookup jobwire.Lookup
	topic  string // empty = that of the queue
	named  bool   // false for the zero value
	follow jobwire.Search

	omitResult    bool
	requireWorker bool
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

// JobWithID names a message by its Message.ID, for at least the topic's id_window. Every partition is asked, unless
// InPartition chooses one.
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

// Follow makes Status answer as Wait does: for the job that continues this one in a flow, that replaced it under Latest,
// or that a redrive made of it, however often that has happened. The status has the position of that job.
func (j Job) Follow() Job {
	j.follow = jobwire.AllMoves
	return j
}

// OmitResult leaves a result of more than protocol.MaxResult bytes out of the job's status, which then has only its size.
func (j Job) OmitResult() Job {
	j.omitResult = true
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
	Offset    uint64 // NoOffset while it is delayed, or if it was cancelled then
	Ticket    uint64 // 0 unless it was found by its ticket, or by the ID of a delayed message

	// State is delayed, ready, leased or retrying until the job ends; a snoozed job is retrying. It is then acked, dead,
	// expired or cancelled, or settled if it was filtered or compaction has removed the outcome. A status that follows a
	// flow is waiting while the parts of a batch run.
	State    protocol.MessageState
	Attempts int    // deliveries that counted, including a running one
	Error    string // the first 256 bytes of the last failure, or of the reason why it is dead or expired
	Result   string // see Delivery.AckWithResult
	Holder   string // the worker, while it is leased

	NextAttempt time.Time // while it is delayed or retrying
	LeaseUntil  time.Time // while it is leased
	EndedAt     time.Time // zero if it has not ended, or the time is not known

	ResultError string // why its result is missing, such as that it was too large; see Delivery.AckWithoutResult

	SupersededBy uint64 // the offset of the job that replaced this expired one, see Latest; 0 = none

	Progress    string // see Delivery.Progress; for a waiting batch, such as "37 of 200 parts"
	ResultBytes int    // the size of a result of more than protocol.MaxResult bytes, and otherwise 0

	Continued         bool             // it ended with Delivery.Then or Delivery.Batch
	ContinuedBy       protocol.Address // its last successor or its callback; zero until that is stored
	ContinuedTicket   uint64           // of that job if it was delayed; its offset is then NoOffset
	ContinuedIn       string           // the queue of that job
	Batch             bool             // it ended with Delivery.Batch
	Parts, PartsEnded int              // of that batch
	BatchCancelled    bool             // that batch was cancelled, so it has no callback

	Chained      bool   // the status is that of a later step of the flow that was followed
	Topic, Queue string // of that step

	Type string // from Parts and Flow only; see HeaderJobType. A part that has continued keeps its own

	Filtered bool // the queue's filter kept it out, so it is settled and has never run; see Match
}

// Ended reports whether the queue will not deliver the job again. A redrive creates another job; see Job.Follow.
func (s JobStatus) Ended() bool { return jobwire.Ended(s.State) }

// Status returns the status of a job, for as long as the topic retains it. It does not create the queue.
//
// Errors: protocol.UnknownJob, UnknownSubscription, UnknownTopic; BadRequest for an ID that several partitions have.
func (q *Queue) Status(ctx context.Context, job Job) (JobStatus, error) {
	return q.track(ctx, job, q.c.jobs.Status, q.c.jobs.LoadResult)
}

// Wait returns a job's status when it has ended, whether it was acked or not. It follows the job as Job.Follow
// describes. Once it has found the job, it waits through outages of the broker.
//
// Errors: those of Status and of ctx, together with the last status that was seen.
func (q *Queue) Wait(ctx context.Context, job Job) (JobStatus, error) {
	return q.track(ctx, job, q.c.jobs.Wait, q.c.jobs.AwaitResult)
}

// track implements Status and Wait. get fetches the job's status, at once or when the job has ended. A large result is
// stored apart from the status, so load then fetches it, unless the job has OmitResult.
func (q *Queue) track(ctx context.Context, job Job, get func(context.Context, jobtrack.Job) (jobtrack.Status, error), load func(context.Context, *jobtrack.Status) error) (JobStatus, error) {
	tracked, err := q.tracked(job)
	if err != nil {
		return JobStatus{}, err
	}
	if status, err := q.checkWorker(ctx, job); err != nil {
		return status, err
	}
	status, err := get(ctx, tracked)
	if err == nil && !job.omitResult {
		err = load(ctx, &status)
	}
	return JobStatus(status.Public()), err
}

// tracked converts a job to the form of the client's tracker. It refuses the zero Job, and a job of another topic.
func (q *Queue) tracked(job Job) (jobtrack.Job, error) {
	switch {
	case !job.named:
		return jobtrack.Job{}, &protocol.Error{Code: protocol.BadRequest, Detail: "the job has no offset, ticket or ID"}
	case job.topic != "" && job.topic != q.cfg.Topic:
		return jobtrack.Job{}, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("the job is in topic %s, but the queue in %s", job.topic, q.cfg.Topic)}
	}
	m := job.lookup
	return jobtrack.Job{
		Queue:    jobtrack.Queue{Topic: q.cfg.Topic, Queue: jobwire.Queue{Partition: m.Partition, Name: q.cfg.Spec.Name, TopicID: m.TopicID}},
		Selector: jobwire.Selector{Offset: m.Offset, Ticket: m.Ticket, ID: m.ID},
		Follow:   job.follow,
	}, nil
}

// jobBroker implements jobtrack.Broker.
type jobBroker struct{ c *Client }

// Ask sends a request on the shared connection.
func (b jobBroker) Ask(ctx context.Context, op protocol.Opcode, topic string, request jobtrack.Request) ([]byte, error) {
	return b.c.request(ctx, op, topic, request.AppendTo(nil))
}

// Partitions reports which partitions have not failed.
func (b jobBroker) Partitions(ctx context.Context, topic string) ([]bool, error) {
	info, err := b.c.DescribeTopic(ctx, topic)
	n, _ := info.Settings.Get(protocol.SettingPartitions)
	available := make([]bool, min(n, protocol.MaxPartitions))
	for i := range available {
		available[i] = i >= len(info.Partitions) || info.Partitions[i].State != protocol.PartitionFailed
	}
	return available, err
}

// Disconnected matches ErrDisconnected.
func (jobBroker) Disconnected(err error) bool { return errors.Is(err, ErrDisconnected) }
