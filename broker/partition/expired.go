package partition

import (
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// trimTo makes the queue drop its messages before the offset start, which retention or a trim has removed from the log.
// Unsettled ones end as expired, and the watchers and batches that wait for them are told. Their number is kept in
// q.uncounted, because only retentionHost.Trimmed knows the cause under which metrics count them.
func (q *queueState) trimTo(start uint64) {
	if q.backfill != nil { // trimmed when that ends
		return
	}
	q.filter.Advance(start)
	q.extend(start)
	before := q.machine.Counts()
	q.noteChange(jobwire.OffsetsRemoved, q.machine.Floor(), start)
	q.flows.Batches.Trimming(q.machine.Floor(), start, q.machine)
	q.flows.Batches.Ended(q.machine.Floor(), start)
	q.forgetProgress(0, start)
	q.machine.Trim(start)
	after := q.machine.Counts()
	q.uncounted += after.Expired - before.Expired
	q.meter.Add(activity.JobRemoved, after.Expired-before.Expired)
	q.meter.Add(activity.DeliveryRevoked, before.Leased-after.Leased)
}

// trimStep bounds the offsets that a queue drops while it holds the state's lock. Each may be a lease, or wait for its key.
const trimStep = 16384

// catchUpWithTrim makes the queue drop the messages that were removed from the start of the log. There may be millions,
// so it works in steps and releases the state's lock between them. Meanwhile the queue may lease removed messages,
// which Consumer.Undeliverable takes back.
func (h *queueHandle) catchUpWithTrim() error {
	for {
		more, err := h.trimOnce(h.part.partLog.Start())
		if !more {
			return err
		}
	}
}

// trimOnce makes the queue drop up to trimStep of its messages before start, the new start of the log, and reports
// whether more are left. A queue that is being backfilled has no messages yet, and is trimmed when the backfill ends.
func (h *queueHandle) trimOnce(start uint64) (more bool, err error) {
	p := h.part
	st, err := p.openState()
	if err != nil {
		return false, err
	}
	q := h.locked.In(st)
	if q.removed || q.backfill != nil {
		st.Unlock()
		return false, nil
	}
	end := min(start, q.machine.Floor()+p.rt.ScaledCount(trimStep))
	q.trimTo(end)
	st.unlock(q)
	return end < start, nil
}
