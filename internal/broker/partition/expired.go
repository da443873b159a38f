package partition

import (
	"time"

	"github.com/millrace-mq/millrace/internal/broker/partition/logread"
	"github.com/millrace-mq/millrace/internal/message/activity"
	"github.com/millrace-mq/millrace/internal/message/jobwire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// trimTo expires the messages before start, which the log no longer has. Partition.trimmed counts them. state.mu is held.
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

// RetentionUsed is how close a queue's oldest unsettled message is to each retention limit. Retention may remove the
// message from 1 on. A limit that cannot remove it has 0.
type RetentionUsed struct{ Age, Size float64 }

// EachRetentionUsed calls f for each queue that has an unsettled message which retention can remove. It calls wait
// instead of blocking on state.mu, and does nothing if wait gives up.
func EachRetentionUsed(p *Partition, wait func() bool, f func(subscription string, used RetentionUsed)) {
	s := p.topic.Settings()
	log, err := p.served.Ready()
	if err != nil || s.Cleanup&protocol.CleanupDelete == 0 || s.Policy == protocol.RetainInterest {
		return
	}
	st := &p.state
	for !st.mu.TryLock() {
		if !wait() {
			return
		}
	}
	defer p.unlockState()
	if st.broken != nil {
		return
	}
	for _, q := range st.queues {
		if floor := max(q.machine.Floor(), p.Start()); floor < log.Visible().Offset {
			used := RetentionUsed{Size: sizeUsed(log, floor, s.RetentionBytes)}
			if !q.retains() {
				used.Age = ageUsed(log, floor, s.Retention, p.rt.Now())
			}
			f(q.spec.Name, used)
		}
	}
}

func ageUsed(log *storage.Log, offset uint64, limit time.Duration, now int64) float64 {
	if limit == 0 {
		return 0
	}
	since := logread.AppendedAt(log, offset)
	if since == 0 {
		return 0
	}
	return float64(max(0, now-since)) / float64(limit)
}

// sizeUsed follows the two conditions under which the size limit removes the segment that holds offset.
func sizeUsed(log *storage.Log, offset uint64, limit int64) float64 {
	if limit == 0 {
		return 0
	}
	segment, later := log.SizeAround(offset)
	return min(float64(segment+later)/float64(limit), float64(later)/float64(max(1, newestKept(limit))))
}
