package commits

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/broker/wait"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage/offset"
)

// A TXN_PENDING record holds a group's offset for a producer's transaction. The group's owner is checked when it is
// written. If the transaction commits, the offset takes effect regardless of the current owner, unless a later commit
// or seek is in the log. The usual OFFSET_METADATA and OFFSET records then precede the TXN_END record.

// The keys of OFFSET and OFFSET_METADATA records that leave the group's pending offsets in place.
const (
	transactionKey = "transaction" // a pending offset takes effect
	monotonicKey   = "monotonic"   // the group's first position, or a commit that is not meant to move it back
)

// pendingMemory is what a pending offset counts against the memory budget besides its texts, in bytes.
const pendingMemory = 128

// pendingOffsets has the pending offsets of each group, in the order of the log. It is guarded by Commits.mu.
type pendingOffsets struct {
	byGroup map[string][]txn.Pending
	bytes   int
}

func pendingBytes(r txn.Pending) int { return pendingMemory + len(r.Group) + len(r.Metadata) }

// set replaces the offsets that open transactions hold for a group, and keeps the count of their bytes in step. An
// empty list removes the group.
func (t *pendingOffsets) set(group string, list []txn.Pending) {
	for _, r := range t.byGroup[group] {
		t.bytes -= pendingBytes(r)
	}
	for _, r := range list {
		t.bytes += pendingBytes(r)
	}
	if len(list) == 0 {
		delete(t.byGroup, group)
		return
	}
	if t.byGroup == nil {
		t.byGroup = make(map[string][]txn.Pending)
	}
	t.byGroup[group] = list
}

// add enters an offset, in place of an earlier one of its producer and group.
func (t *pendingOffsets) add(r txn.Pending) {
	others := slices.DeleteFunc(slices.Clone(t.byGroup[r.Group]), func(old txn.Pending) bool { return old.Producer == r.Producer })
	t.set(r.Group, append(others, r))
}

// supersede drops the offsets that open transactions hold for a group, after a commit or a seek. That later change
// wins, so the transactions must not move the group when they commit.
func (t *pendingOffsets) supersede(group string) {
	if len(t.byGroup) > 0 {
		t.set(group, nil)
	}
}

// above reports whether the group has a pending offset above the given one.
func (t *pendingOffsets) above(g protocol.GroupOffset) bool {
	return slices.ContainsFunc(t.byGroup[g.Group], func(r txn.Pending) bool { return r.Offset > g.Offset })
}

// of returns the pending offsets of a producer, ordered by group.
func (t *pendingOffsets) of(p txn.Producer) (found []txn.Pending) {
	for _, group := range slices.Sorted(maps.Keys(t.byGroup)) {
		for _, r := range t.byGroup[group] {
			if r.Producer == p {
				found = append(found, r)
			}
		}
	}
	return found
}

// end drops the offsets that a transaction held, now that it has ended. If it has committed, the offsets that other
// transactions sent earlier for the same groups are dropped too, because the later offset wins.
func (t *pendingOffsets) end(end *txn.End) {
	for _, r := range t.of(end.Producer) {
		list := t.byGroup[r.Group]
		i := slices.Index(list, r)
		if end.Commit {
			t.set(r.Group, list[i+1:])
		} else {
			t.set(r.Group, slices.Concat(list[:i], list[i+1:]))
		}
	}
}

// HoldOffset stores an offset that takes effect when its producer's transaction commits, and waits for the result. The
// owner epoch may be txn.AnyOwner or txn.NoOwner.
//
// Errors: protocol.NoTransaction; protocol.Fenced for the producer or the owner; protocol.Throttled while a commit of the
// group is about to be written; those of Commit.
func (c *Groups) HoldOffset(ctx context.Context, r txn.Pending) error {
	result := make(chan error, 1)
	if index, err := c.startPending(r); err != nil {
		result <- err
	} else {
		c.notifyDurable(index, result)
	}
	select {
	case err := <-result:
		if err != nil && c.partLog.Barrier(ctx) != nil { // a former leader cannot judge owners or producers
			return &protocol.Error{Code: protocol.UnknownOutcome, Detail: "the partition has another leader"}
		}
		return err
	case <-ctx.Done():
		return c.partLog.At(errors.Join(protocol.UnknownOutcome, ctx.Err()))
	}
}

