package partition

import (
	"cmp"
	"encoding/binary"
	"maps"
	"math"
	"slices"

	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/broker/partition/flows/flowstate"
	"github.com/millrace-mq/millrace/broker/partition/log/logindex"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// A job can end by returning further jobs, called steps, which together form a flow. A batch is a set of steps (its
// members) with a callback, a job that is published when all of them have ended. This file keeps each queue's open
// batches in step with the log.

// beginFlow prepares the TXN record with which a job ends with a result or with further steps. It checks what depends
// on the open batches, appends a large result, and completes the record and its ack.
func (st *state) beginFlow(q *queueState, r *txn.Record, ack *protocol.Settled) error {
	var e flow.Ending
	if err := e.Decode(r.Flow, len(r.Outputs)); err != nil {
		return err
	}
	err := q.flows.BeginEnding(ack.Base, r, &e, st.part.rt.Relays.PendingBytes())
	if err == nil && e.Kind != flow.KindResult {
		q.meter.Longest.Note(ack.Base, r, &e, st.now)
	}
	ack.Reason = e.Reason(flow.Messages(r.Outputs...))
	return err
}

// applyFlow tells a queue's flows that a job has ended with further steps, as a TXN record says, live or during replay.
// A job that ends with only a result starts nothing.
func (st *state) applyFlow(r *txn.Record) error {
	var e flow.Ending
	var ack protocol.SettleRecord
	if err := cmp.Or(e.Decode(r.Flow, len(r.Outputs)), ack.Decode(r.Input)); err != nil {
		return err
	}
	q := st.queues[ack.Generation]
	if q == nil || len(ack.Items) != 1 || e.Kind == flow.KindResult {
		return nil
	}
	st.hasFlows = true
	q.flows.ApplyEnding(ack.Items[0].Base, r, &e, st.part.transactions.OwnOutput(r))
	return nil
}

// replayFlow is called during recovery for each TXN record. If the record ended a job with further steps, it enters
// them in the queue's flows again. Other transactions have no Flow, and are ignored.
func (st *state) replayFlow(f protocol.Frame) error {
	var r txn.Record
	if err := r.Decode(f.Body()); err != nil || r.Flow == nil {
		return err
	}
	return st.applyFlow(&r)
}

// advanceBatches lets the queue's batches store their callbacks and cancel their members, if any batch is due. It
// reports whether more is left.
func (q *queueState) advanceBatches() (more bool, err error) {
	st := q.state
	if q.flows.Due(st.now) == math.MaxInt64 {
		return false, nil
	}
	q.advanceAndExpire(st.now)
	if more, err = q.flows.Advance(st.now); err != nil {
		return false, err
	}
	st.transactions.ReportMemory(st.BatchMemory())
	return more, nil
}

// BatchMemory is the bytes of the batches of all queues.
func (st *state) BatchMemory() (n int64) {
	for _, q := range st.queues {
		n += q.flows.Batches.Memory()
	}
	return n
}

// announce passes a TXN_RELAY record to the open batches of every queue. The record precedes the messages of a
// transaction and says which transaction they come from, so a batch can recognize the members that it is waiting for.
func (st *state) announce(f protocol.Frame) {
	if !st.hasFlows {
		return
	}
	a, _ := txnstate.AnnouncementIn(f)
	for _, q := range st.queues {
		if q.flows.Batches != nil {
			q.flows.Batches.Announce(a)
		}
	}
}

// noteStep tells the queue's open batches about a frame that is addressed to the queue. The frame has either members of
// a batch, or the callback that runs when a batch has ended.
func (q *queueState) noteStep(f protocol.Frame) {
	if q.flows.Batches.Empty() {
		return
	}
	layout, isCallback := flow.CallbackIn(f, q.generation)
	if !isCallback {
		q.flows.Batches.Stored(f)
	} else if q.flows.Batches.Call(layout, f) {
		// The callback ends the job that returned the batch. Let a search for that job's outcome find this frame, and
		// tell those who watch the job.
		q.outcomeIndex.Add(layout.Parent, layout.Parent, logindex.Range{First: f.Index(), Last: f.Index()})
		q.noteChange(jobwire.OffsetsEnded, layout.Parent, layout.Parent+1)
	}
}

// applyCancellation applies a BATCH_CANCEL record, live or during replay, and so cancels the batch that a job has
// returned. That changes the job's status, so the record is also indexed for status lookups, and those who wait for the
// job are woken.
func (st *state) applyCancellation(c *flow.Cancellation) {
	if q := st.queues[c.Generation]; q != nil {
		parent := c.Layout.Parent
		q.flows.Batches.Cancel(parent, c.Reason)
		st.mentions.Add(&q.outcomeIndex, parent, parent)
		q.noteChange(jobwire.OffsetsEnded, parent, parent+1)
	}
}

// saveBatches appends the checkpoint section.
//
//	any number of ( generation u32 | part )
func (st *state) saveBatches(dst []byte) []byte {
	if !st.hasFlows {
		return dst
	}
	for _, generation := range slices.Sorted(maps.Keys(st.queues)) {
		if table := st.queues[generation].flows.Batches; !table.Unused() {
			dst = checkpoint.AppendPart(binary.BigEndian.AppendUint32(dst, generation), table.AppendSnapshot)
		}
	}
	return dst
}

// restoreBatches restores the open batches and dead steps of each queue from a checkpoint. saveBatches describes the
// format. The queues are restored first, so an unknown queue means that the checkpoint is malformed.
func (st *state) restoreBatches(b []byte) (err error) {
	st.hasFlows = true
	for c := (checkpoint.Reader{Rest: b}); err == nil && len(c.Rest) > 0; {
		q := st.queues[c.U32()]
		if q == nil || c.Bad {
			return checkpoint.ErrFormat
		}
		q.flows.Batches, err = flowstate.Restore(c.Part())
	}
	st.noteDeadSteps()
	return err
}
