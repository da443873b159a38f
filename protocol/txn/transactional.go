package txn

import (
	"fmt"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/millrace-mq/millrace/protocol"
)

// Topic is the hidden topic whose partitions are the coordinators. Clients cannot use names with its prefix.
const Topic = "_millrace.transactions"

// Feature in the reply to HELLO means that the broker knows the requests of this package.
const Feature uint64 = 1 << 48

const (
	// MinTimeout and MaxTimeout bound how long a transaction may stay open, whatever a broker's settings are.
	MinTimeout = time.Millisecond
	MaxTimeout = 7 * 24 * time.Hour
	// DefaultMaxTimeout is the default of transactions.max_timeout. Flink asks for that much by default.
	DefaultMaxTimeout = time.Hour
	// MaxEpoch is the highest epoch that a producer gets. Kafka's epochs have 15 bits, and fencing this one needs another.
	MaxEpoch = 1<<15 - 2
	// MaxItems bounds the partitions of one request or reply, so that it fits a control frame with the longest names.
	MaxItems = 250
	// ListPage bounds the transactional IDs of one reply, for the same reason.
	ListPage = 100

	// MaxListed is the most that a reply may have.
	MaxListed = 150
)

// The figures of STATS with a node's settings.
const (
	StatMaxTimeout  = "transaction_max_timeout_ms"
	StatIDRetention = "transactional_id_retention_ms"
)

// These values of protocol.Error.Setting tell refusals with the same code apart.
const (
	InvalidTimeout     = "transaction_timeout"      // BAD_REQUEST
	OutsideTransaction = "transaction_open"         // BAD_REQUEST: a plain run of a producer whose transaction is open
	WrongProducer      = "transactional_producer"   // FENCED: the transactional ID has another producer ID
	DeniedID           = "transactional ID"         // DENIED: a run lacks the right on the ID of its transaction
	MaybeEvicted       = "producers of a partition" // OUT_OF_SEQUENCE: the producer is unknown, and others may have displaced it
)

// CoordinatorOf returns the partition of Topic that holds a transactional ID. The choice is stored, so it cannot change.
func CoordinatorOf(id string, partitions int) uint32 {
	return uint32(xxhash.Sum64String(id) % uint64(partitions))
}

// ValidID checks a transactional ID, which has the syntax of a group's name.
func ValidID(id string) error {
	if protocol.ValidGroup(id) == nil {
		return nil
	}
	return &protocol.Error{Code: protocol.BadName,
		Detail: fmt.Sprintf("transactional ID %.300q must have 1 to %d bytes and no control characters", id, protocol.MaxGroup)}
}

// Producer is the current holder of a transactional ID, with which the next transaction is sent.
//
//wire:message name=TxnProducer,nested,label=transactional producer
type Producer struct {
	ID    uint64 `wire:"name=producerID"` // below 2^63, and replaced when the epochs are used up; 0 = none
	Epoch uint16 // 0 to 32,766; sequences start at 0 in each
}

// Partition names a partition of a transaction.
type Partition struct {
	Topic  string
	Number uint32 `wire:"name=partition"`
}

func (p Partition) String() string { return fmt.Sprintf("%s/%d", p.Topic, p.Number) }