// startPending checks an offset that a producer sends for its open transaction, and appends its TXN_PENDING record. A
// producer that does not know the group's owner epoch sends txn.AnyOwner or txn.NoOwner, which is replaced by
// the present epoch. The transaction is kept from ending during the append, or nothing would ever end the offset.
func (c *Groups) startPending(r txn.Pending) (index uint64, err error) {
	if owner := c.State(r.Group).Owner; r.Epoch == txn.AnyOwner || r.Epoch == txn.NoOwner && owner.Member == 0 {
		r.Epoch = owner.Epoch // the coordinator of its group has checked the member
	} else if err := c.CheckNotClassic(r.Group); err != nil {
		return 0, err
	}
	if err := c.checkCommit(r.GroupOffset); err != nil {
		return 0, err
	}
	err = c.producers.WhileOpen(r.Producer, func() (err error) {
		index, err = c.appendPending(r)
		return err
	})
	return index, err
}

// notifyDurable sends nil to result when the log is durable up to index, or why it never will be.
func (c *Commits) notifyDurable(index uint64, result chan<- error) {
	w := new(wait.Waiter)
	w.Wake = func() {
		for {
			durable, err := c.log.DurableIndex()
			if durable >= index {
				result <- nil
				return
			}
			parked := false
			if err == nil {
				parked, err = c.log.AwaitDurable(w, index)
			}
			if err != nil {
				result <- err
			}
			if parked || err != nil {
				return
			}
		}
	}
	w.Wake()
}

// appendPending appends the TXN_PENDING record of an offset that its producer's open transaction holds.
func (c *Commits) appendPending(r txn.Pending) (index uint64, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.admitPending(r); err != nil {
		return 0, c.refused(r.Group, err)
	}
	c.out = protocol.AppendControl(c.out[:0], protocol.ControlTxnPending, nil, r.AppendTo(nil))
	if index, err = c.append(); err == nil {
		c.pending.add(r)
		c.noteCommitter(r)
		c.measure()
	}
	return index, err
}

// committer is a producer that has sent an offset for a group.
type committer struct {
	producer uint64
	at       int64 // steady time
}

// LastCommitter returns the producer that sent a group's latest pending offset, and the steady time of that; 0 if none has.
func (c *Groups) LastCommitter(group string) (producer uint64, at int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	last := c.committers[c.table.Find(group)]
	return last.producer, last.at
}

// noteCommitter remembers which producer last sent an offset for a group in a transaction. max_backlog must not hold
// that producer back, because its commit is what drains the group's backlog. The caller holds mu.
func (c *Commits) noteCommitter(r txn.Pending) {
	if c.node == nil {
		return
	}
	if c.committers == nil {
		c.committers = make(map[*offset.Entry]committer)
	}
	c.committers[c.table.Find(r.Group)] = committer{producer: r.Producer.ID, at: c.node.Clock.Steady()}
}

// admitPending checks that an offset for an open transaction comes from the group's owner and fits within the limits.
// It also refuses, with an error that clients retry, while an ordinary commit of the group is waiting to be appended.
// The caller holds mu.
func (c *Commits) admitPending(r txn.Pending) error {
	e, err := c.enter(r.Group, r.Epoch)
	if err != nil {
		return err
	}
	if _, gathered := c.next.indexOf[e]; gathered { // an earlier commit would be appended later, and supersede this offset
		return &protocol.Error{Code: protocol.Throttled, Detail: fmt.Sprintf("a commit of group %q is being written", r.Group)}
	}
	if n := c.pending.bytes + pendingBytes(r); n > maxMetadataBytes {
		return &protocol.Error{Code: protocol.TooLarge, Detail: "bytes of the offsets that open transactions hold in the partition", Actual: uint64(n),
			Limit: maxMetadataBytes, Setting: "transaction_offsets"}
	}
	return c.admitMetadata(r.Group, r.Metadata)
}

