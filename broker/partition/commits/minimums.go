package commits

import (
	"fmt"
	"maps"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/offset"
)

// A transaction commits a group's offset together with the messages that it has produced. If the owner could then commit
// a lower offset, the input would be processed again. So the offset of a group's last transaction is kept as its minimum.

// Transact commits a group's offset g as part of a transaction. The callback write appends the transaction's TXN
// record. The consumer has processed the messages from the offset from on. If the group has already committed beyond
// from, the transaction would repeat that work, and is refused. The offset also becomes the group's minimum, so that a
// delayed commit cannot undo it.
//
// Errors: protocol.Fenced; protocol.OutOfSequence if some of the input is already committed; those of write.
func (c *Groups) Transact(g protocol.GroupOffset, from uint64, write func() (uint64, error)) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	e, err := c.enter(g.Group, g.Epoch)
	if err != nil {
		return c.refused(g.Group, err)
	}
	gathered, waits := c.next.indexOf[e]
	newest := e.State().Committed
	if waits {
		newest = c.next.positions[gathered].offset
	}
	if newest != offset.None && newest > from {
		return &protocol.Error{Code: protocol.OutOfSequence, Detail: fmt.Sprintf("group %q has committed %d, so the input from %d was already processed", g.Group, newest, from)}
	}
	index, err := write()
	if err != nil {
		return err
	}
	c.index = index
	c.move(e, g.Offset, g.Epoch)
	c.metadata.moved(g.Group, g.Offset)
	c.pending.supersede(g.Group)
	if waits { // an earlier commit is still waiting for its append, and must not undo this one
		c.next.positions[gathered].offset = g.Offset
	}
	c.setMinimum(g)
	c.commits.Add(1)
	return nil
}

// setMinimum remembers the offset of a group's last transaction, below which the same owner may not commit. When the
// map has grown large, it first drops the entries of groups that no longer exist. mu is held, or the table is being
// restored.
func (c *Commits) setMinimum(g protocol.GroupOffset) {
	if c.minimums == nil {
		c.minimums = make(map[string]protocol.GroupOffset)
	}
	if len(c.minimums) >= 2*MaxGroups {
		maps.DeleteFunc(c.minimums, func(group string, _ protocol.GroupOffset) bool { return c.table.Find(group) == nil })
	}
	c.minimums[g.Group] = g
}

// dropMinimum forgets a group's minimum if a seek has moved the group to an offset below it, or if the offset is
// offset.None because the group was deleted. mu is held, or the table is being restored.
func (c *Commits) dropMinimum(group string, to uint64) {
	if to == offset.None || to < c.minimums[group].Offset {
		delete(c.minimums, group)
	}
}

// restoreOffsets restores the offsets of a checkpoint. An entry that is followed by another of the same group is that
// group's minimum.
func (c *Commits) restoreOffsets(body []byte) error {
	var previous protocol.GroupOffset
	return protocol.DecodeGroupOffsets(body, func(g protocol.GroupOffset) {
		if c.restoring && g.Group == previous.Group {
			c.setMinimum(previous)
		}
		c.RestoreOffset(g)
		previous = g
	})
}

// checkMinimum refuses a commit that would undo a transaction of the same owner. It can be an earlier commit that was
// delayed on another connection, and the input would then be processed twice. mu is held.
func (c *Commits) checkMinimum(g *protocol.GroupOffset) error {
	if minimum, ok := c.minimums[g.Group]; ok && minimum.Epoch == g.Epoch && g.Offset < minimum.Offset {
		return &protocol.Error{Code: protocol.OutOfSequence, Detail: fmt.Sprintf("group %q: a transaction has committed %d, which is after %d", g.Group, minimum.Offset, g.Offset),
			Hint: "seek the group to process messages again"}
	}
	return nil
}
