package txn

import (
	"math"

	"github.com/millrace-mq/millrace/protocol"
)

// ListProducers requests a page of the producers that a partition of the topic in the key knows, sorted by their IDs.
//
//wire:message name=ProducerList,label=PRODUCER_LIST
type ListProducers struct {
	Partition uint32
	From      uint64 // 0, or next of the previous reply
	OpenOnly  bool   // only those with an open transaction in the partition

	CountFrom uint64 // the first offset of a range in which the reply counts the aborted ones
	CountTo   uint64 // the offset after that range
}

// NoMessage is ProducerState.First unless an open transaction has a message in the partition.
const NoMessage = math.MaxUint64

// ProducerState is what a partition knows of an epoch of a producer.
type ProducerState struct {
	Producer     Producer `wire:"inline"`
	NextSequence uint32
	LastUse      int64 `wire:"means=time"` // 0 = unknown, ns since 1970

	Began int64  `wire:"means=time"` // of its open transaction in the partition, ns since 1970; 0 = none is open
	First uint64 // the offset of that transaction's first message; 2^64-1 = none
	ID    string // its transactional ID, if the user may describe it
}

// MinProducerState is the size of a ProducerState without its transactional ID.
const MinProducerState = minSizeProducerState

const maxProducers = protocol.MaxControlBody / MinProducerState

// Producers is a page of idempotent and transactional producers.
//
//wire:message name=ProducerListing,label=PRODUCER_LIST reply
type Producers struct {
	Next    uint64          // from of the next page; 0 = there is none
	Aborted uint64          // the number of aborted offsets in the requested range
	Items   []ProducerState `wire:"max=maxProducers"`
}
