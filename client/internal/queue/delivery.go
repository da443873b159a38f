package queue

import (
	"context"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// Delivery is one message that is leased to a consumer until it is settled. It implements client.Delivery, which
// documents the behavior.
//
// Ownership: a Delivery owns its bytes. Its methods are safe for concurrent use.
type Delivery struct {
	*wire.Record     // points into Public
	Attempt      int // 1 = first delivery

	Public fmt.Stringer // the *client.Delivery that contains this one

	// immutable
	from *consumer
	base uint64 // a settle covers [base, base+n)
	n    uint32

	response uint32 // equal for deliveries that arrived in one run

	own       lease  // storage for *lease, in the first delivery of a grant
	ownSettle settle // storage for the delivery's settle

	// guarded by from.mu
	lease       *lease // changes when the delivery is reclaimed
	state       deliveryState
	freed       bool                    // no longer counts against the window
	abandoned   bool                    // a settle failed, and no handler is running to repeat it; see reopen
	expired     bool                    // its own deadline passed before that of its lease
	waitsForSet bool                    // it has joined a set that has not started
	at          int                     // index in from.held, while it is not freed
	cancel      context.CancelCauseFunc // cancels the handler's context; nil = no handler is running
	report      *report                 // nil until the application reports progress
	endErr      error                   // why the last attempt to settle it failed; see resultOfNil
	limit       error                   // set if a limit of the broker has refused its last settlement
	followUps   int                     // see CountFollowUps

	// guarded by from.mu; times are ns of the client's clock
	deadline int64         // the delivery's own deadline; see lease
	handed   int64         // when the application received it
	timeout  time.Duration // of its handler, with the grace period; 0 = none
	failed   int64         // when a settle last failed; valid while abandoned
}

// deliveryState is the progress of a delivery.
type deliveryState uint8

// A delivery is unseen until the application receives it: unseen → seen → settling → settled. A failed settle that may
// be repeated leads back to seen.
const (
	unseen deliveryState = iota
	seen
	settling
	settled
)

// waiter returns a channel of capacity 1 for the outcome of a settlement. The pool belongs to the consumer,
// not to the package, because a channel made in one testing/synctest bubble cannot be used in another.
func (c *consumer) waiter() chan error {
	if w, ok := c.waiters.Get().(chan error); ok {
		return w
	}
	return make(chan error, 1)
}

// String returns the message's address: topic/partition@offset.
func (d *Delivery) String() string { return fmt.Sprintf("%s/%d@%d", d.Topic, d.Partition, d.Offset) }

// Deadline returns when the lease ends unless it is extended.
func (d *Delivery) Deadline() time.Time {
	d.from.mu.Lock()
	left := time.Duration(min(d.deadline, d.lease.deadline) - d.from.now())
	d.from.mu.Unlock()
	return time.Now().Add(left)
}

// Extend keeps the lease for millis ms from now; 0 = the subscription's visibility timeout.
//
// Errors: those of Settle.
func (d *Delivery) Extend(ctx context.Context, millis uint32) error {
	if err := contextError(ctx); err != nil {
		return err
	}
	w := d.from.waiter()
	c := d.from
	c.mu.Lock()
	err := c.checkSettle(d, protocol.SettleExtend)
	if err == nil && d.expired {
		err = d.failure(protocol.SettleExtend, false, errNotExtended(d.lease))
	} else if err == nil {
		c.extend(d, millis, "", w)
	}
	c.mu.Unlock()
	if err != nil {
		return err
	}
	c.send()
	return d.await(ctx, w, protocol.SettleExtend)
}

// Settle settles the message with verb, and waits until that is durable. millis is the retry delay of a nack. The
// reason is truncated to protocol.MaxReason bytes.
//
// Errors: *SettleError, ErrSettled, the context's with its cause.
func (d *Delivery) Settle(ctx context.Context, verb protocol.SettleVerb, millis uint32, reason string) error {
	err := d.settleAndWait(ctx, verb, millis, reason)
	// A plain ack shows that the program has handled the job, so a handler that then returns nil may still ack it.
	if isPlainAck := verb == protocol.SettleAck && reason == ""; isPlainAck && err != nil {
		d.from.mu.Lock()
		d.endErr = nil
		d.from.mu.Unlock()
	}
	return err
}

// settleAndWait sends the settlement of Settle, and waits for its outcome.
func (d *Delivery) settleAndWait(ctx context.Context, verb protocol.SettleVerb, millis uint32, reason string) error {
	if err := contextError(ctx); err != nil {
		FailedWith(d, err)
		return err
	}
	w := d.from.waiter()
	if err := d.submit(verb, millis, reason, w, nil); err != nil {
		d.from.waiters.Put(w)
		return err
	}
	return d.await(ctx, w, verb)
}

// Attempting reports the start of a settlement that must do other work first, such as publishing follow-ups. The lease
// is then extended again, even if an earlier settlement has failed. The caller then calls Settle or Failed.
func (d *Delivery) Attempting() {
	d.from.mu.Lock()
	defer d.from.mu.Unlock()
	d.abandoned = false
}

// Failed is FailedWith without a cause. It is part of the released API.
func (d *Delivery) Failed() { FailedWith(d, nil) }

// FailedWith reports that an attempt to settle d failed with err before a SETTLE was sent, for example in a transaction
// or while publishing follow-ups. The consumer needs this to know when to stop extending the lease, whether a limit
// is to blame, and that a handler's nil must not ack d.
func FailedWith(d *Delivery, err error) {
	if IsLimit(err) {
		d.from.logLimit(err)
	}
	d.from.mu.Lock()
	defer d.from.mu.Unlock()
	if d.state == seen {
		d.from.noteFailure(d, err)
		d.from.reopen(d)
	}
}

// await waits for the outcome on w. If ctx ends first, w is not reused, because the outcome may still arrive on it.
func (d *Delivery) await(ctx context.Context, w chan error, verb protocol.SettleVerb) error {
	select {
	case err := <-w:
		d.from.waiters.Put(w)
		return err
	case <-ctx.Done():
	}
	select {
	case err := <-w:
		d.from.waiters.Put(w)
		return err
	default:
		return d.failure(verb, true, contextError(ctx))
	}
}

// contextError returns the context's error together with its cause. A handler's context is cancelled when its lease is
// lost, and a settle with that context must report this.
func contextError(ctx context.Context) error {
	err := ctx.Err()
	if err == nil { // if ctx ends just now, the next check reports it
		return nil
	}
	if cause := context.Cause(ctx); cause != err {
		return fmt.Errorf("%w: %w", err, cause)
	}
	return err
}

// Submit is Settle without waiting. done, if not nil, is called exactly once with the outcome, on the consumer's
// goroutine. If done is nil, a failure is reported to Config.Lost.
//
// Errors, each meaning that done will not be called: ErrSettled, *SettleError with ErrClosed.
func (d *Delivery) Submit(verb protocol.SettleVerb, millis uint32, reason string, done func(error)) error {
	return d.submit(verb, millis, reason, nil, done)
}

// submit queues the delivery's settle and sends it if possible.
func (d *Delivery) submit(verb protocol.SettleVerb, millis uint32, reason string, w chan error, then func(error)) error {
	c := d.from
	c.mu.Lock()
	err := c.checkSettle(d, verb)
	if err == nil {
		d.ownSettle = settle{verb: verb, millis: millis, reason: clipReason(reason), wait: w, then: then, byApp: true}
		c.enqueueDelivery(d)
	}
	c.mu.Unlock()
	if err == nil {
		c.send()
	}
	return err
}

func (d *Delivery) failure(verb protocol.SettleVerb, sent bool, err error) error {
	return &SettleError{Topic: d.Topic, Partition: d.Partition, Offset: d.Offset, Verb: verb, Sent: sent, Err: err}
}

// clipReason shortens a reason to at most protocol.MaxReason bytes, and keeps its meaningful line.
func clipReason(s string) string { return display.ClipError(s, protocol.MaxReason) }

// copyRecord copies a record into the delivery, with one allocation.
func (d *Delivery) copyRecord(r *protocol.Record) {
	d.Record.Record = *r
	buf := make([]byte, 0, len(r.Key)+len(r.Headers)+len(r.Value))
	part := func(b []byte) []byte {
		if b == nil {
			return nil
		}
		from := len(buf)
		buf = append(buf, b...)
		return buf[from:len(buf):len(buf)]
	}
	d.Key, d.Headers, d.Value = part(r.Key), part(r.Headers), part(r.Value)
}
