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

// withdrawTimeout is how long a cancelled Ask tries to cancel its job.
const withdrawTimeout = 500 * time.Millisecond

// Call is a question of type Q that a worker answers with an A. The caller and the worker share its declaration:
//
//	var quotes client.Call[Parcel, Quote]
//	err = q.Work(ctx, 8, quotes.Handler(func(ctx context.Context, d *client.Delivery, p Parcel) (Quote, error) { … }))
//	quote, err := quotes.Ask(ctx, q, parcel)
//
// With a zero Codec, a []byte or a string is sent as it is and any other type as JSON, as in Python and TypeScript.
type Call[Q, A any] struct {
	Question Codec[Q]
	Answer   Codec[A]
}

// CallError means that a call has ended without an answer.
type CallError struct {
	// State is dead if the handler has failed or its worker was lost. It is acked if the handler has succeeded and its
	// answer could not be stored. Otherwise the call was cancelled, replaced or filtered, or has expired.
	State  protocol.MessageState
	Reason string // such as the first 256 bytes of the handler's error
}

// Error returns the reason.
func (e *CallError) Error() string { return "client: the call failed: " + e.Reason }

// Ask is Queue.Ask with an encoded question and a decoded answer.
func (c Call[Q, A]) Ask(ctx context.Context, q *Queue, question Q) (answer A, err error) {
	m, err := forCalls(c.Question).Message(q.cfg.Topic, nil, question)
	if err != nil {
		return answer, err
	}
	encoded, err := q.Ask(ctx, m)
	if err != nil {
		return answer, err
	}
	if answer, err = forCalls(c.Answer).decodeValue(encoded); err != nil {
		return answer, fmt.Errorf("client: cannot decode the answer as %T: %w", answer, err)
	}
	return answer, nil
}

// Handler returns a handler for Queue.Work that answers each question with what handle returns.
func (c Call[Q, A]) Handler(handle func(ctx context.Context, d *Delivery, question Q) (A, error)) Handler {
	if handle == nil {
		return nil // for Work to refuse
	}
	answers := forCalls(c.Answer)
	return forCalls(c.Question).Handler(func(ctx context.Context, d *Delivery, question Q) error {
		answer, err := handle(ctx, d, question)
		if err != nil {
			return err
		}
		m, err := answers.Message(d.Topic, nil, answer)
		if err != nil {
			return Dead(err)
		}
		return d.AckWithResult(ctx, string(m.Value))
	})
}

// forCalls replaces the zero Codec of a []byte or a string, which would use JSON, by one that changes nothing.
func forCalls[T any](c Codec[T]) Codec[T] {
	if c.encode != nil {
		return c
	}
	switch c := any(&c).(type) {
	case *Codec[[]byte]:
		*c = verbatimCodec[[]byte]()
	case *Codec[string]:
		*c = verbatimCodec[string]()
	}
	return c
}

func verbatimCodec[T []byte | string]() Codec[T] {
	return NewCodec(
		func(value T) ([]byte, error) { return []byte(value), nil },
		func(b []byte) (T, error) { return T(b), nil })
}

// Ask publishes a question as a job of the queue, and returns the job's result; see Delivery.AckWithResult. Call does
// that with typed values. The topic and the queue must exist.
//
// It waits until the deadline of ctx, or without one for 30 s, and the job does not start after that time. If ctx is
// cancelled earlier, so is the job, provided that the user may cancel jobs. The job has one attempt unless the question
// has WithMaxAttempts, and its failure leaves no dead letter.
//
// A caller needs the rights to write to the topic and to describe the queue, and then sees only its own answers. A user
// who may read the topic sees all of them. Following a job that continues as a flow needs that right too.
//
// Errors: *CallError; those of ctx, Producer.Send and Wait, after which the handler may have run or may still run.
func (q *Queue) Ask(ctx context.Context, question Message) (answer []byte, err error) {
	if err := q.checkQuestion(&question); err != nil {
		return nil, err
	}
	if _, isLimited := ctx.Deadline(); !isLimited {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, jobwire.DefaultCallTimeout)
		defer cancel()
	}
	job, err := q.sendQuestion(ctx, question)
	if err != nil {
		return nil, err
	}
	status, err := q.track(ctx, job, q.c.jobs.WaitForCall, q.c.jobs.AwaitResult)
	if err != nil {
		if errors.Is(err, context.Canceled) {
			q.withdraw(ctx, job)
		}
		return nil, fmt.Errorf("client: no answer from queue %s of %s: %w", q.cfg.Spec.Name, q.cfg.Topic, err)
	}
	if reason, failed := jobtrack.PublicStatus(status).CallFailure(); failed {
		return nil, &CallError{State: status.State, Reason: reason}
	}
	return []byte(status.Result), nil
}

// checkQuestion refuses the fields that Ask would have to overwrite or could not keep.
func (q *Queue) checkQuestion(m *Message) error {
	switch {
	case m.Topic != "" && m.Topic != q.cfg.Topic:
		return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("the question is for topic %s, but the queue is in %s", m.Topic, q.cfg.Topic)}
	case m.ID != "" || m.TTL != 0 || m.Delay != 0 || !m.DeliverAt.IsZero():
		return &protocol.Error{Code: protocol.BadRequest, Detail: "a question takes no ID, TTL, Delay or DeliverAt",
			Hint: "limit the call by its context, or publish a job and use Wait"}
	}
	return nil
}

// sendQuestion publishes m as a call that expires at the deadline of ctx.
func (q *Queue) sendQuestion(ctx context.Context, m Message) (Job, error) {
	p, err := q.c.flowProducer()
	if err != nil {
		return Job{}, err
	}
	deadline, _ := ctx.Deadline()
	m.Topic = q.cfg.Topic
	m.ID = jobwire.NewCallID(time.Now())
	m.TTL = max(time.Until(deadline), time.Millisecond) // 0 would be no limit
	m.SetHeader(jobwire.HeaderCall, []byte(q.cfg.Spec.Name))
	ack, err := p.Send(ctx, m)
	return ack.Job().WithID(m.ID), err
}

// withdraw cancels a call whose caller has given up before its deadline. If that fails, the call expires then.
func (q *Queue) withdraw(ctx context.Context, job Job) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), withdrawTimeout)
	defer cancel()
	if _, err := q.Cancel(ctx, job.OmitResult()); err != nil {
		q.c.peer.Log.Debug("an abandoned call may run until its deadline", "topic", q.cfg.Topic, "error", err)
	}
}
