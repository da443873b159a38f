package clusterapi

import (
	"cmp"

	"github.com/millrace-mq/millrace/protocol"
)

// SlotTurn is a partition's place in the line for the slots of a queue's max_in_flight. One slot is one leased message.
type SlotTurn struct {
	Lane      protocol.Lane // with strict_lanes, the highest that has ready messages
	Ticket    uint64        // above those of the partitions that were waiting already; 0 = it is not in the line
	Partition uint32
}

// Before reports whether t is in the line, and is served before o. Any place in the line comes before none.
func (t SlotTurn) Before(o SlotTurn) bool {
	if t.Ticket == 0 || o.Ticket == 0 {
		return t.Ticket != 0
	}
	return cmp.Or(cmp.Compare(t.Lane, o.Lane), cmp.Compare(t.Ticket, o.Ticket), cmp.Compare(t.Partition, o.Partition)) < 0
}

// SlotQuery asks the other partitions of a queue how many slots they have.
type SlotQuery struct {
	QueuePlace
	// Turn is that of the partition that asks. If it is in the line, those that are not before it give up their unused
	// slots.
	Turn       SlotTurn
	Partitions []uint32 // between nodes: those that the receiver is to count
}

// SlotCount answers a SlotQuery.
type SlotCount struct {
	Taken   int // slots that are in use or claimed
	Owed    int // partitions that are before the asking one, and have no unused slot
	Waiting int // partitions in the line
	Called  int // of those, the ones whose consumers were told to ask again, and have no unused slot yet
	Missing int // partitions that did not answer

	LastTicket uint64
	Next       SlotTurn // the first of the waiting partitions whose consumers are held back
}

// Add includes the count of other partitions.
func (c *SlotCount) Add(o SlotCount) {
	c.Taken += o.Taken
	c.Owed += o.Owed
	c.Waiting += o.Waiting
	c.Called += o.Called
	c.Missing += o.Missing
	c.LastTicket = max(c.LastTicket, o.LastTicket)
	if o.Next.Before(c.Next) {
		c.Next = o.Next
	}
}
