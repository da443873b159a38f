package client

import (
	"cmp"
	"context"
	"iter"
	"slices"
	"strconv"
	"sync/atomic"

	"github.com/millrace-mq/millrace/client/internal/producer"
	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/client/jobtrack"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// The limits of flows.
const (
	MaxResultBytes = flow.MaxResult // of Delivery.AckWithResult
	MaxParts       = flow.MaxSteps  // of Delivery.Batch, and successors of Delivery.Then
)

// The headers of flows.
const (
	HeaderMaxAttempts = flow.HeaderMaxAttempts // see Message.WithMaxAttempts
	HeaderParts       = flow.HeaderParts       // marks a callback, and has the number of its parts in decimal
	HeaderFlowParent  = flow.HeaderParent      // the address of the job that returned a successor, a part or a callback
)

// WithMaxAttempts returns the message with its own limit on attempts. That lowers the limit of its queues, and raises
// only the default of 5. An ordered queue without a limit ignores it. With 0, the message is unchanged.
func (m Message) WithMaxAttempts(n uint16) Message {
	if n > 0 {
		m.SetHeader(HeaderMaxAttempts, strconv.AppendUint(nil, uint64(n), 10))
	}
	return m
}

// AllowingFailedParts returns the message as a callback that runs even if parts of its batch are dead or have expired.
func (m Message) AllowingFailedParts() Message {
	m.SetHeader(flow.HeaderAllowFailedParts, []byte("yes"))
	return m
}

// Then acks the job and stores its successors, exactly once and only with this ack. They start together. Queue.Wait and
// Queue.Cancel follow the last one, so the handle of the first job covers a whole chain:
//
//	return d.Then(ctx, client.Message{Value: packed})
//
// A message without a Topic goes to the job's queue, and to no other queue of the topic. See docs/applications/flows.md
// for other topics, rights, limits and errors.
func (d *Delivery) Then(ctx context.Context, next ...Message) error {
	return d.ThenIn(ctx, "", next...)
}

// ThenIn is Then for a last successor in another topic, where the handle follows the named queue.
func (d *Delivery) ThenIn(ctx context.Context, queue string, next ...Message) error {
	return d.endWith(ctx, producer.Ending{Kind: flow.KindThen, Queue: queue}, next)
}

// Batch acks the job and stores up to MaxParts parts, as Then does. When the last part has ended, the broker adds
// the callback to the queue, which reads their outcomes with Parts. If a part has failed, the callback becomes a dead
// letter instead; see Message.AllowingFailedParts. The job's handle follows the callback. Its errors are those of Then.
func (d *Delivery) Batch(ctx context.Context, parts []Message, callback Message) error {
	return d.endWith(ctx, producer.Ending{Kind: flow.KindBatch}, append(slices.Clip(parts), callback))
}

// Emit acks the job and publishes events, exactly once and only with this ack:
//
//	return d.Emit(ctx, client.Message{Key: d.Key, Value: shipped, Headers: headers})
//
// An event without a Topic goes to the job's topic. Unlike a successor of Then, it reaches every queue whose filter
// wants it. The job's own queue may get it only if its filter lists the event's value without a wildcard.
//
// Errors: those of AckAndSendAtomic; protocol.BadRequest if the job's queue would get an event in another way.
func (d *Delivery) Emit(ctx context.Context, events ...Message) error {
	return d.endWith(ctx, producer.Ending{Events: true}, events)
}

// Parts is Queue.Parts for the batch whose callback this is.
func (d *Delivery) Parts(ctx context.Context) iter.Seq2[JobStatus, error] {
	return d.from.Parts(ctx, JobAt(d.Partition, d.Offset))
}

// Progress sets the text that the job's status shows until this attempt ends, cut to 256 bytes. It does not wait, and
// may be called often: the latest text is sent about once a second.
func (d *Delivery) Progress(text string) { d.leased.Report(text) }

// endWith acks the job and stores the messages in steps in one transaction. It implements Then, Batch, Emit and the ack
// with a large result, and e says which. A message without a topic goes to the job's topic.
func (d *Delivery) endWith(ctx context.Context, e producer.Ending, steps []Message) error {
	p, err := d.from.c.flowProducer()
	if err != nil {
		queue.FailedWith(&d.leased, err)
		return err
	}
	t := newAtomic(d.Topic, d.Partition, steps)
	t.Ending = &e
	for i := range t.Messages {
		t.Messages[i].Topic = cmp.Or(t.Messages[i].Topic, d.Topic)
	}
	return p.transactWithAcks(ctx, t, []*queue.Delivery{&d.leased})
}

// flowProducer returns the client's own producer for the transactions of Delivery.Then, Batch, Emit and large results,
// whose callers supply no producer. It is created on first use, and Client.Close ends it like any other.
func (c *Client) flowProducer() (*Producer, error) {
	// A flow that is refused must leave no topic behind.
	c.flows.once.Do(func() { c.flows.producer, c.flows.err = c.NewProducer(NoTopicCreation()) })
	return c.flows.producer, c.flows.err
}

// Parts yields the parts of a batch in their order, with their results. The job is the batch's callback, or else the
// job that returned it. The iterator ends after an error.
//
// Errors: those of Status; protocol.BadRequest for a job without a batch.
func (q *Queue) Parts(ctx context.Context, job Job) iter.Seq2[JobStatus, error] {
	return func(yield func(JobStatus, error) bool) {
		tracked, err := q.tracked(job)
		if err == nil {
			tracked, err = q.c.jobs.Locate(ctx, tracked)
		}
		// The number of parts is known only from the first page, so total starts at 1 to have that page requested.
		for done, total := 0, 1; err == nil && done < total; {
			var page []jobtrack.Status
			page, total, err = q.c.jobs.Parts(ctx, tracked, false, done, jobwire.MaxParts)
			for i := 0; err == nil && i < len(page); i++ {
				part := page[i] // a copy, so that the page does not keep its result
				if !job.omitResult {
					err = q.c.jobs.LoadResult(ctx, &part)
				}
				if err == nil && !yield(JobStatus(part.Public()), nil) {
					return
				}
			}
			done += len(page)
		}
		if err != nil {
			yield(JobStatus{}, err)
		}
	}
}

// Watch is Wait that also yields the status whenever the job's state, position or progress has changed. It asks twice
// a second, and skips the statuses that a slow loop has not taken. The last status has ended, or comes with an error.
func (q *Queue) Watch(ctx context.Context, job Job) iter.Seq2[JobStatus, error] {
	return func(yield func(JobStatus, error) bool) {
		tracked, err := q.tracked(job)
		if err != nil {
			yield(JobStatus{}, err)
			return
		}
		if status, err := q.checkWorker(ctx, job); err != nil {
			yield(status, err)
			return
		}
		tracked.Changes = true
		// The tracker calls back with each answer. Only the newest is kept, so a slow loop skips the others.
		var newest atomic.Pointer[jobtrack.Answer]
		changed := make(chan struct{}, 1)
		defer q.c.jobs.Follow(tracked, func(a jobtrack.Answer) {
			newest.Store(&a)
			concurrent.Wake(changed)
		})()
		for last := (jobtrack.Answer{}); ; {
			select {
			case <-changed:
				last = *newest.Load()
			case <-ctx.Done():
				last.Err = ctx.Err()
			}
			if last.Err == nil && !job.omitResult {
				last.Err = q.c.jobs.AwaitResult(ctx, &last.Status)
			}
			if !yield(JobStatus(last.Status.Public()), last.Err) || last.Final() {
				return
			}
		}
	}
}

// Flow is a job and those that follow it.
type Flow struct {
	Steps []FlowStep
	More  bool // it goes on after the last step
}

// FlowSuccessors are the additional successors of a step.
type FlowSuccessors struct {
	Total int

	// Jobs has up to 100 of them, each with its Topic, Queue and Type. One in another topic is listed for each queue there
	// that the user may read.
	Jobs []JobStatus
}

// FlowStep is one job of a Flow.
type FlowStep struct {
	Topic, Queue string
	Status       JobStatus  // without a large result
	Type         string     // see HeaderJobType
	Parent       string     // see HeaderFlowParent; empty for the first job of a flow
	Batch        *FlowBatch // that the job returned, or nil. Its callback is the next step

	Also *FlowSuccessors // those that are not the next step, or nil

	FlowCancelled bool // the job is dead and its flow was cancelled, so a redrive skips it
}

// FlowBatch is the state of a batch.
type FlowBatch struct {
	States    map[protocol.MessageState]int // the number of parts in each state
	Parts     []JobStatus                   // the first ones, without large results
	Cancelled bool
}

// Flow returns up to steps jobs of a chain, from the given one on, and up to parts parts of each batch. The copy of a
// redriven job, and a job that replaced another, are further steps.
//
// Errors: those of Status.
func (q *Queue) Flow(ctx context.Context, job Job, steps, parts int) (Flow, error) {
	tracked, err := q.tracked(job)
	if err := cmp.Or(err, positive("steps", steps)); err != nil {
		return Flow{}, err
	}
	found, more, err := q.c.jobs.Flow(ctx, tracked, steps, max(parts, 0))
	f := Flow{More: more}
	for _, step := range found {
		s := step.Status
		out := FlowStep{Topic: s.Topic, Queue: s.Queue, Status: JobStatus(s.Public()), Type: s.Type, Parent: s.Parent, FlowCancelled: step.FlowCancelled}
		if step.AlsoTotal > 0 {
			out.Also = &FlowSuccessors{Total: step.AlsoTotal}
		}
		for _, also := range step.Also {
			out.Also.Jobs = append(out.Also.Jobs, JobStatus(also.Public()))
		}
		if s.Batch {
			out.Batch = &FlowBatch{States: step.States, Cancelled: s.Cancelled}
			for _, part := range step.Parts {
				out.Batch.Parts = append(out.Batch.Parts, JobStatus(part.Public()))
			}
		}
		f.Steps = append(f.Steps, out)
	}
	return f, err
}
