package partition

import (
	"cmp"
	"slices"

	"github.com/millrace-mq/millrace/broker/partition/flows/flowstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
)

// A step is a job that another job has returned as part of a flow. A queue remembers its dead steps, so that a redrive
// of their dead letters resumes the flow. The redriven message is called a copy, and is recognized by a fingerprint.

// logDeadSteps applies a DEAD_STEPS record and adds it to the next append. The queue's earlier decisions are encoded
// first, so that replay meets them in the same order.
func (st *state) logDeadSteps(r *flow.DeadSteps) {
	st.encodeDecisions()
	st.addRecord(protocol.ControlDeadSteps, nil, r.AppendTo(st.body[:0]))
	st.applyDeadSteps(r)
}

// applyDeadSteps applies a DEAD_STEPS record, live or during replay, which makes a queue remember or forget steps of
// flows that have died. The record of a removed queue is ignored.
func (st *state) applyDeadSteps(r *flow.DeadSteps) {
	q := st.queues[r.Generation]
	if q == nil {
		return
	}
	st.hasFlows = true
	q.flows.ApplyDeadSteps(r)
	st.noteDeadSteps()
}

// noteDeadSteps updates the flags that say whether any queue remembers a dead step of a flow. Publishes read them
// without the lock, and look for redriven copies only while one can arrive.
func (st *state) noteDeadSteps() {
	found, expectsCopies := false, false
	for _, q := range st.queues {
		found = found || q.flows.Batches.DeadSteps() > 0
		expectsCopies = expectsCopies || q.flows.Batches.ExpectsCopies()
	}
	st.part.flows.HasDeadSteps.Store(found)
	st.part.flows.ExpectsCopies.Store(expectsCopies)
}

// forgetDeadSteps makes each queue forget its old dead steps, so that their memory does not grow forever, and appends
// the records of that.
func (p *Core) forgetDeadSteps() {
	if !p.flows.HasDeadSteps.Load() {
		return
	}
	st, err := p.openAvailableForChange()
	if err != nil {
		return // the next round of maintenance tries again
	}
	defer st.UnlockAll()
	for _, q := range st.queues {
		q.flows.ForgetDeadSteps()
	}
	st.noteDeadSteps()             // a queue may have been removed
	_, _ = st.appendRecords(false) // it logs a failure, and restores the state
}

// routeCopy handles a message that may be the redriven copy of a dead step of a flow. Only the queue in which the step
// died may continue the flow, so every other queue skips the copy. A queue that the frame names gets it even if only
// other queues remember such a step. If no queue recognizes the message, all of them get it.
func (st *state) routeCopy(offset, fingerprint uint64, counted bool, prelude protocol.Prelude) {
	addressee, addressed := prelude.RedrivenTo()
	var receivers []*queueState
	isCopy := false
	for _, q := range st.queues {
		if addressed && addressee != q.generation {
			continue
		}
		// The handler of a copy may publish it again with all its headers. Running a duplicate is better than losing that job.
		last := q.flows.Batches.LastCopy(fingerprint)
		mayBeFromHandler := last != 0 && q.machine.State(last) == protocol.StateLeased
		verdict := q.flows.Batches.Redriven(offset, fingerprint, counted && !mayBeFromHandler, st.now)
		isCopy = isCopy || verdict != flowstate.NoCopy
		forgotten := verdict == flowstate.NoCopy && prelude.Names(q.spec.Name)
		if verdict == flowstate.Deliver || forgotten {
			receivers = append(receivers, q)
		}
	}
	if !isCopy {
		return
	}
	for _, q := range st.queues {
		if !slices.Contains(receivers, q) {
			// This is done even during a backfill, because after a restart the backfill would not find the copy.
			q.machine.Skip(offset, offset+1)
		}
	}
	st.saved.Dirty, st.copiesArrived = true, true
}

// skipEarlierCopies hides the copies of the other queues' steps from a new queue. The queue's backfill could miss them,
// because their frames need not be marked.
func (q *queueState) skipEarlierCopies() {
	if q.part.partLog.Compacts() { // a copy may have replaced its original
		return
	}
	var copies []flow.Range
	for _, other := range q.state.queues {
		copies = append(copies, other.flows.Batches.Copies()...)
	}
	slices.SortFunc(copies, func(a, b flow.Range) int { return cmp.Compare(a.Base, b.Base) }) // so that Skip only appends
	for _, r := range copies {
		q.machine.Skip(r.Base, r.End)
	}
}
