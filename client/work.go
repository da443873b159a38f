package client

import (
	"context"
	"errors"
	"math"
	"time"

	"github.com/millrace-mq/millrace/client/internal/producer"
	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/protocol"
)

// Dead wraps an error that a handler of Work returns, so that the message is dead-lettered without further
// attempts. The error's text is the reason.
func Dead(err error) error { return queue.Verdict(protocol.SettleDead, 0, err) }

// RetryIn wraps an error that a handler of Work returns, so that the message is retried after d instead of
// the subscription's backoff. d is clamped to between 0 and 49 days.
func RetryIn(d time.Duration, err error) error {
	return queue.Verdict(protocol.SettleNack, clampedMillis(d), err)
}

// Snooze is RetryIn without using an attempt; see Delivery.Snooze. err may be nil. If the broker cannot snooze yet,
// Work logs that and treats it as RetryIn.
func Snooze(d time.Duration, err error) error {
	return queue.Verdict(protocol.SettleSnooze, clampedMillis(d), err)
}

// clampedMillis converts a retry delay to the milliseconds of a settlement. It stays below the largest value, which
// means "use the queue's backoff".
func clampedMillis(d time.Duration) uint32 { return uint32(min(max(0, millis(d)), math.MaxUint32-1)) }

// Release wraps an error that a handler of Work returns, so that the message is redelivered immediately
// without using an attempt. Use it for a message that the handler did not start.
func Release(err error) error { return queue.Verdict(protocol.SettleRelease, 0, err) }

// IsPostponed reports whether a handler's error comes from Snooze or Release. A HandlerInterceptor uses it to tell
// these from failures.
func IsPostponed(err error) bool { return queue.IsPostponed(err) }

// ErrHandlersHung ends a Work whose handlers ignore their contexts. They are still running, so the program should exit.
var ErrHandlersHung = queue.ErrHung

// Handler handles one delivery; see Queue.Work.
type Handler func(ctx context.Context, d *Delivery) error

// Work runs n workers until ctx ends. Each handles one delivery at a time, and the handler's result
// settles the message:
//
//	nil              ack
//	an error         nack: retry after the backoff, with the error's text as the reason
//	RetryIn(d, err)  nack: retry after d
//	Snooze(d, err)   redeliver after d without using an attempt
//	Dead(err)        dead-letter
//	Release(err)     redeliver without using an attempt
//	a panic          nack with the panic's value and stack; the worker continues
//
// If a handler settles its delivery itself, its result is ignored. If that has failed, as Then or Batch can, returning
// nil counts as returning the error; call Ack to end the job anyway. Failures go to the client's Logger and to
// QueueHooks.Failed. Without either, they are visible only in dead letters and in millrace trace.
//
// The handler's context has the values of ctx. It is cancelled when the handler returns, when the lease is lost
// (context.Cause then matches protocol.LeaseLost), and at its HandlerTimeout. When ctx ends, handlers have DrainTimeout
// to finish.
//
// Work returns nil if everything was settled, an *UnfinishedError if not, ErrHandlersHung, or an error of Deliveries if
// it stops before ctx ends. See docs/applications/queues.md for prefetching, limits and hung handlers.
func (q *Queue) Work(ctx context.Context, n int, handler Handler) error {
	if err := positive("workers", n); err != nil {
		return err
	}
	if handler == nil {
		return &protocol.Error{Code: protocol.BadRequest, Detail: "handler = nil"}
	}
	return workError(queue.Work(HandlerContext(ctx, q.cfg.Topic), q.c.peer, &q.cfg, n, q.jobHandler(handler)))
}

// jobHandler wraps a handler in the client's interceptors, for the internal consumer.
func (q *Queue) jobHandler(handler Handler) queue.Handler {
	handler = q.c.intercept.wrap(handler)
	return func(ctx context.Context, leased *queue.Delivery) error {
		d := deliveryOf(leased)
		err := handler(ctx, d)
		if err != nil {
			d.noteFullTopic(err)
		}
		return err
	}
}

// workError adds the deliveries that the workers have left unfinished to their error.
func workError(left []*queue.Delivery, err error) error {
	if len(left) > 0 {
		unfinished := new(UnfinishedError)
		for _, d := range left {
			unfinished.Deliveries = append(unfinished.Deliveries, deliveryOf(d))
		}
		err = errors.Join(err, unfinished)
	}
	return err
}

// HandlerContext marks a context as that of code which handles a message of the topic, so that what it publishes there
// is accepted beyond max_backlog. The context of a handler of Queue.Work has the mark already. See
// docs/applications/producers.md.
func HandlerContext(ctx context.Context, topic string) context.Context {
	return producer.HandlerContext(ctx, topic)
}

// noteFullTopic examines the error that a job's handler returned. If the handler could not publish to its own topic
// because of max_backlog, the job is not at fault. noteFullTopic records that cause, so that the job does not lose an
// attempt.
func (d *Delivery) noteFullTopic(err error) {
	if failed, ok := errors.AsType[*DeliveryError](err); ok && failed.Topic == d.Topic && IsBacklogFull(failed.Last) {
		queue.FailedWith(&d.leased, failed.Last)
	} else if refused, ok := errors.AsType[*producer.FullTopicError](err); ok && refused.Topic == d.Topic {
		queue.FailedWith(&d.leased, refused)
	}
}
