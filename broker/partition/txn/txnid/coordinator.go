// Package txnid makes a partition of txn.Topic the coordinator of its transactional IDs. It logs each change as a
// TXN record, whose outputs are the markers for the transaction's partitions. Package txnidstate has the rules.
package txnid

import (
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/partition/log/partlog"
	"github.com/millrace-mq/millrace/broker/partition/txn/txncommit"
)

// Host is the partition of a Coordinator.
type Host interface {
	Lock() Locked
	OpenAvailable() (Locked, error)
}

// Locked is the partition's state while its lock is held.
type Locked interface {
	txncommit.Locked
	Coordinator() *State
	UnlockAll() // after the next deadline has become later
}

// Coordinator serves the transactional IDs of one partition. Requests return when what they report is committed. After an
// error other than protocol.UnknownOutcome, a request had no effect. It is safe for concurrent use.
type Coordinator struct {
	// immutable
	log          *partlog.Log
	transactions *txncommit.Service
	host         Host

	known, open atomic.Int32 // written under the host's lock
}

// New returns the Coordinator of a partition.
func New(log *partlog.Log, t *txncommit.Service, host Host) *Coordinator {
	return &Coordinator{log: log, transactions: t, host: host}
}
