package partition

import (
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/message/jobwire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// expiredQuiet is the least time between two warnings about one queue.
const expiredQuiet = time.Minute

// expiredWork counts the unsettled messages that retention removed until they are logged.
//
// Bounds: one entry for each queue that lost messages in the last two expiredQuiet.
type expiredWork struct {
	mu     sync.Mutex
	queues map[queueName]expiredCount
}

type queueName struct{ topic, subscription string }

type expiredCount struct {
	messages   uint64 // not logged yet
	quietUntil int64  // steady time
}

func (e *expiredWork) add(q queueName, messages uint64) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.queues == nil {
		e.queues = make(map[queueName]expiredCount)
	}
	c := e.queues[q]
	c.messages += messages
	e.queues[q] = c
}

// ReportExpired warns of the unsettled messages that retention removed, summed over each queue's partitions. Unless
// final is set, a queue that was reported within the last minute waits for a later call.
func (rt *Runtime) ReportExpired(final bool) {
	e, now, due := &rt.expired, rt.Clock.Steady(), map[queueName]uint64{}
	e.mu.Lock()
	for q, c := range e.queues {
		switch {
		case !final && c.quietUntil != 0 && now < c.quietUntil:
		case c.messages == 0:
			delete(e.queues, q)
		default:
			due[q], e.queues[q] = c.messages, expiredCount{quietUntil: now + int64(expiredQuiet)}
		}
	}
	e.mu.Unlock()
	for q, messages := range due {
		rt.Log.Warn("retention removed messages that a queue had not settled", "topic", q.topic, "subscription", q.subscription, "messages", messages)
	}
}

// trimTo expires the messages before start, which the log no longer has. Partition.trimmed counts them. state.mu is held.
func (q *queueState) trimTo(start uint64) {
	before := q.machine.Counts().Expired
	q.noteChange(jobwire.OffsetsRemoved, q.machine.Floor(), start)
	q.machine.Trim(start)
	q.uncounted += q.machine.Counts().Expired - before
}

// RetentionUsed is how close a queue's oldest unsettled message is to each retention limit. Retention may remove the
// message from 1 on. A limit that cannot remove it has 0.
type RetentionUsed struct{ Age, Size float64 }

// EachRetentionUsed calls f for each queue that has an unsettled message which retention can remove. It calls wait
// instead of blocking on state.mu, and does nothing if wait gives up.
func EachRetentionUsed(p *Partition, wait func() bool, f func(subscription string, used RetentionUsed)) {
	s := p.topic.Settings()
	log, err := p.ready()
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
	since := appendedAt(log, offset)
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
