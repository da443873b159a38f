package flows

import (
	"iter"
	"slices"

	"github.com/millrace-mq/millrace/broker/partition/flows/flowstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// A purged part has ended, so its batch would store its callback, which would run without the part's result. A purge
// therefore cancels the batch first.

const reasonPurged = jobwire.ReasonCancelled + " by a purge"

// CancelBeforePurge cancels the batches that wait for unsettled jobs below end. It does a limited amount, and returns the
// offset below which the jobs can be purged.
func (q *Queue) CancelBeforePurge(end uint64) (safeEnd uint64) {
	cancelled := 0
	for part, b := range q.awaiting(end) {
		if cancelled >= batchesPerStep {
			return part
		}
		for waiting := range owingCallbacks(b) {
			q.owner.LogCancellation(waiting.Layout, reasonPurged)
			cancelled++
		}
	}
	return end
}

// CountBeforePurge counts the batches that CancelBeforePurge cancels on its way to end.
func (q *Queue) CountBeforePurge(end uint64) uint64 {
	cancelled := map[*flowstate.Batch]bool{}
	for _, b := range q.awaiting(end) {
		for waiting := range owingCallbacks(b) {
			if cancelled[waiting] {
				break
			}
			cancelled[waiting] = true
		}
	}
	return uint64(len(cancelled))
}

// awaiting yields the batches that wait for unsettled jobs below end, each with the first of those jobs.
func (q *Queue) awaiting(end uint64) iter.Seq2[uint64, *flowstate.Batch] {
	jobs := q.owner.Machine()
	return q.Batches.Waiting(jobs.Floor(), end, jobs)
}

// owingCallbacks yields b and the batches around it, as long as they owe a callback.
func owingCallbacks(b *flowstate.Batch) iter.Seq[*flowstate.Batch] {
	return func(yield func(*flowstate.Batch) bool) {
		for b != nil && b.Stage.OwesCallback() && yield(b) {
			b = b.Outer()
		}
	}
}

// CancelBeforeDiscard cancels the batches that wait for single jobs which are about to be purged. Cancelling a batch
// must not end any other job. So if a batch has further unfinished parts, or is nested in another batch, it changes
// nothing, and returns false with the offset of the job that cannot be purged.
func (q *Queue) CancelBeforeDiscard(offsets []uint64) (refused uint64, ok bool) {
	jobs := q.owner.Machine()
	var parts []uint64
	counts := map[*flowstate.Batch]uint64{}
	for _, job := range slices.Compact(slices.Sorted(slices.Values(offsets))) {
		state, b := jobs.State(job), q.Batches.Owner(job)
		discarded := state == protocol.StateReady || state == protocol.StateRetrying
		if discarded && b != nil && b.Stage.OwesCallback() {
			parts = append(parts, job)
			counts[b]++
		}
	}
	checked := map[*flowstate.Batch]bool{}
	var whole []*flowstate.Batch
	for _, job := range parts {
		b := q.Batches.Owner(job)
		if checked[b] {
			continue
		}
		if b.Outer() != nil || counts[b] < b.Unfinished(jobs) {
			return job, false
		}
		checked[b], whole = true, append(whole, b)
	}
	for _, b := range whole {
		q.owner.LogCancellation(b.Layout, reasonPurged)
	}
	return 0, true
}

// CancelledByPurge reports whether the reason of a cancellation says that the jobs of a batch were purged.
func CancelledByPurge(reason string) bool { return reason == reasonPurged }
