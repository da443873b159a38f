package commits

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Restoring reports whether the partition is opening: BeginRestore was called, and EndRestore was not.
func (c *Groups) Restoring() bool { return c.restoring }

// Restore reads the offsets and owners of a checkpoint.
func (c *Groups) Restore(offsets []byte, owners [][]byte) error {
	if err := c.restoreOffsets(offsets); err != nil {
		return err
	}
	for _, b := range owners {
		if err := c.replayOwner(b); err != nil {
			return err
		}
	}
	return nil
}

// Replay applies an OFFSET, OWNER, OFFSET_METADATA, RESUME, TXN_PENDING or TXN_END record.
func (c *Groups) Replay(f protocol.Frame) error {
	switch f.Opcode() {
	case protocol.ControlOffset:
		c.At(f.Index())
		return protocol.DecodeGroupOffsets(f.Body(), func(g protocol.GroupOffset) { c.replayOffset(g, f.Key()) })
	case protocol.ControlOwner:
		return c.At(f.Index()).replayOwner(f.Body())
	case protocol.ControlOffsetMetadata:
		return c.At(f.Index()).replayMetadata(f)
	case protocol.ControlResume:
		return c.At(f.Index()).replayResume(f.Body())
	}
	return c.replayPending(f)
}

// ReplayMinimum is called during recovery with the input of a TXN record, which is what the transaction consumed. If
// that is a group's offset, it restores the offset as the group's minimum; see minimums.go. The caller then replays the
// input itself.
func (c *Groups) ReplayMinimum(input protocol.Frame) error {
	if input.Opcode() != protocol.ControlOffset || !c.restoring {
		return nil
	}
	return protocol.DecodeGroupOffsets(input.Body(), c.setMinimum)
}

func (c *Commits) replayOwner(body []byte) error {
	var r protocol.OwnerRecord
	if err := r.Decode(body); err != nil {
		return err
	}
	c.RestoreOwner(&r)
	return nil
}

// replayOffset replays one position of an OFFSET or OFFSET_METADATA record. The record's key says whether it also
// supersedes the offsets that open transactions hold for the group; see transactionKey.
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

// replayPending rebuilds during recovery the offsets that open transactions hold: a TXN_PENDING record adds one, and a
// TXN_END record drops those of its transaction. A committed offset needs nothing more here, because it has OFFSET
// records of its own.
func (c *Groups) replayPending(f protocol.Frame) error {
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
	if c.producers.IsOpen(r.Producer) { // otherwise its TXN_BEGIN record was removed, and nothing would end it
		c.At(f.Index())
		c.RestorePending(r)
	}
	return nil
}

// DropPending forgets the pending offsets of a producer during the replay.
func (c *Groups) DropPending(p txn.Producer) { c.pending.end(&txn.End{Producer: p}) }

// RestorePending enters, during recovery, an offset that an open transaction holds. It also creates the group, so that
// the limit MaxGroups cannot refuse the offset when the transaction commits.
func (c *Groups) RestorePending(r txn.Pending) {
	c.obtain(r.Group)
	c.pending.add(r)
}
