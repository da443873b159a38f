// Package meter measures a queue for its diagnosis: its rates, its workers, and what became of its messages. Nothing
// here is logged, so a new leader starts from zero.
package meter

import (
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/broker/partition/log/partlog"
	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/storage"
)

// Queue is a Meter with what it reads of its queue. It is valid while the partition's lock is held.
type Queue struct {
	Meter        *Meter
	Machine      *queue.Queue
	Spec         *protocol.SubscriptionSpec
	ExpiredBelow uint64 // the topic's TTL has expired the offsets below this
	Now          int64
	Log          *partlog.Log
	Losses       *Losses
}

// Count adds the decisions of a SETTLE record (acks, failures, expiries and so on) to the queue's statistics.
func (q *Queue) Count(items []protocol.Settled) {
	q.countOutcomes(items, q.Now)
	q.countExpired(items)
	q.countUnreported(items)
	q.countDiscarded(items, q.Now)
}

// EndInterval is called after each periodic sample of the queue, and starts a new interval for its counts and its
// workers. counts is what the queue holds now. It also checks for dead letters that are stuck, and forgets the workers
// that left long ago.
func (q *Queue) EndInterval(counts protocol.QueueCounts) {
	q.Meter.rotate(holdingsOf(counts), q.Now)
	q.noteDying()
	q.Meter.Workers.rotate()
	q.Meter.Workers.forget(q.Now - int64(workerMemory))
}

// deliveryOutcome returns the counter for an item that ends a delivery. ends is false if the item's messages were not
// leased.
func deliveryOutcome(it *protocol.Settled) (line activity.Line, ends bool) {
	if it.Lease == 0 {
		return 0, false
	}
	switch it.Verb {
	case protocol.SettledAcked:
		if strings.HasPrefix(it.Reason, jobwire.NoResultPrefix) {
			return activity.ResultDropped, true
		}
		return activity.DeliveryAcked, true
	case protocol.SettledRetry:
		return activity.DeliveryFailed, true
	case protocol.SettledLost:
		return activity.LeaseLost, true
	case protocol.SettledSnoozed:
		return activity.DeliverySnoozed, true
	case protocol.SettledReleased:
		return activity.DeliveryReleased, true
	case protocol.SettledDying, protocol.SettledDead:
		return activity.DeliveryDied, true
	case protocol.SettledExpired:
		return activity.DeliveryRevoked, true
	}
	return 0, false
}

// jobOutcome returns the counter for an item that takes messages out of the queue.
func (q *Queue) jobOutcome(it *protocol.Settled) (line activity.Line, ends bool) {
	switch queue.CauseOf(it) {
	case queue.CauseAcked:
		return activity.JobAcked, true
	case queue.CauseDead:
		return activity.JobDead, true
	case queue.CauseCancelled:
		return activity.JobCancelled, true
	case queue.CausePurged:
		return activity.JobPurged, true
	case queue.CauseReplaced:
		return activity.JobReplaced, true
	case queue.CauseExpired:
		if q.compacted(it) {
			return activity.JobRemoved, true
		}
		return activity.JobExpired, true
	}
	return 0, false
}

// compacted reports whether an item that is logged as an expiry probably stands for messages that compaction has
// removed. The log does not tell the two apart, so it assumes that for offsets which the topic's time to live has not
// reached, in the part of the log that has gaps.
func (q *Queue) compacted(it *protocol.Settled) bool {
	return it.Base >= q.ExpiredBelow && it.Base < q.Log.Storage.Gaps()
}

// AppendedAt is logread.AppendedAt that remembers its last result, since every description and every scrape asks about
// the oldest job of each partition.
func (m *Meter) AppendedAt(log *storage.Log, offset uint64) int64 {
	if m.aged.at == 0 || m.aged.offset != offset {
		m.aged.offset, m.aged.at = offset, logread.AppendedAt(log, offset)
	}
	return m.aged.at
}

// AgeOf returns the time since the message at an offset was appended. If log is nil or cannot be read, it estimates a
// lower bound from the meter: the longest recent period in which fewer messages were published than now follow that
// offset.
func (q *Queue) AgeOf(log *storage.Log, offset uint64, now int64) time.Duration {
	if log != nil {
		if at := q.Meter.AppendedAt(log, offset); at != 0 {
			return env.Age(at, now)
		}
	}
	for n, end := PastIntervals, q.Machine.End(); n >= 0; n-- {
		if since := q.Meter.Last(n, now); offset+since.published() < end {
			return since.Length
		}
	}
	return 0
}

// ReadFindings adds to r, the queue's diagnosis, the meter's rates for the window and the signs of trouble that do not
// depend on workers, such as discarded jobs and stuck dead letters. An example of a failed or a dead job is included
// only if that has happened recently, or jobs are still retrying.
func (q *Queue) ReadFindings(r *activity.Reading, window *Interval) {
	m, died := q.Meter, window.lines[activity.DeliveryDied]
	r.Rates, r.Recent = window.Rates(), m.Last(1, q.Now).Rates()
	r.Handled, r.HandlerSeconds = window.handled, window.handlerNanos/1e9
	r.LastFinish, r.LastWorker = m.ago(m.finished, q.Now), m.ago(q.Meter.Workers.left, q.Now)
	r.Measured = max(window.Length, time.Second)
	r.Discarded = m.discards.read(q.Log.Number, q.Now)
	r.Longest = m.Longest.read(q.Log.Number, q.Now)
	r.Slowest = max(m.slowest.current, m.slowest.previous)
	r.Unwritten = min(m.unwritten, r.Retrying)
	if window.failed() > died || r.Retrying > 0 {
		r.Failure = m.failure.job(q.Log.Number)
	}
	if died+window.damaged > 0 {
		r.Death = m.death.job(q.Log.Number)
	}
}
