package partition

import (
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/internal/broker/partition/env"
	"github.com/millrace-mq/millrace/internal/message/activity"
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
// letter. ReportExpired logs them. state.mu is held.
func (q *queueState) countDiscarded(items []protocol.Settled, now int64) {
	if q.spec.DeadLetter != protocol.NoDeadLetter {
		return
	}
	for i := range items {
		it := &items[i]
		if it.Verb != protocol.SettledDead {
			continue
		}
		lost := lossCount{messages: uint64(it.Records), partition: q.part.number, offset: it.End() - 1}
		switch {
		case strings.HasPrefix(it.Reason, queue.ReasonRejected):
			lost.rejected = lost.messages
		case !strings.HasPrefix(it.Reason, queue.ReasonMaxAttempts): // it expired or is damaged, which is reported as such
			continue
		}
		d := &q.meter.discards
		if env.Age(d.at, now) > discardMemory {
			d.messages = 0
		}
		*d = discards{messages: d.messages + lost.messages, offset: lost.offset, at: now}
		q.part.rt.Counts.Discarded.Add(lost.messages)
		q.part.rt.discarded.add(queueName{q.part.topic.Name(), q.spec.Name}, lost)
	}
}

// read returns what the diagnosis says of them.
func (d *discards) read(partition uint32, now int64) activity.Discards {
	if d.messages == 0 || env.Age(d.at, now) > discardMemory {
		return activity.Discards{}
	}
	return activity.Discards{Jobs: d.messages, Last: &activity.Job{Partition: partition, Offset: d.offset}, Ago: env.Age(d.at, now)}
}
