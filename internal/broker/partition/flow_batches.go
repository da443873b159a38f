package partition

import (
	"encoding/binary"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/boundary"
	"github.com/millrace-mq/millrace/internal/broker/batches"
	"github.com/millrace-mq/millrace/internal/broker/logindex"
	"github.com/millrace-mq/millrace/internal/broker/partition/appender"
	"github.com/millrace-mq/millrace/internal/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/internal/broker/txnstate"
	"github.com/millrace-mq/millrace/internal/message/flow"
	"github.com/millrace-mq/millrace/internal/message/jobwire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// A callback is not in the log until the last part of its batch has ended, so no worker can get it early. The frame that
// stores it also closes the batch, live and during replay, so it is stored exactly once.

const (
	// One step of the timers checks this many batches, and appends about this many bytes of callbacks.
	batchesPerStep, callbackBytesPerStep = 256, 1 << 20
	// cancelsPerStep is about how many parts of cancelled batches one hold of state.mu ends.
	cancelsPerStep = flow.MaxSteps
	// batchPoll is how long a batch in queueState.polled waits for its next check.
	batchPoll = 10 * time.Millisecond
	// cancelRounds bounds how often one request looks for the current job of a chain.
	cancelRounds = 50
)

// batchesDue returns when the timers must check the queue's batches, in ns since 1970. state.mu is held.
func (q *queueState) batchesDue() int64 {
	switch {
	case q.batches.AnyDue():
		return q.part.state.now
	case len(q.polled) > 0:
		return min(q.pollAt, q.part.state.now+int64(batchPoll)) // the clock may have been set back
	}
	now := q.part.state.now
	return min(q.batches.NextGraceEnd(now), q.waitingCallbacks.due(now))
}

// neededFloor is the oldest offset that the queue needs: a callback reads its parts after they were settled. state.mu is held.
func (q *queueState) neededFloor() uint64 { return min(q.machine.Floor(), q.batches.Oldest()) }

// batchMemory is the bytes of the batches of all queues. mu is held.
func (st *state) batchMemory() (n int64) {
	for _, q := range st.queues {
		n += q.batches.Memory()
	}
	return n
}

// announce tells the batches of a TXN_RELAY record. mu is held.
func (st *state) announce(f protocol.Frame) {
	if !st.hasFlows {
		return
	}
	a, _ := txnstate.AnnouncementIn(f)
	for _, q := range st.queues {
		if q.batches != nil {
			q.batches.Announce(a)
		}
	}
}

// noteStep tells the batches of a frame that is addressed to the queue. state.mu is held.
func (q *queueState) noteStep(f protocol.Frame) {
	if q.batches.Empty() {
		return
	}
	layout, isCallback := flow.CallbackIn(f, q.generation)
	if !isCallback {
		q.batches.Stored(f)
	} else if q.batches.Call(layout, f.Header().Offset()) {
		q.worked.Add(layout.Parent, layout.Parent, logindex.Range{First: f.Index(), Last: f.Index()})
		q.noteChange(jobwire.OffsetsEnded, layout.Parent, layout.Parent+1)
	}
}

// applyCancellation enters a BATCH_CANCEL record. mu is held.
func (st *state) applyCancellation(c *flow.Cancellation) {
	if q := st.queues[c.Generation]; q != nil {
		parent := c.Layout.Parent
		q.batches.Cancel(parent, c.Reason)
		st.mentions.Add(&q.worked, parent, parent)
		q.noteChange(jobwire.OffsetsEnded, parent, parent+1)
	}
}

// advanceBatches checks the batches that are due, and appends the callbacks of those that are complete. state.mu is held.
func (p *Partition) advanceBatches(log *storage.Log, q *queueState) (more bool, err error) {
	if q.batchesDue() == math.MaxInt64 {
		return false, nil
	}
	st, table := &p.state, q.batches
	q.advanceAndExpire(log, st.now)
	table.EndGraces(st.now)
	q.waitingCallbacks.resume(table, st.now)
	for _, b := range q.polled {
		table.MarkDue(b)
	}
	q.polled, q.pollAt = nil, st.now+int64(batchPoll)
	var complete []*batches.Batch
	cancels, callbackBytes := cancelsPerStep, 0
	for n := 0; n < batchesPerStep && callbackBytes < callbackBytesPerStep && cancels > 0 && table.AnyDue(); n++ {
		b := table.TakeDue()
		if b.Stage == batches.Cancelled {
			q.cancelMembers(b, &cancels)
		}
		unreadableYet := b.Stage == batches.Withheld && b.CallbackAt >= log.Visible().Offset
		switch ended := table.Check(b, q.machine); {
		case !ended && b.Stage == batches.Cancelled, unreadableYet:
			q.polled = append(q.polled, b)
		case ended && b.Stage.OwesCallback() && !table.AwaitsRedrive(b, st.now):
			complete = append(complete, b)
			callbackBytes += len(b.Callback)
		}
	}
	if _, _, err := p.appendSettled(log, q); err != nil {
		return false, err
	}
	err = q.waitingCallbacks.err
	if err == nil {
		err = p.appendCallbacks(q, complete)
	}
	if appender.LacksSpace(err) {
		q.waitingCallbacks.add(complete, err, st.now)
	} else if err != nil {
		for _, b := range complete {
			table.MarkDue(b)
		}
		return false, err
	}
	p.transactions.batchBytes = st.batchMemory()
	p.transactions.measure()
	return table.AnyDue(), nil
}

// appendCallbacks stores the callbacks of complete batches. Those beyond callbackBytesPerStep stay due. state.mu is held.
func (p *Partition) appendCallbacks(q *queueState, complete []*batches.Batch) error {
	var run protocol.Run
	stored := make(map[*batches.Batch]bool)
	for _, b := range complete {
		if !b.Stage.OwesCallback() || stored[b] { // its owner was cancelled, or it was due twice in this step
			continue
		}
		if len(run.Bytes) >= callbackBytesPerStep {
			q.batches.MarkDue(b)
			continue
		}
		stored[b] = true
		f, err := q.callbackFrame(b)
		if err != nil {
			return p.served.At(err)
		}
		if f == nil {
			continue
		}
		run.Bytes = append(run.Bytes, f...)
		run.Frames++
		run.Records++
		run.Flags |= f.Prelude().Flags
	}
	if run.Frames == 0 {
		return nil
	}
	if _, err := p.appender.Append(appender.Due, p.served.VisibleWhenDurable(), storage.Entry{Run: run}); err != nil {
		return err
	}
	boundary.Reached("callback-appended")
	p.state.feed(run.Bytes)
	return nil
}

// saveBatches appends the checkpoint section.
//
//	any number of ( generation u32 | part )
func (st *state) saveBatches(dst []byte) []byte {
	if !st.hasFlows {
		return dst
	}
	for _, generation := range slices.Sorted(maps.Keys(st.queues)) {
		if table := st.queues[generation].batches; !table.Unused() {
			dst = checkpoint.AppendPart(binary.BigEndian.AppendUint32(dst, generation), table.AppendSnapshot)
		}
	}
	return dst
}

// restoreBatches reads the checkpoint section.
func (st *state) restoreBatches(b []byte) (err error) {
	st.hasFlows = true
	for c := (checkpoint.Reader{Rest: b}); err == nil && len(c.Rest) > 0; {
		q := st.queues[c.U32()]
		if q == nil || c.Bad {
			return checkpoint.ErrFormat
		}
		q.batches, err = batches.Restore(c.Part())
	}
	st.noteDeadSteps()
	return err
}
