package group

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"sync/atomic"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Input is the records of one partition that the open transaction of a transactional producer has consumed, from any
// number of batches. Until the transaction ends, nothing is committed automatically in that partition.
type Input struct {
	claim *claim
	from  uint64
	to    atomic.Uint64

	// guarded by the member's mu
	lastBreak breakPoint
	givenBack bool // the record of lastBreak is not part of the input, and must come again
}

// breakPoint is a record at which the loop has stopped iterating.
type breakPoint struct {
	offset, end uint64
	sent        uint64 // the transaction's number of messages before the loop got the record
}

// NewInput returns an empty Input that begins with b. It returns nil if b must be left alone, because an aborted
// transaction has consumed earlier records, which come again first. The loop calls it.
//
// Errors: BadRequest.
func NewInput(b *Batch) (*Input, error) {
	if b.over {
		return nil, errBatchOver
	}
	c := b.claim
	c.m.mu.Lock()
	defer c.m.mu.Unlock()
	b.explicitOnly = true // receiving a record no longer commits it; the transaction does
	switch {
	case c.inTransaction:
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "another open transaction has consumed records of " + c.name()}
	case c.rewinds && c.rewindTo < b.first:
		return nil, nil
	case c.rewinds: // the batch itself has all that must come again
		c.rewinds, c.explicit = false, c.rewindTo
	}
	c.inTransaction = true
	in := &Input{claim: c, from: max(b.first, c.explicit)}
	in.to.Store(in.from)
	return in, nil
}

var errBatchOver = &protocol.Error{Code: protocol.BadRequest, Detail: "the loop has gone on to the next batch"}

// Group is the name of the batch's group.
func (b *Batch) Group() string { return b.claim.m.cfg.Group }

// Check refuses a further batch of the partition unless the member has owned it all the time.
//
// Errors: BadRequest, ErrFenced.
func (in *Input) Check(b *Batch) error {
	b.explicitOnly = true
	switch {
	case b.over:
		return errBatchOver
	case b.claim != in.claim:
		return in.failure(ErrFenced)
	}
	return nil
}

// Records yields those of b that the input does not have yet, and adds each. It stops when open returns false. sent
// counts the transaction's messages. The loop calls it.
func (in *Input) Records(b *Batch, open func() bool, sent *atomic.Uint64) iter.Seq[*wire.Record] {
	return func(yield func(*wire.Record) bool) {
		defer in.markProcessed()
		for rec := range b.Records() {
			end := rec.Offset + uint64(rec.Span)
			if end <= in.to.Load() {
				continue
			}
			if !open() {
				return
			}
			in.to.Store(end)
			current := breakPoint{offset: rec.Offset, end: end, sent: sent.Load()}
			if !yield(rec) {
				in.noteBreak(current)
				return
			}
		}
		if !b.over && open() { // the batch may end with offsets that have no record
			in.to.Store(max(in.to.Load(), b.End()))
		}
	}
}

func (in *Input) noteBreak(at breakPoint) {
	in.claim.m.mu.Lock()
	defer in.claim.m.mu.Unlock()
	in.lastBreak = at
}

// GiveBackUnhandled takes the input's last record out of it, if the loop broke there and the transaction has sent
// nothing since the loop got it. sent is the transaction's final number of messages. Any later message may be the
// record's output, which must not be published twice.
//
// stall is not nil if that leaves the input empty, as it did for an earlier transaction at the same record. The loop
// may be handling the record without output, and would then get it for ever.
func (in *Input) GiveBackUnhandled(sent uint64) (stall error) {
	c := in.claim
	c.m.mu.Lock()
	defer c.m.mu.Unlock()
	at := in.lastBreak
	endsAtBreak := at.end > in.from && at.end == in.to.Load()
	if !endsAtBreak || at.sent != sent {
		return nil
	}
	in.to.Store(max(at.offset, in.from))
	in.givenBack = true
	if at.offset > in.from {
		return nil
	}
	if c.stalledEnd != at.end {
		c.stalledEnd = at.end
		return nil
	}
	return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("%s does not advance: the loop over Consume broke at offset %d "+
		"again and sent nothing for it, so that record counts as not handled; break before a record instead of after it", c.name(), at.offset)}
}

