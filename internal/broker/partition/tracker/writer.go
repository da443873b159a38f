package tracker

import (
	"github.com/millrace-mq/millrace/internal/broker/budget"
	"github.com/millrace-mq/millrace/internal/broker/partition/logread"
	"github.com/millrace-mq/millrace/internal/broker/txnstate"
	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// Writer changes a Tracker. It is not safe for concurrent use: package producers keeps it behind its lock.
type Writer struct{ *Tracker }

// lock takes mu for a change, which unlock publishes.
func (tr *Tracker) lock() *txnstate.Tracker {
	tr.mu.Lock()
	return &tr.state
}

func (tr *Tracker) unlock() {
	tr.inUse.Store(!tr.state.Empty())
	tr.log.Memory.Set(budget.OpenTransactions, tr.state.Memory())
	tr.mu.Unlock()
}

// AnyOpen reports whether a transaction is open.
func (w Writer) AnyOpen() bool { return w.state.AnyOpen() }

// Has is txnstate.Tracker.Has.
func (w Writer) Has(producer uint64) bool { return w.state.Has(producer) }

// Check is txnstate.Tracker.Check.
func (w Writer) Check(run *protocol.Run) error { return w.state.Check(run) }

// Ranges returns the offsets of a producer's open transaction.
func (w Writer) Ranges(producer txn.Producer) []txn.Range { return w.state.Ranges(producer) }

// Expect stops readers ahead of the transactional ones among the runs that are about to be appended.
func (w Writer) Expect(runs []storage.Entry) {
	if !w.AnyOpen() {
		return
	}
	state := w.lock()
	defer w.unlock()
	end := w.log.Storage.Written().Offset // under the lock, so that no reader has been given a higher stable offset
	for i := range runs {
		state.Expect(runs[i].Run.Bytes, end)
	}
}

// Enter adds the runs that were appended.
func (w Writer) Enter(runs []storage.Entry) {
	if !w.AnyOpen() {
		return
	}
	state := w.lock()
	defer w.unlock()
	for i := range runs {
		_ = logread.EachFrame(runs[i].Run.Bytes, state.Replay) // only a marker can fail
	}
}

// Replay enters a frame of the log.
func (w Writer) Replay(f protocol.Frame) error {
	op := f.Opcode()
	if op != protocol.ControlTxnBegin && op != protocol.ControlTxnEnd && !w.AnyOpen() {
		return nil
	}
	state := w.lock()
	defer w.unlock()
	if op == protocol.ControlTxnEnd {
		state.Seen(w.log.Storage.Visible().Index)
	}
	return state.Replay(f)
}

// NoteMarker records that this leader has just appended a marker.
func (w Writer) NoteMarker() { w.lastMarker.Store(max(1, w.log.Node.Clock.Steady())) }

// MarkOrphaned is txnstate.Tracker.MarkOrphaned.
func (w Writer) MarkOrphaned(t txnstate.Open) bool {
	state := w.lock()
	defer w.unlock()
	return state.MarkOrphaned(t)
}
