package meter

import (
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// Meter counts what happens to the messages of one queue in one partition, so that its diagnosis can describe the last
// minute. It keeps the counts in a few intervals, of which the oldest is dropped in turn. It is not logged, so a new
// leader starts a new one. Times are ns since 1970.
type Meter struct {
	began    int64
	rotated  int64    // when current began
	opening  holdings // at that time
	finished int64    // when a message was last acked or rejected; 0 = never
	Returned int64    // since when the queue has had returned messages without a break; 0 = it has none, 1 = before began
	current  tally
	past     *[PastIntervals]Interval // the newest first; nil = nothing happened in them

	// Messages that the broker has appended itself, and that are not visible to the queue yet.
	ComingDue, ComingScheduled uint64

	Workers workers

	failure, death typicalError
	dropped        typicalError // of results
	discards       discards
	slowest        slowestJob
	Longest        longestChain
	firstDying     uint64 // at the last sample, plus 1; 0 = none
	unwritten      uint64 // see noteDying

	aged struct { // the last result of AppendedAt
		offset uint64
		at     int64 // 0 = none
	}
}

// PastIntervals is how many ended intervals make activity.Window, with the current one.
const PastIntervals = int(activity.Window/activity.Interval) - 1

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

// Interval is what a Meter has counted over some time.
type Interval struct {
	tally
	opening holdings
	Length  time.Duration
}

// Enter counts messages that have become ready for the first time. The queue cannot tell where they came from, so those
// that the broker has announced in ComingDue and ComingScheduled are counted first, and the rest as published.
func (m *Meter) Enter(n uint64) {
	due := min(n, m.ComingDue)
	scheduled := min(n-due, m.ComingScheduled)
	m.ComingDue -= due
	m.ComingScheduled -= scheduled
	m.current.lines[activity.BecameDue] += due
	m.current.lines[activity.Scheduled] += scheduled
	m.current.lines[activity.Stored] += n - due - scheduled
}

// KeepOut counts n messages that the queue's filter has kept out. Some may be delayed or scheduled messages that the
// broker had announced, and those are no longer expected. It is called after Enter has counted the messages that
// passed.
func (m *Meter) KeepOut(n uint64) {
	due := min(n, m.ComingDue)
	m.ComingDue -= due
	m.ComingScheduled -= min(n-due, m.ComingScheduled)
	m.current.lines[activity.Filtered] += n
}

// countOutcomes counts the items of a SETTLE record. An item can end a job, a delivery, or both, and each has its own
// counters. Failures also vote for the example that the diagnosis shows.
func (q *Queue) countOutcomes(items []protocol.Settled, now int64) {
	m := q.Meter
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
func (q *Queue) countExpired(items []protocol.Settled) {
	for i := range items {
		it, expired := &items[i], false
		switch it.Verb {
		case protocol.SettledExpired:
			expired = !q.compacted(it) && !queue.Withdrawn(it.Reason)
			if q.lostToThinning(it) {
				q.Log.Node.Counts.ExpiredRetention.Add(uint64(it.Records))
				q.CountRetention(uint64(it.Records))
			}
		case protocol.SettledDying:
			expired = strings.HasPrefix(it.Reason, queue.ReasonExpired)
		// If the queue keeps dead letters, the message was already counted when it was dying.
		case protocol.SettledDead:
			expired = strings.HasPrefix(it.Reason, queue.ReasonExpired) && q.Spec.DeadLetter == protocol.NoDeadLetter
		}
		if expired {
			q.Meter.current.expired += uint64(it.Records)
		}
	}
}

// lostToThinning reports whether an expiry stands for jobs that a thinning has removed. A queue with retain loses none. It
// meets such gaps only if it was created or rewound afterwards.
func (q *Queue) lostToThinning(it *protocol.Settled) bool {
	isGap := it.Base < q.Log.Thinned() && it.Reason == "" && q.compacted(it)
	return isGap && !settingrules.Retains(q.Log.Topic.ShareMark(q.Machine.Generation()), q.Spec)
}

// ReasonDamaged is the reason of messages that die because they cannot be read.
const ReasonDamaged = "corrupt"

// countUnreported counts the outcomes in a SETTLE record that did not come from a worker: leases that expired, jobs
// that an operator made dead letters, and messages that could not be read.
func (q *Queue) countUnreported(items []protocol.Settled) {
	t := &q.Meter.current
	for i := range items {
		it := &items[i]
		n := uint64(it.Records)
		dies := it.Verb == protocol.SettledDying || it.Verb == protocol.SettledDead && q.Spec.DeadLetter == protocol.NoDeadLetter
		switch {
		case it.Verb == protocol.SettledLost:
			if w := q.Meter.Workers.byName[q.Machine.LastHolder(it.Base)]; w != nil {
				w.recent[0].Failed += n
			}
		case dies && it.Lease == 0 && strings.HasPrefix(it.Reason, queue.ReasonRejected):
			t.rejected += n
		case it.Verb == protocol.SettledDead && it.Lease == 0 && it.Reason == ReasonDamaged:
			t.damaged += n
			q.Meter.death.add(it)
		}
	}
}

// rotate ends the current interval and starts the next. closing is what the queue holds now. Most queues are idle, so
// the past intervals are allocated only while one of them has counted something.
func (m *Meter) rotate(closing holdings, now int64) {
	ended := m.running(now)
	// Old votes fade, so that a new cause can take over as the example in the diagnosis.
	m.failure.votes /= 2
	m.death.votes /= 2
	m.dropped.votes /= 2
	m.current, m.opening, m.rotated = tally{}, closing, now
	if m.past == nil && ended.tally == (tally{}) {
		return
	}
	if m.past == nil {
		m.past = new([PastIntervals]Interval)
		for i := range m.past {
			m.past[i] = Interval{opening: ended.opening, Length: activity.Interval}
		}
	}
	copy(m.past[1:], m.past[:])
	m.past[0] = ended
	// Free the past intervals if none of them has counted anything.
	for i := range m.past {
		if m.past[i].tally != (tally{}) {
			return
		}
	}
	m.past = nil
}

// running returns the current interval.
func (m *Meter) running(now int64) Interval {
	return Interval{tally: m.current, opening: m.opening, Length: env.Age(m.rotated, now)}
}

// Last returns what was counted in the current interval and the n before it, with the time that this covers. An idle
// queue keeps no past intervals, which then count as empty. The time is never longer than the meter has run, so that a
// new queue's rates are not too low.
func (m *Meter) Last(n int, now int64) Interval {
	sum := m.running(now)
	for i := range n {
		if m.past == nil {
			sum.Length += activity.Interval
			continue
		}
		earlier := &m.past[i]
		sum.add(&earlier.tally)
		sum.opening = earlier.opening
		sum.Length += earlier.Length
	}
	sum.Length = min(sum.Length, env.Age(m.began, now))
	return sum
}

// Rates returns the counts for each second.
func (i Interval) Rates() activity.Rates {
	seconds := max(i.Length, time.Second).Seconds()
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

// ago returns how long ago an event happened, given its time. A time of 0 means that the meter has not seen it, and the
// result is then only a lower bound: the time since the meter started.
func (m *Meter) ago(event, now int64) activity.Ago {
	if event == 0 {
		return activity.Ago{Time: env.Age(m.began, now)}
	}
	return activity.Ago{Time: env.Age(event, now), Known: true}
}

// Shift moves the meter's times after the system clock was set by that many ns.
func (m *Meter) Shift(by int64) {
	m.began, m.rotated = m.began+by, m.rotated+by
	if m.Returned > 1 {
		m.Returned += by
	}
	if m.finished != 0 {
		m.finished += by
	}
	m.Workers.shift(by)
	m.discards.at += by
	m.Longest.at += by
}

// Restart discards what was counted, and starts again from the queue's present counts. It is called when those have
// changed without the meter seeing it, as after a replay of the log, so that the change does not look like traffic. On
// the first call, it is unknown since when jobs have been back for another attempt, which Returned = 1 records.
func (m *Meter) Restart(counts protocol.QueueCounts, now int64) {
	if m.began == 0 {
		m.Returned = 1
	}
	m.began, m.rotated, m.opening = now, now, holdingsOf(counts)
	m.current, m.past = tally{}, nil
	m.ComingDue, m.ComingScheduled = 0, 0
}

// Add counts messages under one of the counters of the queue's account.
func (m *Meter) Add(line activity.Line, messages uint64) { m.current.lines[line] += messages }

// HasPast reports whether it has allocated its past intervals.
func (m *Meter) HasPast() bool { return m.past != nil }

// HasLosses reports whether a delivery has failed, or a message has left without being worked.
func (i Interval) HasLosses() bool { return i.failed()+i.expired+i.withdrawn()+i.damaged > 0 }

// Ended is the number of deliveries that have ended.
func (i Interval) Ended() uint64 {
	return i.lines[activity.JobAcked] + i.failed() + i.lines[activity.DeliverySnoozed]
}

// Account returns the interval's counts for the queue's diagnosis, together with the backlog and the leases at its
// start, from which the counts lead to the present state.
func (i Interval) Account() (c activity.Counts) {
	copy(c[:], i.lines[:])
	c[activity.BacklogBefore], c[activity.LeasedBefore] = i.opening.backlog, i.opening.leased
	return c
}

// DroppedResult returns an example of the jobs whose results were not stored.
func (m *Meter) DroppedResult(partition uint32) *activity.Job { return m.dropped.job(partition) }

// NoteReturned is called after each change of the queue. It keeps m.Returned at the time since which the queue has
// always had returned jobs, those that are ready again after a delivery. The diagnosis uses that time for how long they
// have waited, because their age would include the earlier attempts.
func (m *Meter) NoteReturned(machine *queue.Queue, now int64) {
	if machine.Returned() == 0 {
		m.Returned = 0
	} else if m.Returned == 0 {
		m.Returned = now
	}
}
