package txnindex

import (
	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage"
)

// Writer changes a Tracker. It is not safe for concurrent use: package producers keeps it behind its lock.
type Writer struct{ *Tracker }

// lock takes mu for a change, which unlock publishes.
func (tr *Tracker) lock() *txnstate.Tracker {
	tr.mu.Lock()
	return &tr.state
}

// unlock ends a change that began with lock. It updates the flag that lets readers skip the tracker while it is empty,
// and reports the tracker's size to the memory budget.
func (tr *Tracker) unlock() {
	tr.inUse.Store(!tr.state.Empty())
	tr.log.Memory.Set(budget.OpenTransactions, tr.state.Memory())
	tr.mu.Unlock()
}

// AnyOpen reports whether a transaction is open.
func (w Writer) AnyOpen() bool { return w.state.AnyOpen() }

// Has reports whether the producer with that ID has an open transaction; see txnstate.Tracker.Has.
func (w Writer) Has(producer uint64) bool { return w.state.Has(producer) }

// Check refuses a run that does not fit its producer's open transaction, or the lack of one; see
// txnstate.Tracker.Check.
func (w Writer) Check(run *protocol.Run) error { return w.state.Check(run) }

// Ranges returns the offsets of a producer's open transaction.
func (w Writer) Ranges(producer txn.Producer) []txn.Range { return w.state.Ranges(producer) }

// Expect is called just before runs are appended. For those that belong to transactions, it makes readers stop at the
// present end of the log. Otherwise a reader could get an uncommitted message between the append and Enter.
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

// Enter is called after runs were appended, and adds the offsets of the transactional ones to their open transactions,
// so that an abort knows what to hide.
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

// Replay applies a frame of the log to the tracker: a marker begins or ends a transaction, and messages are added to
// the open one of their producer. Other frames need no lock while no transaction is open. At each END marker it also
// forgets the earlier transactions whose end is visible, so that they do not pile up.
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

// NoteMarker records that this leader has just appended the BEGIN or END marker of a transaction. For a while after
// that, readers are not sent to followers; see RecentlyTransactional.
func (w Writer) NoteMarker() { w.lastMarker.Store(max(1, w.log.Node.Clock.Steady())) }

// MarkOrphaned notes that no coordinator will end the transaction t, and reports whether it is still open.
func (w Writer) MarkOrphaned(t txnstate.Open) bool {
	state := w.lock()
	defer w.unlock()
	return state.MarkOrphaned(t)
}
