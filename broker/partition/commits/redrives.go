package commits

import (
	"fmt"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/offset"
)

// This file refuses the copy of a dead letter that its group would not get, so that the letter stays. A copy names its
// group only by a hash, in its ticket.

// CheckRecipients refuses copies for a group that the partition does not know, or whose next reader may skip them.
// A Kafka fetch names no group, and so makes no Claim. The group's last reader must therefore be known to have made one.
// Locks of the partition up to that of the producers may be held.
func (c *Groups) CheckRecipients(tickets []uint64) error {
	for _, ticket := range tickets {
		e := c.recipient(ticket)
		if e == nil {
			return &protocol.Error{Code: protocol.UnknownSubscription,
				Detail: "the group that gave up this record no longer reads its partition",
				Hint:   "start a member of that group, or " + c.intoAdvice()}
		}
		if !c.lastReaderClaimed(e) {
			return &protocol.Error{Code: protocol.BadRequest,
				Detail: "the partition's last reader in the group may be a Kafka member, which would skip the copy",
				Hint:   "try again while the group has a member that is no Kafka client, or " + c.intoAdvice()}
		}
	}
	return nil
}

// CheckClassicRecipients refuses copies for a running classic group, whose Kafka members are not recorded as owners. No
// lock of the partition may be held.
func (c *Groups) CheckClassicRecipients(tickets []uint64) error {
	for _, ticket := range tickets {
		if e := c.recipient(ticket); e != nil && c.CheckNotClassic(e.Group()) != nil {
			return &protocol.Error{Code: protocol.BadRequest,
				Detail: "the group has Kafka members, which would skip the copy",
				Hint:   "try again while the group has no Kafka members, or " + c.intoAdvice()}
		}
	}
	return nil
}

func (c *Groups) intoAdvice() string {
	return fmt.Sprintf("give the record to all readers (--into %s)", c.partLog.Topic.Name())
}

// recipient returns the group that a ticket names, or nil if it has neither committed in nor owned the partition.
func (c *Groups) recipient(ticket uint64) *offset.Entry {
	prelude := protocol.Prelude{Flags: protocol.FlagTicket, Ticket: ticket}
	for _, e := range c.Entries() {
		if prelude.RedrivenToGroup(e.Group()) && c.Knows(e.Group()) {
			return e
		}
	}
	return nil
}

// lastReaderClaimed reports whether the present or last reader of a group has made a Claim since this node leads the
// partition.
func (c *Commits) lastReaderClaimed(e *offset.Entry) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.claimants[e]
}

// noteClaimant records that the present owner of a group has made a Claim. e may be nil. The caller holds mu.
func (c *Commits) noteClaimant(e *offset.Entry) {
	if e == nil {
		return
	}
	if c.claimants == nil {
		c.claimants = make(map[*offset.Entry]bool)
	}
	c.claimants[e] = true
}

// noteKafkaCommit records that a Kafka client reads for a group. One with a custom assignor is never an owner.
func (c *Commits) noteKafkaCommit(group string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.claimants, c.table.Find(group))
}
