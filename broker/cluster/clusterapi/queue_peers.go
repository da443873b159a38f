package clusterapi

import (
	"time"

	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/protocol"
)

// QueuePeers is how a queue in one partition consults its other partitions, on any node. Its methods may wait for the
// network, and are called with no lock held.
type QueuePeers interface {
	// Tokens draws on the queue's rate, whose bucket is in partition 0. UNKNOWN_OUTCOME means that its leader did not
	// answer in time, and any other error that the bucket is not available.
	Tokens(TokenRequest) (TokenGrant, error)
	// Suspects counts what a worker holds, or is about to lease, in the other partitions.
	Suspects(SuspectQuery) queue.Suspects
	// Slots counts how much of the queue's max_in_flight the other partitions have taken.
	Slots(SlotQuery) SlotCount
	// SlotFreed tells the partition in the QueuePlace that a slot is free. If the call is lost, that partition asks again
	// later.
	SlotFreed(QueuePlace)
}

// QueuePlace is the queue and the partition that ask.
type QueuePlace struct {
	Topic                 string
	TopicID               uint64
	Generation, Partition uint32
}

// TokenRequest takes tokens, or gives back unused ones. One token is one delivery.
type TokenRequest struct {
	QueuePlace
	Want, Unused int
	KeepTurn     bool   // with Unused: the partition is about to ask again
	Demand       Demand `json:",omitzero"` // only in a queue with fair or strict_lanes
}

// Demand is the lane of a partition for which tokens are meant.
type Demand struct {
	Lane  protocol.Lane
	Keys  int // that take turns in it; at least 1
	Ready int // messages that could be leased
}

// TokenGrant answers a TokenRequest.
type TokenGrant struct {
	Tokens int
	Wait   time.Duration // without tokens: when to ask again
}

// SuspectQuery names a worker.
type SuspectQuery struct {
	QueuePlace
	Holder   []byte // need not be UTF-8
	Consumer uint64 // 0 = all of that name
}
