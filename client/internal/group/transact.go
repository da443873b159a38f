package group

import (
	"context"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Transact commits offset in the transaction that send performs. From then on, only explicit commits count for the
// batch. The loop calls it while it holds the batch, which keeps a partition's transactions in order.
//
// Errors: *CommitError.
func (b *Batch) Transact(ctx context.Context, offset uint64, send func(txn.Input) error) error {
	c := b.claim
	m := c.m
	defer func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		c.endTransaction()
	}()
	from, err := b.beginTransaction(ctx, offset)
	if err != nil {
		return &CommitError{Topic: c.topic, Partition: c.partition, Epoch: c.epoch, Offset: offset, Err: err}
	}
	err = send(txn.Input{Name: m.cfg.Group, Epoch: c.epoch, From: from, To: offset})
	unknown := errors.Is(err, protocol.UnknownOutcome)
	failed := &CommitError{Topic: c.topic, Partition: c.partition, Epoch: c.epoch, Offset: offset, Sent: unknown, Err: err}
	switch {
	case err == nil:
		m.mu.Lock()
		// Record the offset as committed, so that its records do not come again.
		c.explicit, c.wants, c.want = offset, true, offset
		c.highest = max(c.highest, offset)
		m.mu.Unlock()
		return nil
	case errors.Is(err, protocol.Fenced): // the partition has a newer owner
		m.mu.Lock()
		m.lose(c, err)
		m.mu.Unlock()
		failed.Err = fencedBy(err)
	case !unknown && errors.Is(err, protocol.TooLarge):
		b.shrink(offset-from, protocol.AsError(err)) // deliver the records again in smaller batches
	case unknown, errors.Is(err, protocol.OutOfSequence):
		// The member no longer knows the group's committed offset. Only a new member can learn it, so this one ends.
		m.fail(failed)
	}
	return failed
}

// beginTransaction waits for the partition's earlier commits, and returns the first offset that is not committed.
func (b *Batch) beginTransaction(ctx context.Context, offset uint64) (from uint64, err error) {
	c := b.claim
	m := c.m
	if b.over {
		return 0, errBatchOver
	}
	b.explicitOnly = true // receiving a record no longer commits it
	m.mu.Lock()
	c.transacting = true // keeps the claim from being released until endTransaction
	from = max(b.first, c.explicit)
	closed, lost, commitsPending, want := c.closed, c.phase >= settling, c.queued || c.commitsInFlight > 0, c.want
	m.mu.Unlock()
	switch end := b.end.Load(); {
	case closed:
		return 0, wire.ErrClosed
	case lost, end == from && !b.mayContinue(): // ended before its first record
		return 0, ErrFenced
	case offset <= from || offset > end:
		return 0, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("offset %d is not in the uncommitted part of the batch, (%d, %d]", offset, from, end)}
	case commitsPending: // commit the latest offset again and wait, so that no older commit follows the transaction
		if failed, ok := errors.AsType[*CommitError](c.commit(ctx, want)); ok {
			return 0, failed.Err
		}
	}
	return from, nil
}
