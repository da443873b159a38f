package client

import (
	"context"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/client/internal/producer"
	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// Delivery is a message that is leased to this consumer until it is settled.
//
// Ack, AckWithResult, Then, Batch, Nack, NackIn, Snooze, Release and Dead settle it. Each waits until the settlement is
// as durable as the topic. The first settlement counts, and a second one returns ErrSettled. A failed one returns a
// *SettleError; see docs/applications/go.md.
//
// A Delivery owns its bytes, which stay valid after it is settled. Its methods are safe for concurrent
// use as long as its fields are not changed.
type Delivery struct {
	// The message: Topic, Partition, Lane, Offset, Timestamp, Key, Headers and Value.
	Record

	Attempt int // 1 for the first delivery

	leased queue.Delivery
	from   *Queue
	ctx    context.Context // nil outside WorkMany
}

// wrapDelivery allocates a delivery for the internal consumer; it implements queue.Config.Wrap. The application sees a
// public Delivery, and the consumer works with a queue.Delivery. The first contains the second, so that a message takes
// one allocation for both.
func (q *Queue) wrapDelivery(attempt int) *queue.Delivery {
	d := &Delivery{Attempt: attempt, from: q}
	d.leased.Record, d.leased.Attempt, d.leased.Public = (*wire.Record)(&d.Record), attempt, d
	return &d.leased
}

// deliveryOf returns the Delivery that contains leased, or nil for nil.
func deliveryOf(leased *queue.Delivery) *Delivery {
	if leased == nil {
		return nil
	}
	return leased.Public.(*Delivery)
}

// String returns the message's address: topic/partition@offset.
func (d *Delivery) String() string { return fmt.Sprintf("%s/%d@%d", d.Topic, d.Partition, d.Offset) }

// Queue returns the name of the queue that delivered the message. It is empty for a Delivery that a test has built.
func (d *Delivery) Queue() string {
	if d.from == nil {
		return ""
	}
	return d.from.cfg.Spec.Name
}

// Deadline returns the client's estimate of when the lease expires unless it is extended. The broker's
// deadline may be slightly earlier.
func (d *Delivery) Deadline() time.Time { return d.leased.Deadline() }

// Ack acknowledges the message as processed.
func (d *Delivery) Ack(ctx context.Context) error {
	return d.leased.Settle(ctx, protocol.SettleAck, 0, "")
}

// AckAndSend publishes follow-up messages, waits until all are acknowledged, and then acks the delivery. It is not a
// transaction: if it fails in between or the lease was lost, the message is redelivered and the follow-ups are
// published twice. If it gives up after storing some messages, the attempt counts, and the next attempt stores them
// again. AckAndSendAtomic does both in one transaction.
//
// Errors: that of Producer.SendAll, in which case nothing is acked; those of Ack.
func (d *Delivery) AckAndSend(ctx context.Context, p *Producer, messages ...Message) error {
	d.leased.Attempting()
	handling := HandlerContext(ctx, d.Topic)
	send := func(list []producer.Message) ([]error, error) {
		_, errs := p.sendAll(handling, list)
		return errs, sendAllError(errs)
	}
	if err := p.engine.StoreFollowUps(handling, &d.leased, engineMessages(messages), send); err != nil {
		return err
	}
	for {
		err := d.Ack(ctx)
		if !queue.WaitAtLimit(ctx, &d.leased, err) {
			return err
		}
	}
}

// AckWithResult is Ack with a result, which Queue.Status returns to anyone who may read the topic. The result may be
// any bytes. With more than MaxResultBytes of them, nothing is acked.
func (d *Delivery) AckWithResult(ctx context.Context, result string) error {
	reason, err := protocol.ResultReason(result)
	if len(result) > protocol.MaxResult {
		if err = flow.CheckResult(result); err == nil {
			return d.endWith(ctx, producer.Ending{Kind: flow.KindResult, Result: result}, nil)
		}
	}
	if err != nil {
		queue.FailedWith(&d.leased, err)
		return err
	}
	return d.leased.Settle(ctx, protocol.SettleAck, 0, reason)
}

// AckWithoutResult is Ack for a job whose result cannot be kept, for example because AckWithResult refused it.
// JobStatus.ResultError returns the first 256 bytes of why.
func (d *Delivery) AckWithoutResult(ctx context.Context, why string) error {
	return d.leased.Settle(ctx, protocol.SettleAck, 0, jobwire.NoResultReason(why))
}

// AckAsync acknowledges the message without waiting, for loops that are faster than the disk. If done is
// not nil, it is called exactly once with the outcome, on the consumer's goroutine; it should return
// quickly and must not wait for a settlement. Without done, failures go to QueueHooks.LeaseLost. The loop
// waits for outstanding acks when it ends. An ack that a limit of the broker refuses is repeated.
//
// If AckAsync returns an error (ErrSettled, ErrClosed), done is not called.
func (d *Delivery) AckAsync(done func(error)) error {
	return d.leased.Submit(protocol.SettleAck, 0, "", done)
}

// NackAsync is Nack without waiting; see AckAsync.
func (d *Delivery) NackAsync(reason string, done func(error)) error {
	return d.leased.Submit(protocol.SettleNack, protocol.BackoffMillis, reason, done)
}

// ReleaseAsync is Release without waiting; see AckAsync.
func (d *Delivery) ReleaseAsync(done func(error)) error {
	return d.leased.Submit(protocol.SettleRelease, 0, "", done)
}

// Nack reports that processing failed. The message is retried after the subscription's backoff, or
// dead-lettered if this was its last attempt. The reason is truncated to protocol.MaxReason bytes.
func (d *Delivery) Nack(ctx context.Context, reason string) error {
	return d.leased.Settle(ctx, protocol.SettleNack, protocol.BackoffMillis, reason)
}

// NackIn is Nack with the given delay, from 0 to 49 days, instead of the backoff.
func (d *Delivery) NackIn(ctx context.Context, delay time.Duration, reason string) error {
	n, err := leaseMillis("NackIn", delay, 49*24)
	if err != nil {
		queue.FailedWith(&d.leased, err)
		return err
	}
	return d.leased.Settle(ctx, protocol.SettleNack, n, reason)
}

// Snooze returns the message to the queue for a delay, from 0 to 49 days, without using an attempt. In an ordered queue,
// later messages with its key wait for it. The reason is shown in the trace.
func (d *Delivery) Snooze(ctx context.Context, delay time.Duration, reason string) error {
	n, err := leaseMillis("Snooze", delay, 49*24)
	if err != nil {
		queue.FailedWith(&d.leased, err)
		return err
	}
	return d.leased.Settle(ctx, protocol.SettleSnooze, n, reason)
}

// Release returns the message to the queue for immediate redelivery, without using an attempt.
func (d *Delivery) Release(ctx context.Context) error {
	return d.leased.Settle(ctx, protocol.SettleRelease, 0, "")
}

// Dead sends the message to the dead-letter topic without further attempts.
func (d *Delivery) Dead(ctx context.Context, reason string) error {
	return d.leased.Settle(ctx, protocol.SettleDead, 0, reason)
}

// Extend makes the lease expire t from now, at most 12 h; 0 means the subscription's visibility. It
// affects no other message. AutoExtend does this automatically.
func (d *Delivery) Extend(ctx context.Context, t time.Duration) error {
	n, err := leaseMillis("Extend", t, 12)
	if err != nil {
		return err
	}
	return d.leased.Extend(ctx, n)
}
