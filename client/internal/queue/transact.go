package queue

import (
	"context"
	"errors"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Acks is the deliveries that one transaction acks.
//
// Ownership: the goroutine that called Transact.
type Acks struct {
	Input txn.Input

	c    *consumer
	part *queuePart
	list []*Delivery

	limited   bool  // a limit has refused the transaction
	limitedAt int64 // when it first did
}

// Check returns an error if the transaction must not be sent any more.
func (a *Acks) Check() error {
	a.c.mu.Lock()
	defer a.c.mu.Unlock()
	if a.part.deleted { // its lease ids may name messages of a new topic
		return &protocol.Error{Code: protocol.LeaseLost, Detail: "topic " + a.c.cfg.Topic + " was deleted"}
	}
	return nil
}

// Limited records that a limit of the broker has refused the transaction, and reports whether to repeat it after the
// pause. It is never repeated beyond the leases. A handler of Work occupies a worker meanwhile, so the throttle limits
// its wait, unless askedToWait is set by WaitOnBacklog.
func (a *Acks) Limited(refusal error, pause time.Duration, askedToWait bool) (repeat bool) {
	c := a.c
	c.logLimit(refusal)
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.now()
	if !a.limited {
		a.limited, a.limitedAt = true, now
	}
	hasTime := true
	for _, d := range a.list {
		c.noteFailure(d, refusal)
		hasTime = hasTime && c.hasTimeUntil(d, now+int64(pause))
	}
	// A handler of Work waits only as long as the throttle allows. c.cancelled is set only by Work.
	if inWork := c.cancelled != nil; inWork && !askedToWait {
		return hasTime && c.throttle.mayWait(a.limitedAt, now)
	}
	return hasTime && wire.Retriable(refusal)
}

// Transact acks deliveries of one consumer and partition in the transaction that send performs. send calls Acks.Check
// before each attempt, and Acks.Limited after each that a limit refuses. The leases are confirmed first, and after a
// failure the deliveries can be settled again.
//
// Errors: *SettleError, ErrSettled, protocol.BadRequest, the context's with its cause.
func Transact(ctx context.Context, list []*Delivery, send func(*Acks) error) (err error) {
	defer func() {
		for i := 0; err != nil && i < len(list); i++ {
			FailedWith(list[i], err)
		}
	}()
	confirmLeases(ctx, list)
	if err := contextError(ctx); err != nil {
		return err
	}
	c := list[0].from
	part, in, err := c.beginTransaction(list)
	if err != nil {
		return err
	}
	acks := &Acks{Input: in, c: c, part: part, list: list}
	err = send(acks)
	if err != nil {
		err = list[0].failure(protocol.SettleAck, errors.Is(err, protocol.UnknownOutcome), err)
	}
	c.endTransaction(list, err)
	return err
}

// beginTransaction marks all deliveries as being settled, or none. It returns their partition and acks.
func (c *consumer) beginTransaction(list []*Delivery) (*queuePart, txn.Input, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	part := list[0].lease.part
	in := txn.Input{Name: c.cfg.Spec.Name, Consumer: c.id}
	for _, d := range list {
		if d.from != c || d.lease.part != part {
			return nil, in, &protocol.Error{Code: protocol.BadRequest, Detail: "the deliveries of a transaction must come from one loop and one partition, unlike " +
				list[0].String() + " and " + d.String()}
		}
		in.Acks = append(in.Acks, protocol.SettleItem{Lease: d.lease.id, Base: d.base, Records: d.n})
	}
	in.Acks = txn.JoinAcks(in.Acks)
	for i, d := range list {
		if err := c.checkSettle(d, protocol.SettleAck); err != nil {
			for _, d := range list[:i] { // undo the marks made so far
				d.state = seen
			}
			return nil, in, err
		}
		d.state = settling
	}
	for _, d := range list {
		d.abandoned = false       // the application is trying again after any earlier failure
		d.ownSettle.byApp = false // an earlier, failed settlement must not get the delivery reclaimed
	}
	c.openSettles++ // shutdown waits for the transaction as for a settle
	c.appSettles++
	return part, in, nil
}

// endTransaction applies the outcome. After a failure the deliveries can be settled again, except those that are known
// to have lost their lease: a refusal does not say which of several it was, and a lease that loses one message to a
// cancellation still holds the others.
func (c *consumer) endTransaction(list []*Delivery, err error) {
	c.mu.Lock()
	first := list[0].lease
	c.openSettles--
	c.appSettles--
	for _, d := range list {
		switch {
		case err == nil:
			if d.limit != nil { // a job has got past the limit, so others may wait longer at it
				c.throttle.accepted()
			}
		case d.lost(), len(list) == 1 && errors.Is(err, protocol.LeaseLost):
			// This delivery has lost its lease. Report that, unless it was given up before.
			if !d.freed && !c.closed {
				c.callbacks = append(c.callbacks, callback{d: d, err: d.explain(err), cancel: d.cancel})
			}
		default:
			c.reopen(d)
			continue
		}
		d.state = settled
		c.free(d)
	}
	credits := c.credits(nil)
	if !c.pool.on { // refill this partition's fixed share once half of it is free
		credits = c.creditOf(credits, first.part, max(1, first.part.window/2))
	}
	conn, wake := c.sendConn, len(c.callbacks) > 0 || c.shuttingDown || c.goAway
	c.mu.Unlock()
	c.post(conn, credits)
	if wake {
		concurrent.Wake(c.wake)
	}
}
