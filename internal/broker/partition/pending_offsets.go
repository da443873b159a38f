package partition

import (
	"fmt"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/broker/wait"
	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/offset"
)

// A TXN_PENDING record holds a group's offset for a producer's transaction. The group's owner is checked when it is
// written. If the transaction commits, the offset takes effect regardless of the current owner, unless a later commit
// or seek is in the log. Ordinary OFFSET_METADATA and OFFSET records then precede the TXN_END record.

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

// set replaces the pending offsets of a group.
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

// supersede drops a group's pending offsets after a commit or a seek.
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

// end drops the offsets of a transaction. A commit also supersedes the earlier ones of their groups.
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

// StartPending is StartCommit for an offset that takes effect when its producer's transaction commits.
//
// Errors, passed to Committed: protocol.NoTransaction; protocol.Fenced for the producer or the owner; protocol.Throttled
// while a commit of the group is about to be written; those of StartCommit.
func StartPending(p *Partition, r txn.Pending, to Committer, item int) {
	if err := p.checkNotClassic(r.Group); err != nil {
		to.Committed(item, err)
		return
	}
	StartClassicPending(p, r, to, item)
}

// StartClassicPending is StartPending for a member that the coordinator of its group has checked.
func StartClassicPending(p *Partition, r txn.Pending, to Committer, item int) {
	index, err := p.appendPending(r)
	if err != nil {
		to.Committed(item, err)
		return
	}
	w := new(wait.Waiter)
	w.Wake = func() {
		for {
			durable, err := p.DurableIndex()
			if durable >= index {
				to.Committed(item, nil)
				return
			}
			parked := false
			if err == nil {
				parked, err = p.AwaitDurable(w, index)
			}
			if err != nil {
				to.Committed(item, err)
			}
			if parked || err != nil {
				return
			}
		}
	}
	w.Wake()
}

func (p *Partition) appendPending(r txn.Pending) (index uint64, err error) {
	if err := p.checkCommit(r.GroupOffset); err != nil {
		return 0, err
	}
	d := &p.producers
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.checkOpen(r.Producer); err != nil {
		return 0, p.served.At(err)
	}
	return p.commits.appendPending(r)
}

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

// noteCommitter remembers the producer of a pending offset. mu is held.
func (c *Commits) noteCommitter(r txn.Pending) {
	if c.rt == nil {
		return
	}
	if c.committers == nil {
		c.committers = make(map[*offset.Entry]committer)
	}
	c.committers[c.table.Find(r.Group)] = committer{producer: r.Producer.ID, at: c.rt.Clock.Steady()}
}

// lastCommitter returns the sender of a group's latest pending offset, or the zero value.
func (c *Commits) lastCommitter(group string) committer {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.committers[c.table.Find(group)]
}

// admitPending checks the group's owner and the limits. mu is held.
func (c *Commits) admitPending(r txn.Pending) error {
	e, err := c.enter(r.Group, r.Epoch)
	if err != nil {
		return err
	}
	if _, gathered := c.next.place[e]; gathered { // it came first, but would supersede this offset in the log
		return &protocol.Error{Code: protocol.Throttled, Detail: fmt.Sprintf("a commit of group %q is being written", r.Group)}
	}
	if n := c.pending.bytes + pendingBytes(r); n > maxMetadataBytes {
		return &protocol.Error{Code: protocol.TooLarge, Detail: "bytes of the offsets that open transactions hold in the partition", Actual: uint64(n),
			Limit: maxMetadataBytes, Setting: "transaction_offsets"}
	}
	return c.admitMetadata(r.Group, r.Metadata)
}

// endTransaction applies or drops the pending offsets of a transaction. write appends the given records, if any, and then
// the TXN_END record.
func (c *Commits) endTransaction(end *txn.End, write func(offsets []byte) (index uint64, err error)) error {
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

// appendKeyed adds to out the records of a commit that leaves the pending offsets in place. mu is held.
func (c *Commits) appendKeyed(r metadataRecord, key string) {
	if r.text != "" || c.metadata.byGroup[r.Group].text != "" {
		c.body = r.appendTo(c.body[:0])
		c.out = protocol.AppendControl(c.out, protocol.ControlOffsetMetadata, []byte(key), c.body)
	}
	c.body = protocol.AppendGroupOffsets(c.body[:0], []protocol.GroupOffset{r.GroupOffset})
	c.out = protocol.AppendControl(c.out, protocol.ControlOffset, []byte(key), c.body)
}

// applyPending moves a group to an offset whose transaction has committed. A later owner may have been told the old
// position, so the new one becomes its floor. mu is held, or the table is being restored.
func (c *Commits) applyPending(g protocol.GroupOffset) {
	e := c.obtain(g.Group)
	if e == nil {
		return
	}
	e.Commit(g.Offset, g.Epoch)
	c.metadata.moved(g.Group, g.Offset)
	c.dropFloor(g.Group, g.Offset)
	if i, gathered := c.next.place[e]; gathered && c.next.places[i].mode == Monotonic { // it is written later
		c.next.places[i].offset = max(c.next.places[i].offset, g.Offset)
	}
	if owner := ownerEpoch(e); owner > g.Epoch {
		c.setFloor(protocol.GroupOffset{Group: g.Group, Offset: g.Offset, Epoch: owner})
	}
}

// replayOffset replays one position of an OFFSET or OFFSET_METADATA record with that key.
func (c *Commits) replayOffset(g protocol.GroupOffset, key []byte) {
	switch {
	case !c.restoring:
	case string(key) == transactionKey:
		c.applyPending(g)
	case string(key) == monotonicKey:
		c.RestoreOffset(g)
	default:
		c.RestoreOffset(g)
		c.pending.supersede(g.Group)
	}
}

// replayPending replays a TXN_PENDING or TXN_END record.
func (p *Partition) replayPending(f protocol.Frame) error {
	c := &p.commits
	if !c.restoring {
		return nil
	}
	if f.Opcode() == protocol.ControlTxnEnd {
		var end txn.End
		err := end.Decode(f.Body())
		c.pending.end(&end)
		return err
	}
	var r txn.Pending
	if err := r.Decode(f.Body()); err != nil {
		return err
	}
	if p.producers.tracker.state.IsOpen(r.Producer) { // otherwise its TXN_BEGIN record was removed, and nothing would end it
		c.At(f.Index()).restorePending(r)
	}
	return nil
}

// restorePending enters a pending offset, and keeps its group's place among the partition's MaxGroups.
func (c *Commits) restorePending(r txn.Pending) {
	c.obtain(r.Group)
	c.pending.add(r)
}

// savePending appends the pending offsets to a checkpoint.
func (c *Commits) savePending(dst []byte) []byte {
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
func CheckStable(p *Partition, group string) error {
	c := &p.commits
	c.mu.Lock()
	defer c.mu.Unlock()
	if list := c.pending.byGroup[group]; len(list) > 0 {
		return p.served.At(&protocol.Error{Code: protocol.UnstableOffset, Detail: heldBy(list[0])})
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
func OwnerStart(p *Partition, group string, epoch uint32) (uint64, error) {
	c := &p.commits
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range c.pending.byGroup[group] {
		if r.Epoch < epoch {
			return 0, p.served.At(&protocol.Error{Code: protocol.Throttled, Detail: heldBy(r), Hint: "the partition can be read when that transaction ends"})
		}
	}
	floor, e := c.floors[group], c.table.Find(group)
	if e == nil || floor.Epoch != epoch || e.State().Epoch == epoch { // the owner knows what it has committed itself
		return 0, nil
	}
	return floor.Offset, nil
}