// EndTransaction ends a producer's transaction for the groups whose offsets it holds: a commit moves the groups to
// those offsets, and an abort drops them. The offsets and the TXN_END record must be in one append, so the caller's
// write is given the encoded offsets, if any, and appends them before that record.
func (c *Groups) EndTransaction(end *txn.End, write func(offsets []byte) (index uint64, err error)) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	held := c.pending.of(end.Producer)
	var applied []txn.Pending
	if end.Commit {
		applied = held
	}
	c.out = c.out[:0]
	for _, r := range applied {
		c.appendKeyed(metadataRecord{r.GroupOffset, r.Metadata}, transactionKey)
	}
	index, err := write(c.out)
	if err != nil || len(held) == 0 || c.dropped {
		return err
	}
	c.index = index
	for _, r := range applied {
		c.applyPending(r.GroupOffset)
		c.metadata.set(metadataRecord{r.GroupOffset, r.Metadata})
		c.commits.Add(1)
	}
	c.pending.end(end)
	c.measure()
	return nil
}

// appendKeyed encodes into c.out a commit that must not cancel the offsets which open transactions hold for the group,
// as an ordinary commit does. The records carry key, by which replay recognizes that. A metadata record comes first if
// the commit sets or clears a text. The caller holds mu.
func (c *Commits) appendKeyed(r metadataRecord, key string) {
	if r.text != "" || c.metadata.byGroup[r.Group].text != "" {
		c.body = r.appendTo(c.body[:0])
		c.out = protocol.AppendControl(c.out, protocol.ControlOffsetMetadata, []byte(key), c.body)
	}
	c.body = protocol.AppendGroupOffsets(c.body[:0], []protocol.GroupOffset{r.GroupOffset})
	c.out = protocol.AppendControl(c.out, protocol.ControlOffset, []byte(key), c.body)
}

// applyPending moves a group to an offset whose transaction has committed. A later owner may have been told the old
// position, so the new one becomes its minimum. mu is held, or the table is being restored.
func (c *Commits) applyPending(g protocol.GroupOffset) {
	e := c.obtain(g.Group)
	if e == nil {
		return
	}
	c.move(e, g.Offset, g.Epoch)
	c.metadata.moved(g.Group, g.Offset)
	c.dropMinimum(g.Group, g.Offset)
	// A commit that is still waiting for its append must not undo this one.
	if i, gathered := c.next.indexOf[e]; gathered && c.next.positions[i].mode == Monotonic {
		c.next.positions[i].offset = max(c.next.positions[i].offset, g.Offset)
	}
	if owner := ownerEpoch(e); owner > g.Epoch {
		c.setMinimum(protocol.GroupOffset{Group: g.Group, Offset: g.Offset, Epoch: owner})
	}
}

// SavePending appends the pending offsets to a checkpoint.
func (c *Groups) SavePending(dst []byte) []byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, group := range slices.Sorted(maps.Keys(c.pending.byGroup)) {
		for _, r := range c.pending.byGroup[group] {
			dst = r.AppendTo(dst)
		}
	}
	return dst
}

// CheckStable returns protocol.UnstableOffset while an open transaction holds an offset of the group. The caller reads the
// group's position afterwards.
func (c *Groups) CheckStable(group string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if list := c.pending.byGroup[group]; len(list) > 0 {
		return c.partLog.At(&protocol.Error{Code: protocol.UnstableOffset, Detail: heldBy(list[0])})
	}
	return nil
}

func heldBy(r txn.Pending) string {
	return fmt.Sprintf("the open transaction of producer %016x holds offset %d of group %q", r.Producer.ID, r.Offset, r.Group)
}

// OwnerStart returns the lowest offset from which the owner with that epoch may read, because transactions have committed
// the messages before it; 0 if there is no such offset.
//
// Errors: protocol.Throttled, which all clients retry, while the transaction of an earlier owner holds an offset.
func (c *Groups) OwnerStart(group string, epoch uint32) (uint64, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range c.pending.byGroup[group] {
		if r.Epoch < epoch {
			return 0, c.partLog.At(&protocol.Error{Code: protocol.Throttled, Detail: heldBy(r), Hint: "the partition can be read when that transaction ends"})
		}
	}
	minimum, e := c.minimums[group], c.table.Find(group)
	if e == nil || minimum.Epoch != epoch || e.State().Epoch == epoch { // the owner knows what it has committed itself
		return 0, nil
	}
	return minimum.Offset, nil
}
