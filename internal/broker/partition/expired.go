package partition

import (
	"github.com/millrace-mq/millrace/internal/message/activity"
	"github.com/millrace-mq/millrace/internal/message/jobwire"
	"github.com/millrace-mq/millrace/storage"
)

// trimTo expires the messages before start, which the log no longer has. retentionHost.Trimmed counts them. state.mu is held.
func (q *queueState) trimTo(start uint64) {
	if q.backfill != nil { // trimmed when that ends
		return
	}
	q.extend(start)
	before := q.machine.Counts()
	q.noteChange(jobwire.OffsetsRemoved, q.machine.Floor(), start)
	q.flows.Batches.Ended(q.machine.Floor(), start)
	q.forgetProgress(0, start)
	q.machine.Trim(start)
	after := q.machine.Counts()
	q.uncounted += after.Expired - before.Expired
	q.meter.Add(activity.JobRemoved, after.Expired-before.Expired)
	q.meter.Add(activity.DeliveryRevoked, before.Leased-after.Leased)
}

// trimStep bounds the offsets that a queue drops while it holds state.mu. Each may be a lease, or wait for its key.
const trimStep = 16384

// catchUpWithTrim is trimTo the start of the log, in steps. Meanwhile the queue may lease removed messages, which
// Consumer.Undeliverable takes back. state.mu is not held.
func (q *queueState) catchUpWithTrim(log *storage.Log) error {
	for {
		more, err := q.trimOnce(log, q.part.Start())
		if !more {
			return err
		}
	}
}

// trimOnce does one step towards start, and reports whether another is needed. state.mu is not held.
func (q *queueState) trimOnce(log *storage.Log, start uint64) (more bool, err error) {
	p := q.part
	if _, err := p.openState(log); err != nil {
		return false, err
	}
	if q.removed || q.backfill != nil {
		p.unlockState()
		return false, nil
	}
	end := min(start, q.machine.Floor()+p.rt.ScaledCount(trimStep))
	q.trimTo(end)
	p.unlockState(q)
	return end < start, nil
}
