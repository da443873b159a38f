package queue

import (
	"context"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// Delivery is one message that is leased to a consumer until it is settled. Users know it as
// client.Delivery, which explains it; fields and methods here are what that one is made of.
//
// Ownership: a Delivery owns its bytes. Its methods are safe for concurrent use.
type Delivery struct {
	*wire.Record     // in Public
	Attempt      int // 1 = first delivery

	Public fmt.Stringer // the *client.Delivery that contains this one

	// immutable
	from  *consumer
	lease *lease
	base  uint64 // what is settled: base up to base + n
	n     uint32

	own lease  // what lease points to, of the first delivery of a grant
	act settle // what was said about it

	// guarded by from.mu
	state     deliveryState
	freed     bool                    // takes no place in the window any more
	abandoned bool                    // nobody is known to settle it; see reopen
	expired   bool                    // its own deadline passed before that of its lease
	at        int                     // index in from.held, while it is not freed
	cancel    context.CancelCauseFunc // of its handler's context; nil = no handler is running

	// guarded by from.mu; times are ns of the client's clock
	deadline int64 // its own; see lease
	handed   int64 // when it was handed over
	failed   int64 // when a settlement failed last, while it is abandoned
}

// deliveryState is how far a delivery got.
type deliveryState uint8

// The states. unseen → seen → settling → settled; a refusal that may pass leads back to seen.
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

// String is the message's address: topic/partition@offset.
func (d *Delivery) String() string { return fmt.Sprintf("%s/%d@%d", d.Topic, d.Partition, d.Offset) }

// Deadline is when the lease ends unless it is extended.
func (d *Delivery) Deadline() time.Time {
	d.from.mu.Lock()
	left := time.Duration(min(d.deadline, d.lease.deadline) - d.from.now())
	d.from.mu.Unlock()
	return time.Now().Add(left)
}

// Extend keeps the lease for so many ms from now; 0 = the subscription's visibility.
//
// Errors: as of Settle.
func (d *Delivery) Extend(ctx context.Context, millis uint32) error {
	if err := ended(ctx); err != nil {
		return err
	}
	w := d.from.waiter()
	c := d.from
	c.mu.Lock()
	err := c.refuse(d)
	if err == nil && d.expired {
		err = d.failure(protocol.SettleExtend, false, errNotExtended(d.lease))
	} else if err == nil {
		c.extend(d, millis, w)
	}
	c.mu.Unlock()
	if err != nil {
		return err
	}
	c.send()
	return d.await(ctx, w, protocol.SettleExtend)
}

// Settle says what becomes of the message and waits until that is durable. millis is the pause of a
// nack; the reason is cut to protocol.MaxReason bytes.
//
// Errors: *SettleError, ErrSettled, the context's with its cause.
func (d *Delivery) Settle(ctx context.Context, verb protocol.SettleVerb, millis uint32, reason string) error {
	if err := ended(ctx); err != nil {
		d.Failed()
		return err
	}
	w := d.from.waiter()
	if err := d.submit(verb, millis, reason, w, nil); err != nil {
		d.from.waiters.Put(w)
		return err
	}
	return d.await(ctx, w, verb)
}

// Attempting reports that an attempt to settle the delivery begins with other work. Settle or Failed follows.
func (d *Delivery) Attempting() {
	d.from.mu.Lock()
	defer d.from.mu.Unlock()
	d.abandoned = false
}

// Failed reports that an attempt to settle the delivery failed before anything was sent.
func (d *Delivery) Failed() {
	d.from.mu.Lock()
	defer d.from.mu.Unlock()
	if d.state == seen {
		d.from.reopen(d)
	}
}

// await waits for the outcome. A channel that was given up on is not used again.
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
		return d.failure(verb, true, ended(ctx))
	}
}

// ended is the context's error with its cause: a handler's context ends because its lease is lost,
// and who settles with it has to learn that.
func ended(ctx context.Context) error {
	err := ctx.Err()
	if err == nil { // it may end now: what it ended with is told by the next one who asks
		return nil
	}
	if cause := context.Cause(ctx); cause != err {
		return fmt.Errorf("%w: %w", err, cause)
	}
	return err
}

// Submit is Settle without waiting. done, if not nil, is called exactly once with the outcome, on
// the goroutine of the consumer; without it, what fails is told to Config.Lost.
//
// Errors, each meaning that done will not be called: ErrSettled, *SettleError with ErrClosed.
func (d *Delivery) Submit(verb protocol.SettleVerb, millis uint32, reason string, done func(error)) error {
	return d.submit(verb, millis, reason, nil, done)
}

// submit enters the settle of a delivery.
func (d *Delivery) submit(verb protocol.SettleVerb, millis uint32, reason string, w chan error, then func(error)) error {
	c := d.from
	c.mu.Lock()
	err := c.refuse(d)
	if err == nil {
		d.act = settle{verb: verb, millis: millis, reason: clipReason(reason), wait: w, then: then, asked: true}
		c.enter(d)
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

// clipReason cuts a reason, at a character.
func clipReason(s string) string {
	if len(s) <= protocol.MaxReason {
		return s
	}
	n := protocol.MaxReason
	for n > 0 && s[n]&0xC0 == 0x80 {
		n--
	}
	return s[:n]
}

// hand copies a record's bytes into the delivery, in one piece.
func (d *Delivery) hand(r *protocol.Record) {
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
