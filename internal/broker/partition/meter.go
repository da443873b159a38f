package partition

import (
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/internal/broker/partition/env"
	"github.com/millrace-mq/millrace/internal/message/activity"
	"github.com/millrace-mq/millrace/protocol"
)

// meter measures one queue in one partition. It is not logged, so a new leader starts a new one. Times are ns since
// 1970. It is guarded by state.mu.
type meter struct {
	began    int64
	rotated  int64    // when current began
	opening  holdings // at that time
	finished int64    // when a message was last acked or rejected; 0 = never
	returned int64    // since when the queue has had returned messages without a break; 0 = it has none, 1 = before began
	current  tally
	past     *[pastIntervals]interval // the newest first; nil = nothing happened in them

	// Messages that the broker has appended itself, and that are not visible to the queue yet.
	comingDue, comingScheduled uint64

	failure, death typicalError
	dropped        typicalError // of results
	discards       discards
	slowest        slowestJob
	longest        longestChain
	firstDying     uint64 // at the last sample, plus 1; 0 = none
	unwritten      uint64 // see noteDying
}

const pastIntervals = int(activity.Window/activity.Interval) - 1

// tally counts messages.
type tally struct {
	lines [activity.QueueEvents]uint64

	// The rates count a message when it starts dying, and by the cause. The lines count it as dead when it has left.
	lostLast, expired, rejected, damaged uint64

	handled      uint64
	handlerNanos float64
}

func (t *tally) add(o *tally) {
	for line, n := range o.lines {
		t.lines[line] += n
	}
	t.lostLast += o.lostLast
	t.expired += o.expired
	t.rejected += o.rejected
	t.damaged += o.damaged
	t.handled += o.handled
	t.handlerNanos += o.handlerNanos
}

func (t *tally) published() uint64 {
	return t.lines[activity.Stored] + t.lines[activity.Scheduled] + t.lines[activity.BecameDue]
}

func (t *tally) failed() uint64 {
	return t.lines[activity.DeliveryFailed] + t.lines[activity.LeaseLost] + t.lines[activity.DeliveryDied]
}

func (t *tally) withdrawn() uint64 {
	return t.lines[activity.JobCancelled] + t.lines[activity.JobPurged] + t.rejected
}

// holdings are the unsettled messages of a queue at one time.
type holdings struct{ backlog, leased uint64 }

func holdingsOf(c protocol.QueueCounts) holdings {
	return holdings{backlog: c.Ready + c.Leased + c.Retrying, leased: c.Leased}
}

type interval struct {
	tally
	opening holdings
	length  time.Duration
}

// restartMeter starts to count from the queue's present state. It is called whenever that state did not follow from what
// the meter has counted, as after a replay. state.mu is held.
func (q *queueState) restartMeter() {
	m, now := &q.meter, q.part.state.now
	if m.began == 0 {
		m.returned = 1
	}
	m.began, m.rotated, m.opening = now, now, holdingsOf(q.counts())
	m.current, m.past = tally{}, nil
	m.comingDue, m.comingScheduled = 0, 0
}

// enter counts messages that have become ready for the first time.
func (m *meter) enter(n uint64) {
	due := min(n, m.comingDue)
	scheduled := min(n-due, m.comingScheduled)
	m.comingDue -= due
	m.comingScheduled -= scheduled
	m.current.lines[activity.BecameDue] += due
	m.current.lines[activity.Scheduled] += scheduled
	m.current.lines[activity.Stored] += n - due - scheduled
}

// countOutcomes adds the items of a SETTLE record to the meter. state.mu is held.
func (q *queueState) countOutcomes(items []protocol.Settled, now int64) {
	m := &q.meter
	for i := range items {
		it := &items[i]
		n := uint64(it.Records)
		if line, ends := q.jobOutcome(it); ends {
			m.current.lines[line] += n
		}
		if it.Verb == protocol.SettledAcked {
			m.finished = now
		}
		line, ends := deliveryOutcome(it)
		if !ends {
			continue
		}
		m.current.lines[line] += n
		switch line {
		case activity.ResultDropped:
			m.dropped.add(it)
		case activity.DeliveryFailed, activity.LeaseLost:
			m.failure.add(it)
		case activity.DeliveryDied:
			m.finished = now
			m.death.add(it)
			if strings.HasSuffix(it.Reason, queue.ReasonLost) {
				m.current.lostLast += n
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
			expired = !q.compacted(it) && !queue.Withdrawn(it.Reason)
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
		case dies && it.Lease == 0 && strings.HasPrefix(it.Reason, queue.ReasonRejected):
			t.rejected += n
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

// rotate ends the current interval. closing is what the queue holds now.
func (m *meter) rotate(closing holdings, now int64) {
	ended := m.running(now)
	m.failure.votes /= 2
	m.death.votes /= 2
	m.dropped.votes /= 2
	m.current, m.opening, m.rotated = tally{}, closing, now
	if m.past == nil && ended.tally == (tally{}) {
		return
	}
	if m.past == nil {
		m.past = new([pastIntervals]interval)
		for i := range m.past {
			m.past[i] = interval{opening: ended.opening, length: activity.Interval}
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
func (m *meter) running(now int64) interval {
	return interval{tally: m.current, opening: m.opening, length: env.Age(m.rotated, now)}
}

// last returns the sum of the current interval and the n before it.
func (m *meter) last(n int, now int64) interval {
	sum := m.running(now)
	for i := range n {
		if m.past == nil {
			sum.length += activity.Interval
			continue
		}
		earlier := &m.past[i]
		sum.add(&earlier.tally)
		sum.opening = earlier.opening
		sum.length += earlier.length
	}
	sum.length = min(sum.length, env.Age(m.began, now))
	return sum
}

func (i interval) rates() activity.Rates {
	seconds := max(i.length, time.Second).Seconds()
	rate := func(n uint64) float64 { return float64(n) / seconds }
	return activity.Rates{
		Published:  rate(i.published()),
		Acked:      rate(i.lines[activity.JobAcked]),
		Dead:       rate(i.lines[activity.DeliveryDied]),
		Failed:     rate(i.failed()),
		Lost:       rate(i.lines[activity.LeaseLost] + i.lostLast),
		Expired:    rate(i.expired),
		Snoozed:    rate(i.lines[activity.DeliverySnoozed]),
		Released:   rate(i.lines[activity.DeliveryReleased]),
		Withdrawn:  rate(i.withdrawn()),
		Superseded: rate(i.lines[activity.JobReplaced]),
		Damaged:    rate(i.damaged),
		Cancelled:  rate(i.lines[activity.JobCancelled]),
	}
}

// ago returns the time since an event, which is 0 if the meter has not seen it.
func (m *meter) ago(event, now int64) activity.Ago {
	if event == 0 {
		return activity.Ago{Time: env.Age(m.began, now)}
	}
	return activity.Ago{Time: env.Age(event, now), Known: true}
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
	m.longest.at += by
}
