package partition

import (
	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// Sending updates the metrics of the node and the partition for messages that are about to be sent to a consumer. If
// the offsets [from, to) include delayed messages that have just become due, it also measures how late they are
// delivered. Only that measurement takes a lock.
func (p *Core) Sending(from, to, records uint64, bytes int64) {
	c := &p.rt.Counts
	c.SentRecords.Add(records)
	c.SentBytes.Add(uint64(bytes))
	p.appender.Flow.SentRecords.Add(records)
	p.appender.Flow.SentBytes.Add(uint64(bytes))
	p.delays.Sending(from, to)
}

// Flow counts what passed through the partition since it was opened.
func (p *Core) Flow() *metrics.Flow { return p.appender.Flow }

// oldestReady returns when the oldest ready job was appended, for the metric of a queue's age, or 0 if there is none.
// It is also 0 for the queue dead-letters, whose letters are meant to wait for an operator.
func (q *queueState) oldestReady() int64 {
	if at, ok := q.machine.OldestReady(); ok && q.spec.Name != settingrules.DeadLetterQueue {
		return q.meter.AppendedAt(q.part.log, at)
	}
	return 0
}

// EachQueue gives metrics the counts of each queue and the append time of its oldest ready job, and returns the number
// of delayed batches. It calls wait instead of blocking on the state's lock, and ok is false only if wait gave up. A
// partition that is unavailable or broken has nothing to report, which is not a failure.
func (p *Core) EachQueue(
	wait func() bool, f func(subscription string, c protocol.QueueCounts, w queue.Withdrawals, oldest int64),
) (delayed int, ok bool) {
	log, err := p.partLog.Ready()
	if err != nil {
		return 0, true
	}
	st := p.tryLockState(wait)
	if st == nil {
		return 0, false
	}
	defer st.Unlock()
	if st.broken != nil {
		return 0, true
	}
	end := log.Visible().Offset
	for _, q := range st.queues {
		q.extend(end)
		f(q.spec.Name, q.reportedCounts(), q.machine.Withdrawals(), q.oldestReady())
	}
	return st.delays.Len(), true
}
