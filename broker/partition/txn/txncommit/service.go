// Package txncommit decides transactions in their source partition, and delivers their outputs to the targets.
//
// The source is the partition whose messages a transaction consumes, and an output is the messages that it publishes to
// one target partition. A transaction is decided once its TXN record, which contains the outputs, is committed.
//
// Transact appends a TXN record and Receive appends an output, both under the partition's lock. Relays connects the
// two. The markers of a producer's transaction also arrive as outputs. Package txn describes the protocol, and package
// txnstate has the state machines.
package txncommit

import (
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/partition/commits"
	"github.com/millrace-mq/millrace/broker/partition/log/appender"
	"github.com/millrace-mq/millrace/broker/partition/log/partlog"
	"github.com/millrace-mq/millrace/broker/partition/producers"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnindex"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Host is the partition of a Service.
type Host interface {
	Lock() Locked
	OpenAvailable() (Locked, error)
}

// Locked is the partition's state while its lock is held.
type Locked interface {
	Transactions() *State
	Now() int64         // ns since 1970, when the lock was taken
	MarkDirty()         // the state differs from the last checkpoint
	BatchMemory() int64 // bytes of the open batches of jobs
	// AppendAcking stores the acks from in as the input of r, if their consumer holds all of the acked messages. It then
	// calls Service.AppendDecision, and applies the acks.
	AppendAcking(in *txn.Input, r *txn.Record) (AckedQueue, error)
	// NoteRefusedAcks records that a request with acks has failed, if it has, and returns the error for its client.
	NoteRefusedAcks(m *txn.Request, err error) error
	// ApplyReceived tells the queues and the delays of a frame that was just appended.
	ApplyReceived(f protocol.Frame) error
	// ExtendQueues gives the queues the messages that have become visible.
	ExtendQueues()
	Unlock()
}

// AckedQueue is the queue that a transaction has changed.
type AckedQueue interface {
	// Unlock is called instead of Locked.Unlock, and wakes the queue's consumers.
	Unlock()
}

// Service is one partition as a source and as a target of transactions. It is safe for concurrent use.
type Service struct {
	// immutable
	log       *partlog.Log
	appender  *appender.Appender
	groups    *commits.Groups
	producers *producers.Table
	tracker   *txnindex.Tracker
	relays    *Relays
	host      Host

	// written under the host's lock
	pending atomic.Int64          // transactions
	stalled atomic.Pointer[stall] // the oldest of State.routes
}

// NewService returns the Service of a partition.
func (r *Relays) NewService(log *partlog.Log, a *appender.Appender, g *commits.Groups, p *producers.Table, tr *txnindex.Tracker, host Host) *Service {
	return &Service{log: log, appender: a, groups: g, producers: p, tracker: tr, relays: r, host: host}
}
