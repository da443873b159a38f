package txn

import "time"

// State is that of a transactional ID's latest transaction. The numbers are stored.
type State uint8

// The states.
const (
	Empty State = iota // none has begun since the producer was initialized
	Open
	Committed
	Aborted
)

// String names the state.
func (s State) String() string {
	names := [...]string{"empty", "open", "committed", "aborted"}
	if int(s) >= len(names) {
		return "unknown"
	}
	return names[s]
}

// Status is a transactional ID and its latest transaction.
//
//wire:message name=TxnStatus,label=status of a transactional ID
type Status struct {
	ID       string
	User     string   // who initialized the producer; empty without authentication
	Producer Producer `wire:"inline"`
	State    State    // 0 = none since TXN_INIT, 1 = open, 2 = committed, 3 = aborted
	Serial   uint64   // counts the ID's transactions from 1
	Timeout  time.Duration
	Began    int64 `wire:"means=time"` // when the latest transaction was opened, ns since 1970; 0 = never
	Changed  int64 `wire:"means=time"` // ns since 1970
}

// List requests a page of one coordinator's transactional IDs, sorted.
//
//wire:message name=TxnList,label=TXN_LIST
type List struct {
	Coordinator uint32 // 0, or that of the previous reply
	After       string // empty, or that of the previous reply
	OpenOnly    bool   // only IDs with an open transaction
}

// Listing is a page of transactional IDs; it may be empty although more follow.
//
//wire:message name=TxnListing,label=TXN_LIST reply
type Listing struct {
	More        bool     // another page follows
	Coordinator uint32   // for the next request
	After       string   // likewise
	Items       []Status `wire:"max=MaxListed"` // at most 150
}

// Describe requests the state of the transactional ID in the key.
//
//wire:message name=TxnDescribe,label=TXN_DESCRIBE
type Describe struct {
	Skip uint32 // partitions to leave out: 0, or next of the previous reply
}

// Description is a transactional ID, with a page of the partitions of its open transaction.
//
//wire:message name=TxnDescription,label=TXN_DESCRIBE reply
type Description struct {
	Status     Status      `wire:"name=txnstatus"`
	Next       uint32      // skip of the next page; 0 = there is none
	Partitions []Partition `wire:"max=MaxItems"` // of the open transaction that the user may describe, in the order in which they were added
}

// Force aborts the open transaction of the ID in the key or, with a topic, ends one that only this partition still
// holds.
//
// Without a partition it aborts the ID's open transaction, which must have the Serial. With one, it ends the Producer's
// transaction in that partition alone. That is for a transaction that the coordinator has finished, and whose END
// record a repair has removed.
//
//wire:message name=TxnForce,label=TXN_FORCE
type Force struct {
	Serial    uint64    // without a topic: of the transaction to abort
	Partition Partition // needs the right admin on the cluster
	Producer  Producer  `wire:"inline"` // with a topic: as the partition reports it
	Commit    bool      // only with a topic
}

// InPartition reports whether the request is about one partition.
func (m *Force) InPartition() bool { return m.Partition.Topic != "" }
