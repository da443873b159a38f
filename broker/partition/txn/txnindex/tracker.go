// Package txnindex knows the open transactions of a partition's producers, and the offsets of the aborted ones.
//
// A producer's transaction lies in the log between two markers. Whatever hands messages to a client stops at Stable and
// skips the aborted offsets; lag, commits, trims and the search for dead letters use the visible end.
//
// A partition accepts transactional messages only between the markers, so a late request cannot leave a transaction
// hanging. Stable is the offset of a transaction's first message and not of its first marker, so one that only holds a
// group's offset delays no reader. Delays and message IDs are refused, because an abort would have to undo their state.
package txnindex

import (
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/broker/partition/commits"
	"github.com/millrace-mq/millrace/broker/partition/log/partlog"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Tracker is a partition's txnstate.Tracker with its lock. It changes only after a record was appended, so it needs no
// rebuild after a failed append. It is safe for concurrent use after Attach.
type Tracker struct {
	log *partlog.Log // immutable

	mu    sync.Mutex       // never held across an append
	state txnstate.Tracker // a change needs mu and the Writer, so either is enough for reading

	inUse      atomic.Bool                   // written under mu
	lastMarker atomic.Int64                  // steady time at which this leader last stored a marker; 0 = never
	unsearched atomic.Pointer[archiveSearch] // nil = the state covers the archive
}

// Attach prepares a zero Tracker, and returns its only Writer.
func (tr *Tracker) Attach(log *partlog.Log) Writer {
	tr.log = log
	return Writer{tr}
}

// InUse reports whether the tracker has any state. It is true before a transaction's first message is appended.
func (tr *Tracker) InUse() bool { return tr.inUse.Load() }

// IsOpen reports whether a producer has an open transaction.
func (tr *Tracker) IsOpen(producer txn.Producer) bool {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	return tr.state.IsOpen(producer)
}

// TransactionOf returns the open transaction of a transactional run.
func (tr *Tracker) TransactionOf(run *protocol.Run) (t txnstate.Open, open bool) {
	first, _ := txn.CutFrame(run.Bytes)
	producer, _ := txnstate.ProducerOf(first)
	tr.mu.Lock()
	defer tr.mu.Unlock()
	return tr.state.Find(producer)
}

// List lists the producers' transactions that are open in the partition, the oldest first.
func (tr *Tracker) List() []txnstate.Open {
	if !tr.inUse.Load() {
		return nil
	}
	tr.mu.Lock()
	defer tr.mu.Unlock()
	return tr.state.List()
}

// sectionTag identifies Section.
const sectionTag = 19

// Section returns the functions that save and restore, in a checkpoint, the open and aborted transactions and the group
// offsets that the open ones hold. Restore acts only while the partition opens, because a later rebuild of the queues
// leaves the tracker valid. Only the holder of the Writer may call either function.
func (tr *Tracker) Section(groups *commits.Groups) checkpoint.Section {
	return checkpoint.Section{
		Tag: sectionTag,
		Save: func(dst []byte) []byte {
			if tr.state.Empty() {
				return dst
			}
			return groups.SavePending(tr.state.AppendSnapshot(dst))
		},
		Restore: func(b []byte) error {
			if !groups.Restoring() {
				return nil
			}
			r := protocol.FieldsOf(b)
			restored, err := txnstate.ReadTracker(&r)
			if err != nil {
				return err
			}
			for r.More() {
				groups.RestorePending(txn.ReadPending(&r))
			}
			*tr.lock() = restored
			tr.unlock()
			return r.Done("open transactions")
		},
	}
}
