package partition

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/broker/budget"
	"github.com/millrace-mq/millrace/internal/broker/partition/appender"
	"github.com/millrace-mq/millrace/internal/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/internal/broker/partition/logread"
	"github.com/millrace-mq/millrace/internal/broker/txnstate"
	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// txnTracker is the partition's txnstate.Tracker with its locks. It changes only after a record was appended, so
// rebuildState leaves it alone.
//
// Every change needs producers.mu and mu, so that either is enough for reading. mu is never held across an append.
type txnTracker struct {
	memory *budget.Account // immutable

	mu    sync.Mutex
	state txnstate.Tracker

	inUse      atomic.Bool  // written under mu: the state is not empty. It is set before a transaction's first message is appended.
	lastPurge  atomic.Int64 // steady time at which purgeDue was last acted on; 0 = never
	lastMarker atomic.Int64 // steady time at which this leader last stored a marker; 0 = never

	unsearched atomic.Pointer[archiveSearch] // nil = the state covers the archive
	window     atomic.Pointer[outcomeWindow] // the last one that a reader of the archive needed

	standstill standstill // guarded by the partition's state.mu
}

// lock takes mu for a change, which unlock publishes. producers.mu is held.
func (tr *txnTracker) lock() *txnstate.Tracker {
	tr.mu.Lock()
	return &tr.state
}

func (tr *txnTracker) unlock() {
	tr.inUse.Store(!tr.state.Empty())
	tr.memory.Set(budget.OpenTransactions, tr.state.Memory())
	tr.mu.Unlock()
}

// check refuses a run that its producer's transaction, or the lack of one, does not allow. mu is held.
func (d *producers) check(run *protocol.Run) error {
	if !run.Transactional && !d.tracker.state.AnyOpen() {
		return nil
	}
	err := d.tracker.state.Check(run)
	if errors.Is(err, protocol.NoTransaction) {
		first, _ := txn.CutFrame(run.Bytes)
		producer, _ := txnstate.ProducerOf(first)
		return d.checkOpen(producer)
	}
	if err == nil && run.Transactional && d.memory.Overdrawn(budget.OpenTransactions) {
		// It must not wait, because an open transaction also holds back the removal of aborted messages.
		return &protocol.Error{Code: protocol.Quota, Setting: budget.Setting, Hint: budget.OpenTransactions.Remedy(),
			Detail: "open and aborted transactions fill the broker's memory budget (" + budget.Setting + ")"}
	}
	return err
}

// checkOpen returns protocol.Fenced or protocol.NoTransaction unless a producer has an open transaction. mu is held.
func (d *producers) checkOpen(p txn.Producer) error {
	if d.tracker.state.IsOpen(p) {
		return nil
	}
	if newest := d.table.Epoch(p.ID); p.Epoch < newest {
		return &protocol.Error{Code: protocol.Fenced, Detail: fmt.Sprintf("producer %016x: epoch %d, the newest is %d", p.ID, p.Epoch, newest), Epoch: uint32(newest),
			Hint: "its transaction has ended, and a later epoch has begun"}
	}
	return txnstate.NoTransaction(p)
}

// expectRuns stops readers ahead of the transactional ones among the runs that are about to be appended. mu is held.
func (d *producers) expectRuns(log *storage.Log) {
	if !d.tracker.state.AnyOpen() {
		return
	}
	tr := d.tracker.lock()
	defer d.tracker.unlock()
	end := log.Written().Offset // under the lock, so that no reader has been given a higher stable offset
	for i := range d.runs {
		tr.Expect(d.runs[i].Run.Bytes, end)
	}
}

// enterRuns tells the tracker of the runs that were appended. mu is held.
func (d *producers) enterRuns() {
	if !d.tracker.state.AnyOpen() {
		return
	}
	tr := d.tracker.lock()
	defer d.tracker.unlock()
	for i := range d.runs {
		_ = logread.EachFrame(d.runs[i].Run.Bytes, tr.Replay) // only a marker can fail
	}
}

// replayTracker enters a frame of the log in the tracker. producers.mu is held.
func (p *Partition) replayTracker(f protocol.Frame) error {
	op, d := f.Opcode(), &p.producers
	if op != protocol.ControlTxnBegin && op != protocol.ControlTxnEnd && !d.tracker.state.AnyOpen() {
		return nil
	}
	tr := d.tracker.lock()
	defer d.tracker.unlock()
	if op == protocol.ControlTxnEnd {
		tr.Seen(p.log.Visible().Index)
	}
	return tr.Replay(f)
}

