package jobs

import (
	"context"
	"errors"
	"time"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
)

// Status returns a job's current status.
func Status(ctx context.Context, cl *client.Client, topic, queue string, job client.Job) (client.JobStatus, error) {
	q, err := cl.Queue(topic, queue)
	if err != nil {
		return client.JobStatus{}, err
	}
	return q.Status(ctx, job)
}

// Source is anything that reports the status of jobs: a *client.Queue or a *jobtrack.Tracker.
type Source[Job, Status any] interface {
	Status(context.Context, Job) (Status, error)
	Wait(context.Context, Job) (Status, error)
}

// Await returns a job's status when it has ended, after wait, or when stop ends, whichever is first.
func Await[Job any, Status comparable](ctx, stop context.Context, q Source[Job, Status], job Job, wait time.Duration) (Status, error) {
	var none Status
	if wait == 0 {
		return q.Status(ctx, job)
	}
	waiting, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	defer context.AfterFunc(stop, cancel)()
	status, err := q.Wait(waiting, job)
	// If only the wait or stop has ended, that is no error, and the latest status is the answer.
	switch {
	case err == nil || waiting.Err() == nil || ctx.Err() != nil:
		return status, err
	case status == none: // the wait was shorter than one request
		return q.Status(ctx, job)
	}
	return status, nil
}

// RedrivenTo returns the address of the copy that a redrive made of a dead job. It is empty if there is none, or if the
// dead letter cannot be read within 2 s. mayRead spares requests that would be denied. The search takes a trace, so it
// makes up the two events of the job's death from its status.
func RedrivenTo(ctx context.Context, cl *client.Client, topic, queue string, s client.JobStatus, mayRead func(topic string) bool) string {
	if s.State != protocol.StateDead {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	dying := protocol.TraceEvent{Kind: protocol.TraceDying, Subscription: queue, Offset: s.Offset, At: uint64(s.EndedAt.UnixNano())}
	dead := dying
	dead.Kind = protocol.TraceDead
	return LetterFates(ctx, cl, topic, s.Partition, []protocol.TraceEvent{dying, dead}, mayRead)[queue].Copy
}

// QueueStatus is a job's status in a named queue.
type QueueStatus struct {
	Queue string
	client.JobStatus
}

// Statuses returns a job's status in the first 64 queues of its topic that the caller may see. It is an addition to
// a trace, so it leaves out what it cannot get.
func Statuses(ctx context.Context, cl *client.Client, topic string, job client.Job) (list []QueueStatus) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	available, err := manage.AvailabilityOf(ctx, cl, topic)
	if err != nil {
		return nil
	}
	var queues protocol.SubscriptionListReply
	if raw.Of(cl).Ask(ctx, available.ListOpcode(topic), topic, &protocol.SubscriptionList{}, &queues) != nil {
		return nil
	}
	for i := range queues.Items {
		name := queues.Items[i].Spec.Name
		status, err := Status(ctx, cl, topic, name, job.OmitResult())
		if err == nil {
			list = append(list, QueueStatus{name, status})
		} else if !errors.Is(err, protocol.UnknownJob) {
			break
		}
	}
	return list
}

// OfEvent names the message of a trace event.
func OfEvent(partition uint32, e *protocol.TraceEvent) client.Job {
	if e.Offset == protocol.NoStop {
		return client.JobWithTicket(partition, e.Lease)
	}
	return client.JobAt(partition, e.Offset)
}

// Name is the address of a job, or its ticket while it has none.
func Name(topic string, partition uint32, offset, ticket uint64) string {
	if offset == protocol.NoStop {
		return protocol.Ticket{Topic: topic, Partition: partition, Index: ticket}.String()
	}
	return protocol.Address{Topic: topic, Partition: partition, Offset: offset}.String()
}

// Next names the successor or the callback that continues a job. It is empty until that is stored.
func Next(s client.JobStatus) string {
	next := s.ContinuedBy
	if next.Topic == "" {
		return ""
	}
	return Name(next.Topic, next.Partition, next.Offset, s.ContinuedTicket)
}
