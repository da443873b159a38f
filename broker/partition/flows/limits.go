package flows

import (
	"cmp"
	"fmt"

	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/broker/partition/flows/flowstate"
	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/protocol"
)

// This file bounds the memory of open batches. That memory is freed only when their members finish. So once half of the
// limit is used, members are delivered before other jobs, and a member may open a batch of its own even beyond the
// limit.

const (
	// maxBatchMemory is the limit on the open batches of a queue in one partition, in bytes.
	maxBatchMemory = 64 << 20
	// batchSetting names that limit in errors.
	batchSetting = "open_batches"
)

func (q *Queue) batchLimit() int64 { return cmp.Or(q.log.Node.BatchBytes, maxBatchMemory) }

// FinishesBatchesFirst reports whether the members of open batches go before the queue's other jobs. On a full disk, more
// batches would use up the reserve while the open ones hold back retention.
func (q *Queue) FinishesBatchesFirst() bool {
	if q.Batches.Empty() {
		return false
	}
	diskFull := q.appender.DiskFull()
	return diskFull || q.hasManyBatches()
}

// hasManyBatches reports whether the open batches take half of the memory that they may have, by the queue's own limit
// or by the node's budget. The other half is left for the batches that running jobs may still open.
func (q *Queue) hasManyBatches() bool {
	held := q.Batches.OpenBytes()
	return held > q.batchLimit()/2 || q.log.Memory.HalfOverdrawn(budget.Transactions, held)
}

// SetPreferred tells a lease request to deliver the members of open batches before other jobs, if memory or disk space
// is short; see FinishesBatchesFirst. The preference has a position in the list of members, so it must be set again for
// each use of r.
func (q *Queue) SetPreferred(r *queue.LeaseRequest) {
	r.Preferred = nil
	if q.FinishesBatchesFirst() {
		r.Preferred = q.Batches.MembersInOrder(q.owner.Machine()).Next
		r.PreferredAt = q.Batches.ListsMember
	}
}

// admitBatch refuses the batch that a job returns unless there is memory to track it until its callback runs. Open
// batches can only end if their members can finish, so a job that is itself a member gets a higher limit. A member of
// the first batch in line is always admitted, unless the nesting can never fit.
func (q *Queue) admitBatch(job uint64, callback protocol.Frame) error {
	size := flowstate.Size(callback)
	if err := q.checkNesting(q.Batches.NestedBytes(job), size); err != nil {
		return err
	}
	membership := q.Batches.MembershipOf(job)
	if q.Batches.Empty() || membership == flowstate.MemberOfFirst {
		return nil // the new batch becomes the first, so checkNesting bounds what is admitted here
	}
	limit, budgetFull := q.batchLimit(), q.log.Memory.Overdrawn(budget.Transactions)
	if membership == flowstate.Member { // a reserve keeps nested batches running in parallel
		limit += limit / 4
		budgetFull = budgetFull && q.log.Node.Memory.Free() < size
	}
	const hint = "nothing was stored; retry when open batches have ended, whose jobs the queue now delivers first"
	if total := q.Batches.OpenBytes() + size; total > limit {
		return &protocol.Error{Code: protocol.Throttled, Detail: fmt.Sprintf("bytes of the open batches of queue %q in one partition", q.owner.Spec().Name),
			Actual: uint64(total), Limit: uint64(limit), Setting: batchSetting, Hint: hint}
	}
	if budgetFull && q.hasManyBatches() { // a queue with few batches does not wait for those of others
		return &protocol.Error{Code: protocol.Throttled, Setting: budget.Setting, Detail: "open batches fill the broker's memory budget", Hint: hint}
	}
	return nil
}

// checkNesting refuses a new batch if it and the batches that contain it would by themselves exceed the memory limit.
// size is the bytes of the new batch, and around is the bytes of the containing ones. The outer batches cannot end
// before the new one does, so waiting would not help, and the error is not one that clients retry.
func (q *Queue) checkNesting(around, size int64) error {
	limit, setting := q.batchLimit(), batchSetting
	if half := q.log.Node.Memory.Limit() / 2; half < limit {
		limit, setting = half, budget.Setting
	}
	if around == 0 || around+size <= limit {
		return nil
	}
	return &protocol.Error{Code: protocol.TooLarge, Detail: "bytes of a batch and the batches that contain it",
		Actual: uint64(around + size), Limit: uint64(limit), Setting: setting, Hint: "nest fewer batches, or make their callbacks smaller"}
}