// WarnOfStall logs a result of GiveBackUnhandled that does not fail the transaction.
func (in *Input) WarnOfStall(stall error) {
	m := in.claim.m
	m.peer.Log.Warn("a transaction left a partition behind", "group", m.cfg.Group, "err", stall)
}

// markProcessed marks the records that the transaction has consumed as done for the loop. They are not committed yet,
// and would otherwise come again as the partition's next batch.
func (in *Input) markProcessed() {
	c := in.claim
	c.m.mu.Lock()
	defer c.m.mu.Unlock()
	c.explicit = max(c.explicit, in.to.Load())
}

// Offset returns what the transaction must commit; ok is false if it has consumed nothing. It first waits for the
// partition's earlier commits, which would otherwise replace the transaction's.
//
// Errors: *CommitError.
func (in *Input) Offset(ctx context.Context) (o txn.Offset, ok bool, err error) {
	c := in.claim
	o = txn.Offset{Partition: txn.Partition{Topic: c.topic, Number: c.partition}, Offset: in.to.Load(), OwnerEpoch: c.epoch}
	if o.Offset == in.from {
		return o, false, nil
	}
	c.m.mu.Lock()
	c.transacting = true // keeps the claim from being released before the transaction has an outcome
	lost, commitsPending, want := c.phase >= settling, c.queued || c.commitsInFlight > 0, c.want
	if !lost {
		// For mayHaveStaleStart, if the partition is assigned again under this epoch.
		c.m.offsetEpochs[topicPartition{c.topic, c.partition}] = c.epoch
	}
	c.m.mu.Unlock()
	if lost {
		return o, false, in.failure(ErrFenced)
	}
	// Commit the latest offset again and wait for it, so that no older commit can follow the transaction.
	if commitsPending {
		if failed, is := errors.AsType[*CommitError](c.commit(ctx, want)); is {
			return o, false, in.failure(failed.Err)
		}
	}
	return o, true, nil
}

func (in *Input) failure(cause error) *CommitError {
	c := in.claim
	return &CommitError{Topic: c.topic, Partition: c.partition, Epoch: c.epoch, Offset: in.to.Load(), Err: cause}
}

// Committed tells the member that the transaction has committed. The partition returns to automatic commits, and its
// committed offset is now the end of the input.
func (in *Input) Committed() {
	c, to := in.claim, in.to.Load()
	c.m.mu.Lock()
	defer c.m.mu.Unlock()
	c.inTransaction = false
	c.endTransaction()
	if to > in.from {
		c.wants, c.want = true, to
		c.explicit = max(c.explicit, to)
		c.highest = max(c.highest, to)
	}
	if in.givenBack {
		c.rewinds, c.rewindTo = true, to
		concurrent.Wake(c.m.available)
	}
}

// Aborted makes the member deliver the input again.
func (in *Input) Aborted() {
	c := in.claim
	c.m.mu.Lock()
	c.inTransaction = false
	c.endTransaction()
	c.rewinds, c.rewindTo = true, in.from
	c.m.mu.Unlock()
	concurrent.Wake(c.m.available)
}

// Unknown is called when the outcome of the transaction's commit is unknown. The member cannot tell where to continue,
// so it ends with that error. A new member learns the committed offset when it joins.
func (in *Input) Unknown(cause error) {
	failed := in.failure(cause)
	failed.Sent = true
	in.claim.m.fail(failed)
}

// rewind drops what was read of a claim, and reads on at offset. The caller holds mu, and the loop has no batch of it.
func (m *Member) rewind(c *claim, offset uint64) {
	if c.rest != nil {
		c.unread -= c.rest.size
		c.rest.drop()
	}
	if c.sub != 0 {
		m.stale = append(m.stale, c.sub)
	}
	m.clearSubscription(c)
	c.rewinds, c.draining = false, false
	c.rest, c.fault = nil, nil
	c.next = offset
	m.toSubscribe = append(m.toSubscribe, c)
	concurrent.Wake(m.wake)
}
