package partition

import (
	"cmp"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/batches"
	"github.com/millrace-mq/millrace/internal/broker/budget"
	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/broker/partition/jobs"
	"github.com/millrace-mq/millrace/internal/broker/partition/logread"
	"github.com/millrace-mq/millrace/internal/message/deadheader"
	"github.com/millrace-mq/millrace/internal/message/flow"
	"github.com/millrace-mq/millrace/internal/message/jobwire"
	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// This file returns redriven steps to their flows. A DEAD_STEPS record is committed before a step's dead letter exists. While
// a partition has dead steps, it compares new messages with them under state.mu, and again on replay. A copy is therefore
// ordered with every cancellation, whichever client has sent it. Package batches has the rules.

const (
	// deadStepLifetime is how long a queue remembers a dead step that retention has removed. Its letter may still exist.
	deadStepLifetime = 30 * 24 * time.Hour
	// keptDeadSteps is how many dead steps a queue remembers even if the memory budget is overdrawn.
	keptDeadSteps = 1024
)

// dyingStep is a dying job that has the headers of a step.
type dyingStep struct {
	flow.Death
	published bool // by a producer, so it is a step only if it is the copy of one
}

// readDyingSteps returns those of some jobs that have the headers of a step. It leaves out removed and damaged ones.
func readDyingSteps(log *storage.Log, offsets []uint64) (steps []dyingStep, err error) {
	c := logread.Cursor{Reader: log.FrameReader()}
	defer c.Reader.Close()
	for _, offset := range offsets {
		r := c.At(offset)
		if c.Err != nil && !logread.Unreadable(c.Err) {
			return nil, c.Err
		}
		if !flow.IsStep(r.Headers) {
			continue
		}
		s := dyingStep{Death: flow.Death{Offset: offset, Fingerprint: batches.Fingerprint(&r), CallbackOf: flow.NoBatch}}
		layout, hasLayout := flow.LayoutOf(r.Headers)
		f, err := c.Reader.Excerpt(offset)
		if err != nil {
			return nil, err
		}
		fromBroker := c.Addressed && f.Prelude().Flags&protocol.FlagProducer == 0
		if hasLayout && fromBroker { // otherwise the layout may be that of another partition
			s.CallbackOf = layout.Parent
		}
		s.published = f.Prelude().Flags&protocol.FlagTicket == 0 && !txn.Unnumbered(f)
		steps = append(steps, s)
	}
	return steps, nil
}

// logDeaths leaves the DEAD_STEPS record of the steps that have none in state.out. state.mu is held.
func (q *queueState) logDeaths(steps []dyingStep) {
	if q.removed || !q.part.served.Allows(meta.LevelDeadSteps) {
		return
	}
	var deaths []flow.Death
	for _, s := range steps {
		if s.CallbackOf == flow.NoBatch { // it may be the copy of a callback
			s.CallbackOf = q.batches.CallbackOf(s.Fingerprint)
		}
		_, known := q.batches.FateOf(s.Offset)
		isStep := !s.published || q.batches.HasDied(s.Fingerprint)
		if isStep && !known && q.machine.State(s.Offset) == protocol.StateDead {
			deaths = append(deaths, s.Death)
		}
	}
	if len(deaths) > 0 {
		q.part.state.logDeadSteps(&flow.DeadSteps{Generation: q.generation, Deaths: deaths})
	}
}

// logDeadSteps applies a record and leaves it in out. mu is held.
func (st *state) logDeadSteps(r *flow.DeadSteps) {
	st.collect()
	st.body = r.AppendTo(st.body[:0])
	st.out = protocol.AppendControl(st.out, protocol.ControlDeadSteps, nil, st.body)
	st.applyDeadSteps(r)
}

// applyDeadSteps enters a DEAD_STEPS record. mu is held.
func (st *state) applyDeadSteps(r *flow.DeadSteps) {
	q := st.queues[r.Generation]
	if q == nil {
		return
	}
	if q.batches == nil {
		q.batches = new(batches.Table)
	}
	st.hasFlows = true
	q.batches.ApplyDeadSteps(r, st.now)
	st.noteDeadSteps()
}

// noteDeadSteps updates hasDeadSteps. mu is held.
func (st *state) noteDeadSteps() {
	found := false
	for _, q := range st.queues {
		found = found || q.batches.DeadSteps() > 0
	}
	st.hasDeadSteps.Store(found)
}

// forgetDeadSteps forgets old dead steps, and half of all if they have outgrown the budget. That is logged, so that a replay
// recognizes the same copies. state.mu is not held.
func forgetDeadSteps(p *Partition) {
	if !p.state.hasDeadSteps.Load() {
		return
	}
	st, err := p.openServedForChange()
	if err != nil {
		return // the next round of maintenance tries again
	}
	defer p.unlockStateAll()
	for _, q := range st.queues {
		count := q.batches.DeadSteps()
		if count == 0 {
			continue
		}
		forget := q.batches.OldDeadSteps(p.Start(), st.now-int64(deadStepLifetime))
		if p.memory.Overdrawn(budget.JobIndexes) {
			forget = max(forget, min(count/2, count-keptDeadSteps))
		}
		if forget > 0 {
			st.logDeadSteps(&flow.DeadSteps{Generation: q.generation, Forget: uint32(forget)})
		}
	}
	st.noteDeadSteps()                   // a queue may have been removed
	_, _ = p.appendRecords(p.log, false) // it logs a failure, and restores the state
}

// findCopies looks for copies of dead steps in a frame that no queue has reached yet. mu is held.
func (st *state) findCopies(f protocol.Frame) {
	prelude := f.Prelude()
	addressee, addressed := prelude.RedrivenTo()
	fromClient := prelude.Flags&protocol.FlagProducer != 0
	fired := prelude.Flags&protocol.FlagTicket != 0 && !addressed
	if !fromClient || fired || f.HasIDs() || f.Kafka() { // no redrive sends such a frame
		return
	}
	if f.Compressed() { // Records would allocate
		var err error
		if st.decompressed, err = protocol.AppendDecompressed(st.decompressed[:0], f); err != nil {
			return // its delivery reports that
		}
		f = st.decompressed
	}
	for it := protocol.Records(f); it.Next(); {
		r := &it.Record
		if !flow.IsStep(r.Headers) {
			continue
		}
		_, redrives := deadheader.CutRedriven(r.Headers)
		_, hasOrigin := r.Headers.Get(flow.HeaderOrigin)
		// A new step can equal a dead one if the topic of its parent was created again.
		isNewStep := txn.Unnumbered(f) && hasOrigin && redrives == 0
		// A handler may have passed on the counter of its job in an atomic send; see RemoveOrigins.
		passedOn := txn.Unnumbered(f) && !hasOrigin
		if !isNewStep {
			st.routeCopy(r.Offset, batches.Fingerprint(r), redrives > 0 && !passedOn, addressee)
		}
	}
}

// routeCopy hides a message from all queues but those whose dead step it continues, unless it is no copy. addressee is the
// only queue that its frame is for, or 0. mu is held.
func (st *state) routeCopy(offset, fingerprint uint64, counted bool, addressee uint32) {
	var receivers []*queueState
	isCopy := false
	for _, q := range st.queues {
		if addressee != 0 && addressee != q.generation {
			continue
		}
		// The handler of a copy may publish it again with all its headers. Running a duplicate is better than losing that job.
		last := q.batches.LastCopy(fingerprint)
		mayBeFromHandler := last != 0 && q.machine.State(last) == protocol.StateLeased
		verdict := q.batches.Redriven(offset, fingerprint, counted && !mayBeFromHandler, st.now)
		isCopy = isCopy || verdict != batches.NoCopy
		if verdict == batches.Deliver {
			receivers = append(receivers, q)
		}
	}
	if !isCopy {
		return
	}
	for _, q := range st.queues {
		if !slices.Contains(receivers, q) {
			q.machine.Skip(offset, offset+1) // also during a backfill, which would not find the copy after a restart
		}
	}
	st.saved.dirty, st.copiesArrived = true, true
}

// skipEarlierCopies hides the copies of the other queues' steps from a new queue. They need not have a mark that its
// backfill could find. state.mu is held.
func (q *queueState) skipEarlierCopies() {
	if q.part.served.Compacts() { // a copy may have replaced its original
		return
	}
	var copies []flow.Range
	for _, other := range q.part.state.queues {
		copies = append(copies, other.batches.Copies()...)
	}
	slices.SortFunc(copies, func(a, b flow.Range) int { return cmp.Compare(a.Base, b.Base) }) // so that Skip only appends
	for _, r := range copies {
		q.machine.Skip(r.Base, r.End)
	}
}

// withdrawCallbacks precedes each lease. It discards the callbacks that must wait for redriven steps, unless they are
// already running. It leaves its decisions in state.out. state.mu is held.
func (q *queueState) withdrawCallbacks() {
	st := &q.part.state
	for _, offset := range q.batches.ExposedCallbacks(q.machine) {
		if q.machine.Discard(offset, jobs.ReasonWithdrawn, st.now, &st.record) {
			st.collect()
		}
	}
}

// callbackFrame returns the frame that starts the callback of a complete batch. It is nil if a withheld callback has been
// removed or damaged, which ends the batch. state.mu is held.
func (q *queueState) callbackFrame(b *batches.Batch) (protocol.Frame, error) {
	if b.Stage == batches.Running {
		return flow.AppendCallback(nil, b.Callback, q.generation, b.Layout)
	}
	frames := q.part.log.FrameReader()
	defer frames.Close()
	r, lane, err := logread.Record(frames, b.CallbackAt)
	if err != nil && (!logread.Unreadable(err) || q.part.served.HandOverUnlessLost(b.CallbackAt, err)) {
		return nil, err
	}
	q.noteChange(jobwire.OffsetsEnded, b.CallbackAt, b.CallbackAt+1)
	if err != nil {
		q.part.rt.Log.Warn("a callback that waited for redriven steps cannot be read, and will not run", "offset", b.CallbackAt, "error", q.part.served.At(err))
		q.batches.LoseCallback(b)
		return nil, nil
	}
	var again protocol.Batch
	if lane != protocol.LaneNormal {
		again.Prelude = protocol.Prelude{Flags: protocol.FlagLane, Lane: lane}
	}
	again.Prelude.RedriveTo(q.generation)
	if err := again.Add(r.Key, r.Value, r.Headers); err != nil {
		return nil, err
	}
	return again.Seal(), nil
}
