package partition

import (
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/internal/message/activity"
	"github.com/millrace-mq/millrace/internal/message/jobwire"
	"github.com/millrace-mq/millrace/protocol"
)

// meter measures one queue in one partition. It is not logged, so a new leader starts a new one. Times are ns since
// 1970. It is guarded by state.mu.
type meter struct {
	began    int64
	rotated  int64  // when current began
	end      uint64 // the visible offset at that time, plus the messages skipped since
	finished int64  // when a message was last acked or rejected; 0 = never
	returned int64  // since when the queue has had returned messages without a break; 0 = it has none, 1 = before began
	current  tally
	past     *[pastIntervals]interval // the newest first; nil = nothing happened in them

	failure, death typicalError
	discards       discards
	slowest        slowestJob
	firstDying     uint64 // at the last sample, plus 1; 0 = none
	unwritten      uint64 // see noteDying
}

const pastIntervals = int(activity.Window/activity.Interval) - 1

// tally counts messages.
type tally struct {
	published, acked, dead, failed, lost, expired, snoozed, handled uint64
	released, withdrawn, superseded, damaged, cancelled             uint64
	handlerNanos                                                    float64
}

type interval struct {
	tally
	length time.Duration
}

// begin starts the meter unless it runs already. Messages before end do not count as published.
func (m *meter) begin(end uint64, now int64) {
	if m.began == 0 {
		*m = meter{began: now, rotated: now, end: end, returned: 1}
	}
}

// count adds the outcomes of a SETTLE record.
func (m *meter) count(items []protocol.Settled, now int64) {
	t := &m.current
	for i := range items {
		it := &items[i]
		n := uint64(it.Records)
		switch it.Verb {
		case protocol.SettledAcked:
			t.acked, m.finished = t.acked+n, now
		case protocol.SettledSnoozed:
			t.snoozed += n
		case protocol.SettledRetry:
			t.failed += n
			m.failure.add(it)
		case protocol.SettledReleased:
			if it.Lease != 0 {
				t.released += n
			}
		case protocol.SettledLost:
			t.failed, t.lost = t.failed+n, t.lost+n
			m.failure.add(it)
		case protocol.SettledDying, protocol.SettledDead:
			if it.Lease == 0 { // no attempt ended: it expired, or its dead letter was written
				continue
			}
			t.failed, t.dead, m.finished = t.failed+n, t.dead+n, now
			m.death.add(it)
			if strings.HasSuffix(it.Reason, queue.ReasonLost) {
				t.lost += n
			}
		}
	}
}

// countExpired adds the messages of a SETTLE record that outlived their time to live or the retention.
func (q *queueState) countExpired(items []protocol.Settled) {
	for i := range items {
		it, expired := &items[i], false
		switch it.Verb {
		case protocol.SettledExpired:
			compacted := it.Base >= q.below && it.Base < q.part.log.Gaps()
			expired = !compacted && !queue.Withdrawn(it.Reason)
		case protocol.SettledDying:
			expired = strings.HasPrefix(it.Reason, queue.ReasonExpired)
		case protocol.SettledDead: // with a dead letter, it was counted when it was dying
			expired = strings.HasPrefix(it.Reason, queue.ReasonExpired) && q.spec.DeadLetter == protocol.NoDeadLetter
		}
		if expired {
			q.meter.current.expired += uint64(it.Records)
		}
	}
}

// reasonDamaged is the reason of messages that die because they cannot be read.
const reasonDamaged = "corrupt"

// countUnreported adds the other outcomes of a SETTLE record that no worker has reported.
func (q *queueState) countUnreported(items []protocol.Settled) {
	t := &q.meter.current
	for i := range items {
		it := &items[i]
		n := uint64(it.Records)
		dies := it.Verb == protocol.SettledDying || it.Verb == protocol.SettledDead && q.spec.DeadLetter == protocol.NoDeadLetter
		switch {
		case it.Verb == protocol.SettledLost:
			if w := q.workers.byName[q.machine.LastHolder(it.Base)]; w != nil {
				w.recent[0].Failed += n
			}
		case it.Verb == protocol.SettledExpired && strings.HasPrefix(it.Reason, jobwire.ReasonCancelled):
			t.withdrawn += n
			t.cancelled += n
		case it.Verb == protocol.SettledExpired && strings.HasPrefix(it.Reason, queue.ReasonPurged),
			dies && it.Lease == 0 && strings.HasPrefix(it.Reason, queue.ReasonRejected):
			t.withdrawn += n
		case it.Verb == protocol.SettledExpired && strings.HasPrefix(it.Reason, jobwire.ReasonSuperseded):
			t.superseded += n
		case it.Verb == protocol.SettledDead && it.Lease == 0 && it.Reason == reasonDamaged:
			t.damaged += n
			q.meter.death.add(it)
		}
	}
}

