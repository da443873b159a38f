package partition

import (
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/partition/logread"
	"github.com/millrace-mq/millrace/internal/message/activity"
	"github.com/millrace-mq/millrace/internal/message/jobwire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// lossQuiet is the least time between two warnings of one kind about one queue.
const lossQuiet = time.Minute

// lostWork counts the messages that queues lost in one way, until they are logged.
//
// Bounds: one entry for each queue that lost messages in the last two lossQuiet.
type lostWork struct {
	mu     sync.Mutex
	queues map[queueName]lossCount
}

type queueName struct{ topic, subscription string }

type lossCount struct {
	messages   uint64 // not logged yet
	quietUntil int64  // steady time

	// only for discarded messages
	rejected  uint64 // of messages; the others ran out of attempts
	partition uint32 // of the last one
	offset    uint64
}

func (w *lostWork) add(q queueName, lost lossCount) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.queues == nil {
		w.queues = make(map[queueName]lossCount)
	}
	before := w.queues[q]
	lost.messages += before.messages
	lost.rejected += before.rejected
	lost.quietUntil = before.quietUntil
	w.queues[q] = lost
}

// takeDue returns the counts that are to be logged at a steady time.
func (w *lostWork) takeDue(now int64, final bool) map[queueName]lossCount {
	w.mu.Lock()
	defer w.mu.Unlock()
	due := map[queueName]lossCount{}
	for q, c := range w.queues {
		switch {
		case !final && c.quietUntil != 0 && now < c.quietUntil:
		case c.messages == 0:
			delete(w.queues, q)
		default:
			due[q], w.queues[q] = c, lossCount{quietUntil: now + int64(lossQuiet)}
		}
	}
	return due
}

// ReportExpired warns of the unsettled messages that retention removed, and of those that were discarded without a dead
// letter, summed over each queue's partitions. Unless final is set, a queue that was reported within the last minute
// waits for a later call.
func (rt *Runtime) ReportExpired(final bool) {
	now := rt.Clock.Steady()
	for q, c := range rt.expired.takeDue(now, final) {
		rt.Log.Warn("retention removed messages that a queue had not settled", "topic", q.topic, "subscription", q.subscription, "messages", c.messages)
	}
	for q, c := range rt.discarded.takeDue(now, final) {
		last := protocol.Address{Topic: q.topic, Partition: c.partition, Offset: c.offset}
		rt.Log.Warn("a queue discarded messages without a dead letter", "topic", q.topic, "subscription", q.subscription,
			"messages", c.messages, "out_of_attempts", c.messages-c.rejected, "rejected", c.rejected, "last", last.String())
	}
}

// trimTo expires the messages before start, which the log no longer has. Partition.trimmed counts them. state.mu is held.
func (q *queueState) trimTo(start uint64) {
	if q.backfill != nil { // trimmed when that ends
		return
	}
	q.extend(start)
	before := q.machine.Counts()
	q.noteChange(jobwire.OffsetsRemoved, q.machine.Floor(), start)
	q.batches.Ended(q.machine.Floor(), start)
	q.forgetProgress(0, start)
	q.machine.Trim(start)
	after := q.machine.Counts()
	q.uncounted += after.Expired - before.Expired
	q.meter.current.lines[activity.JobRemoved] += after.Expired - before.Expired
	q.meter.current.lines[activity.DeliveryRevoked] += before.Leased - after.Leased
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
