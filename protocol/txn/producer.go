package txn

import (
	"fmt"
	"math"
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// Init takes over the transactional ID in the key: aborts its open transaction, and fences its earlier producers.
//
//wire:message name=TxnInit,label=TXN_INIT
type Init struct {
	Timeout  time.Duration // of each transaction; 1 ms to 1 hour
	Instance uint64        // a random number by which a repeat is recognized; 0 = none
	Producer Producer      `wire:"inline"` // what the caller held until now; 0 for a new process, which is never refused as fenced
}

// CheckTimeout refuses a transaction timeout outside its limits.
func CheckTimeout(timeout time.Duration) error {
	if timeout >= MinTimeout && timeout <= MaxTimeout {
		return nil
	}
	return &protocol.Error{Code: protocol.BadRequest, Setting: InvalidTimeout,
		Detail: fmt.Sprintf("the transaction timeout %s is not between %s and %s", timeout, MinTimeout, MaxTimeout)}
}

// Add opens a transaction unless one is open, and lets it write to more partitions.
//
//wire:message name=TxnAdd,label=TXN_ADD
type Add struct {
	Producer   Producer    `wire:"inline"` // from TXN_INIT or the last TXN_END
	Verify     bool        // refuse unless a transaction is open and has these partitions already, and only repeat their BEGIN
	Partitions []Partition `wire:"max=MaxItems"` // at most 250
}

// Added confirms that the partitions accept the transaction's runs.
//
//wire:message name=TxnAdded,label=TXN_ADD reply
type Added struct {
	Serial uint64 // of the open transaction
}

// Offsets adds partitions as TxnAdd does, and stores a group's offsets in them, which take effect if the transaction
// commits.
//
//wire:message name=TxnOffsets,label=TXN_OFFSETS
type Offsets struct {
	Producer Producer `wire:"inline"` // from TXN_INIT or the last TXN_END
	Group    string
	Items    []Offset `wire:"max=MaxItems"` // at most 250
}

// Offset is the next offset that a group is to read in a partition.
type Offset struct {
	Partition  Partition
	Offset     uint64 // the next one to read
	OwnerEpoch uint32 // of the member that owns the partition; 0 if it has never had one; 2^32-1 = any owner; 2^32-2 = unless a member owns it
	Metadata   string // the text that a Kafka client attaches
}

// The values of Offset.OwnerEpoch for a caller that has none. They are also valid while a classic Kafka group, whose
// members have no epochs, reads the partition.
const (
	// AnyOwner stores the offset for any owner of the partition, so that only the transactional ID fences the caller.
	AnyOwner = math.MaxUint32
	// NoOwner stores it unless a member owns the partition.
	NoOwner = math.MaxUint32 - 1
)

// Check refuses names that could not be stored, and a partition that appears twice.
func (m *Offsets) Check() error {
	seen := make(map[Partition]bool, len(m.Items))
	for _, it := range m.Items {
		if seen[it.Partition] {
			return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("TXN_OFFSETS names %.300q twice", it.Partition)}
		}
		seen[it.Partition] = true
	}
	return protocol.ValidGroup(m.Group)
}

// EndRequest commits or aborts the open transaction.
//
//wire:message name=TxnEnd,label=TXN_END
type EndRequest struct {
	Producer   Producer `wire:"inline"` // from TXN_INIT or the last TXN_END
	Commit     bool
	RaiseEpoch bool   // give the next transaction an epoch of its own, so that no late request can enter it (KIP-890)
	Serial     uint64 // end only this transaction, which makes repeats safe without raiseEpoch; 0 = the open one
}
