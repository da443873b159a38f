package partition

import (
	"github.com/millrace-mq/millrace/internal/message/activity"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// readObstacles adds to r the jobs and keys that hold up the queue, and how long ready jobs have waited. state.mu is held.
func (q *queueState) readObstacles(r *activity.Reading, log *storage.Log, now int64) {
	defer q.part.state.closeReader()
	if offset, failures := q.machine.MostFailed(now - int64(activity.StuckAfter)); failures >= activity.RepeatedFailures {
		r.Failing = q.describeJob(activity.Job{Offset: offset}, log, now)
	}
	var busiest, blocking activity.Job
	oldest := q.machine.OldestFresh()
	r.BehindKeys = q.machine.EachBusyKey(func(head, first, waiting uint64, failed bool) {
		oldest = min(oldest, first)
		job := activity.Job{Offset: head, Waiting: waiting}
		if job.Outranks(&busiest) {
			busiest = job
		}
		if failed && job.Outranks(&blocking) {
			blocking = job
		}
	})
	if busiest.Waiting > 0 {
		r.Busiest = q.describeJob(busiest, log, now)
	}
	if blocking.Waiting > 0 {
		r.Blocking = q.describeJob(blocking, log, now)
	}
	r.Returned = q.machine.Returned()
	if r.Returned == 0 {
		return
	}
	q.noteReturned(now)
	waited := age(q.meter.returned, now)
	if oldest < q.machine.End() {
		waited = max(waited, age(appendedAt(log, oldest), now))
	}
	r.NotReady = max(0, r.Oldest-waited)
}

// describeJob completes a job that has its offset.
func (q *queueState) describeJob(job activity.Job, log *storage.Log, now int64) *activity.Job {
	job.Partition = q.part.number
	items, _ := q.machine.Peek(protocol.StateAny, job.Offset, 1, nil)
	for _, it := range items {
		job.Failures = it.Attempts
		if it.State == protocol.StateLeased {
			job.Failures, job.HeldFor = max(it.Attempts, 1)-1, age(q.machine.LeasedAt(it.Lease), now)
		}
		job.Deferred = it.State == protocol.StateRetrying
	}
	last, _ := q.machine.LastFailure(job.Offset)
	job.Error = activity.Quote(last.Error)
	if job.Waiting > 0 {
		job.Key = activity.Quote(string(keyAt(q.part.state.reader(log), job.Offset)))
	}
	return &job
}
