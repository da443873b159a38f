package meter

import (
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/protocol"
)

// discardMemory is how long the diagnosis names discarded messages after the last one. Nothing else is left of them, so
// it is much longer than activity.Window.
const discardMemory = time.Hour

// discards is the messages of a queue that died without a dead letter, since the last pause of discardMemory.
type discards struct {
	messages uint64
	offset   uint64 // of the last one
	at       int64  // when it died, ns since 1970
}

// countDiscarded counts the messages of a SETTLE record that ran out of attempts or were rejected, and get no dead
// letter. Report logs them.
func (q *Queue) countDiscarded(items []protocol.Settled, now int64) {
	if q.Spec.DeadLetter != protocol.NoDeadLetter {
		return
	}
	for i := range items {
		it := &items[i]
		if it.Verb != protocol.SettledDead {
			continue
		}
		lost := lossCount{messages: uint64(it.Records), partition: q.Log.Number, offset: it.End() - 1}
		switch {
		case strings.HasPrefix(it.Reason, queue.ReasonRejected):
			lost.rejected = lost.messages
		// Any other reason means that the message expired or is damaged, which is reported as such.
		case !strings.HasPrefix(it.Reason, queue.ReasonMaxAttempts):
			continue
		}
		d := &q.Meter.discards
		if env.Age(d.at, now) > discardMemory {
			d.messages = 0
		}
		*d = discards{messages: d.messages + lost.messages, offset: lost.offset, at: now}
		q.Log.Node.Counts.Discarded.Add(lost.messages)
		q.Losses.discarded.add(queueName{q.Log.Topic.Name(), q.Spec.Name}, lost)
	}
}

// read returns, for the diagnosis, how many messages the queue has discarded without a dead letter, and which was the
// last. It returns nothing once that is longer ago than discardMemory.
func (d *discards) read(partition uint32, now int64) activity.Discards {
	if d.messages == 0 || env.Age(d.at, now) > discardMemory {
		return activity.Discards{}
	}
	return activity.Discards{Jobs: d.messages, Last: &activity.Job{Partition: partition, Offset: d.offset}, Ago: env.Age(d.at, now)}
}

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

// add counts lost messages of a queue toward its next warning, and keeps the latest as the example.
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

// takeDue returns and resets the counts of lost messages that are to be logged now. A queue is logged at most once in
// lossQuiet, unless final is set. now is a steady time.
func (w *lostWork) takeDue(now int64, final bool) map[queueName]lossCount {
	w.mu.Lock()
	defer w.mu.Unlock()
	due := map[queueName]lossCount{}
	for q, c := range w.queues {
		switch {
		// The queue was logged recently, so its count keeps growing for now.
		case !final && c.quietUntil != 0 && now < c.quietUntil:
		case c.messages == 0: // its quiet time has passed without another loss
			delete(w.queues, q)
		default:
			due[q], w.queues[q] = c, lossCount{quietUntil: now + int64(lossQuiet)}
		}
	}
	return due
}

// Report warns of the unsettled messages that retention removed, and of those that were discarded without a dead
// letter, summed over each queue's partitions. Unless final is set, a queue that was reported within the last minute
// waits for a later call.
func (l *Losses) Report(node *env.Node, final bool) {
	now := node.Clock.Steady()
	for q, c := range l.expired.takeDue(now, final) {
		node.Log.Warn("retention removed messages that a queue had not settled", "topic", q.topic, "subscription", q.subscription, "messages", c.messages)
	}
	for q, c := range l.discarded.takeDue(now, final) {
		last := protocol.Address{Topic: q.topic, Partition: c.partition, Offset: c.offset}
		node.Log.Warn("a queue discarded messages without a dead letter", "topic", q.topic, "subscription", q.subscription,
			"messages", c.messages, "out_of_attempts", c.messages-c.rejected, "rejected", c.rejected, "last", last.String())
	}
}

// Losses collects the messages that the queues of a node have lost, for its log. It is safe for concurrent use.
type Losses struct{ expired, discarded lostWork }

// CountRetention counts unsettled messages that retention has removed.
func (q *Queue) CountRetention(messages uint64) {
	q.Meter.current.expired += messages
	q.Losses.expired.add(queueName{q.Log.Topic.Name(), q.Spec.Name}, lossCount{messages: messages})
}
