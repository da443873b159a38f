package partition

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/broker/partition/filters"
)

// countPatience is how long a rewind reads messages to count those that the queue's filter lets pass.
const countPatience = time.Second

// RewindCountDeadline returns the steady time at which a rewind that arrives now stops counting, in all of its partitions.
func (rt *Runtime) RewindCountDeadline() int64 { return rt.Clock.Steady() + int64(countPatience) }

// countUnmatched corrects the number of messages that a rewind reports for a queue with a filter. It reads the log from
// an offset on, and counts the settled messages that the filter would keep out of the replay. It stops at the deadline
// or at an error, and returns 0 if the pattern changes meanwhile. The rewind's number is then an upper bound.
func (o openedQueue) countUnmatched(ctx context.Context, from uint64, deadline int64) (unmatched uint64) {
	p := o.part
	var step *filters.BacklogStep
	// Each round counts what the last step has read, under the lock, and then reads the next step without it.
	for {
		q, err := o.lock(p.openState)
		if err != nil {
			return unmatched
		}
		if step != nil && !step.UsesPatternOf(&q.filter) {
			q.state.Unlock()
			return 0
		}
		if step != nil {
			unmatched += q.settledAmong(step)
		} else if q.filter.Active() {
			from = max(from, q.firstReplayable())
		}
		end := q.machine.End()
		hasTime := ctx.Err() == nil && p.rt.Clock.Steady() < deadline
		if !q.filter.Active() || from >= end || !hasTime {
			q.state.Unlock()
			return unmatched
		}
		step = filters.NewBacklogStep(q.forScanner(), from)
		q.state.Unlock()
		if from, err = step.Read(p.filters, end); err != nil {
			return unmatched
		}
	}
}

// settledAmong counts the messages in one part of the log that are settled and do not match the queue's filter. step
// has compared that part with the filter. A rewind reports how many settled messages it will deliver again, and
// subtracts these, because the filter keeps them out.
func (q *queueState) settledAmong(step *filters.BacklogStep) (settled uint64) {
	for base, end := range filters.FilteredRanges(new(step.Decisions())) {
		unsettled, _ := q.machine.Unsettled(base, end)
		settled += end - base - unsettled
	}
	return settled
}