// noteReturned keeps meter.returned current after a change of the queue.
func (q *queueState) noteReturned(now int64) {
	if q.machine.Returned() == 0 {
		q.meter.returned = 0
	} else if q.meter.returned == 0 {
		q.meter.returned = now
	}
}

// skip keeps appended messages that are for another queue from counting as published.
func (m *meter) skip(base, end uint64) {
	if base >= m.end { // otherwise they are older than the meter
		m.end += end - base
	}
}

// rotate ends the current interval.
func (m *meter) rotate(end uint64, now int64) {
	ended := m.running(end, now)
	m.failure.votes /= 2
	m.death.votes /= 2
	m.current, m.end, m.rotated = tally{}, max(m.end, end), now
	if m.past == nil && ended.tally == (tally{}) {
		return
	}
	if m.past == nil {
		m.past = new([pastIntervals]interval)
		for i := range m.past {
			m.past[i].length = activity.Interval
		}
	}
	copy(m.past[1:], m.past[:])
	m.past[0] = ended
	for i := range m.past {
		if m.past[i].tally != (tally{}) {
			return
		}
	}
	m.past = nil
}

// running returns the current interval.
func (m *meter) running(end uint64, now int64) interval {
	i := interval{m.current, age(m.rotated, now)}
	i.published = end - min(end, m.end)
	return i
}

// last returns the sum of the current interval and the n before it.
func (m *meter) last(n int, end uint64, now int64) interval {
	sum := m.running(end, now)
	for i := range n {
		if m.past == nil {
			sum.length += activity.Interval
			continue
		}
		p := &m.past[i]
		sum = interval{tally{sum.published + p.published, sum.acked + p.acked, sum.dead + p.dead, sum.failed + p.failed, sum.lost + p.lost,
			sum.expired + p.expired, sum.snoozed + p.snoozed, sum.handled + p.handled,
			sum.released + p.released, sum.withdrawn + p.withdrawn, sum.superseded + p.superseded, sum.damaged + p.damaged, sum.cancelled + p.cancelled, sum.handlerNanos + p.handlerNanos}, sum.length + p.length}
	}
	sum.length = min(sum.length, age(m.began, now))
	return sum
}

func (i interval) rates() activity.Rates {
	seconds := max(i.length, time.Second).Seconds()
	return activity.Rates{Published: float64(i.published) / seconds, Acked: float64(i.acked) / seconds, Dead: float64(i.dead) / seconds,
		Failed: float64(i.failed) / seconds, Lost: float64(i.lost) / seconds, Expired: float64(i.expired) / seconds, Snoozed: float64(i.snoozed) / seconds,
		Released: float64(i.released) / seconds, Withdrawn: float64(i.withdrawn) / seconds, Superseded: float64(i.superseded) / seconds, Damaged: float64(i.damaged) / seconds,
		Cancelled: float64(i.cancelled) / seconds}
}

// ago returns the time since an event, which is 0 if the meter has not seen it.
func (m *meter) ago(event, now int64) activity.Ago {
	if event == 0 {
		return activity.Ago{Time: age(m.began, now)}
	}
	return activity.Ago{Time: age(event, now), Known: true}
}

// shift follows a clock step.
func (m *meter) shift(by int64) {
	m.began, m.rotated = m.began+by, m.rotated+by
	if m.returned > 1 {
		m.returned += by
	}
	if m.finished != 0 {
		m.finished += by
	}
	m.discards.at += by
}

func age(since, now int64) time.Duration { return time.Duration(max(0, now-since)) }