// appendMarker appends a parcel that is a marker, unless the partition has it. state.mu is held.
func (p *Partition) appendMarker(from txn.Source, parcel txn.Parcel, sync bool) error {
	d := &p.producers
	d.mu.Lock()
	defer d.mu.Unlock()
	var end txn.End
	ends := protocol.Frame(parcel.Frames).Opcode() == protocol.ControlTxnEnd
	if ends {
		if err := end.Decode(protocol.Frame(parcel.Frames).Body()); err != nil {
			return err
		}
		if !end.Commit {
			end.Aborted = d.tracker.state.Ranges(end.Producer)
			parcel.Frames = end.Frame()
		}
	}
	marks := &p.transactions.marks
	run, err := marks.Missing(&txn.Delivery{Source: from, Parcels: []txn.Parcel{parcel}})
	if err != nil || run.Frames == 0 {
		return err
	}
	// Markers may use the reserve, so that a full disk does not hold the readers and retention. A refused TXN_BEGIN record
	// would keep back all TXN_END records that its coordinator sends after it.
	if ends {
		err = p.groups.EndTransaction(&end, func(offsets []byte) (uint64, error) {
			entries := []storage.Entry{{Run: protocol.Run{Bytes: offsets}}, {Run: run}}
			if len(offsets) == 0 {
				entries = entries[1:]
			}
			written, err := p.appender.Append(appender.State, sync, entries...)
			return written.Index, err
		})
	} else {
		_, err = p.appender.Append(appender.State, sync, storage.Entry{Run: run})
	}
	if err != nil {
		return err
	}
	p.state.saved.dirty = true
	d.tracker.lastMarker.Store(max(1, p.rt.Clock.Steady()))
	return logread.EachFrame(run.Bytes, func(f protocol.Frame) error {
		return errors.Join(marks.Replay(f), d.replay(f), p.replayTracker(f))
	})
}

// EndTransaction ends a transaction without its coordinator, and returns when that is committed. It is for one whose
// TXN_END record a repair has lost.
//
// Errors: protocol.NoTransaction or Fenced unless it is open; those of Receive.
func EndTransaction(ctx context.Context, p *Partition, end txn.End) error {
	if _, err := p.openServed(); err != nil {
		return err
	}
	d := &p.producers
	d.mu.Lock()
	err := d.checkOpen(end.Producer)
	d.mu.Unlock()
	if err == nil {
		var operator txn.Source // no topic has the id 0
		err = p.appendMarker(operator, txn.Parcel{Serial: p.transactions.marks.Serial(operator) + 1, Frames: end.Frame()}, true)
	}
	return p.finishReceive(ctx, err)
}

// OpenTransactions lists the producers' transactions that are open in the partition, the oldest first.
func OpenTransactions(p *Partition) []txnstate.Open {
	tr := &p.producers.tracker
	if !tr.inUse.Load() {
		return nil
	}
	tr.mu.Lock()
	defer tr.mu.Unlock()
	return tr.state.List()
}

// ProducerState is what a partition knows of an idempotent or transactional producer.
type ProducerState struct {
	txn.Producer
	NextSequence uint32
	LastUse      int64          // ns since 1970; 0 = only its transaction is known
	Transaction  *txnstate.Open // nil = none is open
}

// ProducerStates lists the producers that the partition remembers, and those with an open transaction.
func ProducerStates(p *Partition) (list []ProducerState) {
	d := &p.producers
	d.mu.Lock()
	defer d.mu.Unlock()
	positions := make(map[txn.Producer]int)
	d.table.Each(func(id uint64, epoch uint16, next uint32, at uint64) {
		producer := txn.Producer{ID: id, Epoch: epoch}
		positions[producer] = len(list)
		list = append(list, ProducerState{Producer: producer, NextSequence: next, LastUse: int64(at)})
	})
	for _, open := range d.tracker.state.List() {
		if i, known := positions[open.Producer]; known {
			list[i].Transaction = &open
		} else {
			list = append(list, ProducerState{Producer: open.Producer, Transaction: &open})
		}
	}
	return list
}

const openTransactionsTag = 19

// openTransactionsSection is the checkpoint section with the tracker, followed by the pending offsets.
func (p *Partition) openTransactionsSection() checkpoint.Section {
	tr := &p.producers.tracker
	return checkpoint.Section{
		Tag: openTransactionsTag,
		Save: func(dst []byte) []byte {
			if tr.state.Empty() {
				return dst
			}
			return p.groups.SavePending(tr.state.AppendSnapshot(dst))
		},
		Restore: func(b []byte) error {
			if !p.groups.Restoring() {
				return nil
			}
			r := protocol.FieldsOf(b)
			restored, err := txnstate.ReadTracker(&r)
			if err != nil {
				return err
			}
			for r.More() {
				p.groups.RestorePending(txn.ReadPending(&r))
			}
			*tr.lock() = restored
			tr.unlock()
			return r.Done("open transactions")
		},
	}
}
