package partition

import (
	"context"
	"math"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// Withdrawn is the result of withdrawing a rewind in one partition.
type Withdrawn struct {
	Waited   bool   // a rewind had not begun its replay
	Messages uint64 // the finished jobs that were taken out of a replay
	Index    uint64 // of the last record, which may not be committed yet; 0 = there is none
}

// withdrawal is one call of WithdrawRewind.
type withdrawal struct {
	preview bool
	issued  uint64 // the index at which the log ended when the request was issued
	next    uint64 // the first offset that it has not dealt with
	done    Withdrawn
}

// WithdrawRewind undoes the rewinds that were requested before this request was issued (see package binding). It
// cancels a rewind that has not begun, and takes out of the queue the replayed jobs that had already finished once and
// are still waiting. After an error, the result covers the steps that were appended.
//
// It appends no SETTLE record, so the status of such a job is that of its last run again.
func (p *Core) WithdrawRewind(ctx context.Context, name string, preview bool) (Withdrawn, error) {
	log, err := p.partLog.Ready()
	if err != nil {
		return Withdrawn{}, err
	}
	if p.partLog.Replicated() && p.partLog.Barrier(ctx) != nil { // a former leader may know of no rewind
		return Withdrawn{}, clusterapi.ErrNotLeader
	}
	limit, err := binding.From(ctx).End(p.number)
	if err != nil {
		return Withdrawn{}, err
	}
	w := withdrawal{preview: preview, issued: min(log.Written().Index, limit.Index)}
	// First cancel a rewind that is still waiting. That needs no messages, so the queue is opened as it is.
	replayEnd, err := w.endWait(ctx, p.openQueue(ctx, named(name), asItIs))
	if err != nil || replayEnd == 0 {
		return w.done, err
	}
	opened := p.openQueue(ctx, named(name), toChange(replayEnd))
	for more := true; more && err == nil; {
		if err = ctx.Err(); err == nil {
			more, err = w.step(ctx, opened)
		}
	}
	return w.done, err
}

// lock locks the queue for a step of withdrawing a rewind. It refuses if the queue was created or rewound after the
// request was issued, because the sender did not mean that rewind. A preview changes nothing, and needs neither check.
func (w *withdrawal) lock(ctx context.Context, opened openedQueue) (*queueState, error) {
	if w.preview {
		return opened.lock(opened.part.openState)
	}
	q, err := opened.lockBound(ctx)
	if err != nil || q.rewinds.requested <= w.issued {
		return q, err
	}
	defer q.state.Unlock()
	return nil, q.rewoundSinceIssue()
}

// endWait cancels a rewind that is still waiting for running jobs, by appending a record with an empty range. An
// earlier rewind may already be replaying. It returns the offset at which such replayed jobs end, or 0 if there are
// none to take out.
func (w *withdrawal) endWait(ctx context.Context, opened openedQueue) (replayEnd uint64, err error) {
	q, err := w.lock(ctx, opened)
	if err != nil {
		return 0, err
	}
	if _, found := q.nextRepeat(0); found {
		replayEnd, _ = q.machine.History()
	}
	if !q.rewinds.waits {
		q.state.Unlock()
		return replayEnd, nil
	}
	err = w.logAndUnlock(q, math.MaxUint64, math.MaxUint64, 0)
	w.done.Waited = err == nil
	return replayEnd, err
}

// step takes the next replayed jobs that had already finished once out of the queue, and reports whether more may
// follow. It covers at most purgeStep offsets, so that other requests get the state's lock in between.
func (w *withdrawal) step(ctx context.Context, opened openedQueue) (more bool, err error) {
	q, err := w.lock(ctx, opened)
	if err != nil {
		return false, err
	}
	q.extend(q.part.partLog.Visible().Offset)
	from, found := q.nextRepeat(w.next)
	if !found || from >= q.machine.End() {
		q.state.unlock(q)
		return false, nil
	}
	w.next = min(from+q.part.rt.ScaledCount(purgeStep), q.machine.End())
	messages := q.machine.WaitingRepeats(from, w.next)
	if messages == 0 {
		q.state.unlock(q)
		return true, nil
	}
	return true, w.logAndUnlock(q, from, w.next, messages)
}

// logAndUnlock appends and applies the REWIND record that withdraws the replay of the offsets [from, end), and releases
// the state's lock. messages is the number of jobs that this takes out of the queue, which is added to the result. A
// preview only adds that number.
func (w *withdrawal) logAndUnlock(q *queueState, from, end, messages uint64) error {
	st := q.state
	if w.preview {
		st.unlock(q)
		w.done.Messages += messages
		return nil
	}
	r := protocol.RewindRecord{Generation: q.generation, From: from, End: end, At: uint64(st.now)}
	index, err := st.appendControl(protocol.ControlRewind, r.AppendTo(nil))
	if err != nil {
		st.unlock(q)
		return err
	}
	q.withdrawRepeats(&r)
	st.saved.Dirty = true
	st.unlock(q)
	q.refresh(true) // wakes a consumer, since jobs may be ready
	w.done.Messages += messages
	w.done.Index = index
	return nil
}

// withdrawRepeats is applyWithdrawal for a new record, which the queue's statistics must count.
func (q *queueState) withdrawRepeats(r *protocol.RewindRecord) {
	before := q.waitingJobs()
	q.applyWithdrawal(r)
	left := before - q.waitingJobs()      // without those that are dying again
	q.meter.Add(activity.JobPurged, left) // they have entered the queue, so its account needs an end for them
}

// withdraws reports whether a REWIND record withdraws a rewind. Of the other two kinds, a beginning has Begins set, and
// a request has no End.
func withdraws(r *protocol.RewindRecord) bool { return !r.Begins && r.End != 0 }

// applyWithdrawal undoes a rewind as its REWIND record says, live or during recovery. A rewind that was waiting to
// begin is cancelled. If the record has a range, the replayed jobs in it that had finished before leave the queue,
// except that those still owed a dead letter go back to waiting for it.
func (q *queueState) applyWithdrawal(r *protocol.RewindRecord) {
	q.rewinds.waits = false
	if r.From < r.End {
		q.resumeDeaths(r.From, r.End)
		q.machine.SkipRepeats(r.From, r.End)
		q.noteChange(jobwire.OffsetsEnded, r.From, r.End)
	}
}

// nextRepeat returns the first offset at or after from whose job a replay may deliver although it had already finished.
func (q *queueState) nextRepeat(from uint64) (offset uint64, found bool) {
	for base := range q.machine.Repeats(from, math.MaxUint64) {
		return base, true
	}
	return 0, false
}
