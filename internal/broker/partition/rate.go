package partition

import (
	"math"
	"time"

	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/internal/broker/partition/env"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	// shortestRateWait keeps a high rate from waking the scheduler for every message, ns.
	shortestRateWait = int64(5 * time.Millisecond)
	// stalledCommit is how long a lease may wait for its commit before a queue with a rate stops leasing, ns. The
	// leases would otherwise pile up, and be delivered all at once.
	stalledCommit = int64(250 * time.Millisecond)
)

// limiter is a token bucket: in partition 0 for the whole rate of a queue, and while that cannot be shared, in each
// partition for an equal part. The zero value is full. It is not logged.
// Times are ns since 1970. It is guarded by state.mu.
type limiter struct {
	perDay uint64 // of the whole queue; 0 = no limit
	tokens float64
	filled int64 // when tokens was computed

	wake    int64 // when the consumers that it last held back may lease
	waiting bool  // they have not been woken yet

	laneWakes [protocol.Lanes]int64 // like wake, for a lane that the shared bucket has refused; 0 = it is not held back
	demands   *demands              // in partition 0: replaces line in a queue with fair or strict_lanes

	line       []rateTurn // in partition 0: those that wait for tokens, the first to be served first
	refused    int64      // when the shared bucket last had no token for this partition
	reserve    int        // tokens drawn ahead from the shared bucket
	aloneUntil int64      // when to try the shared bucket again; 0 = it was available

	uncommitted uint64 // the index of a LEASE record whose commit is being timed; 0 = none
	leasedAt    int64  // when that was appended
}

func (l *limiter) perSecond() float64 { return float64(l.perDay) / (24 * time.Hour).Seconds() }

func timeToAccrue(tokens, perSecond float64) time.Duration {
	return time.Duration(math.Ceil(tokens / perSecond * float64(time.Second)))
}

// holdBack has the scheduler wake the consumers after a wait.
func (l *limiter) holdBack(now int64, wait time.Duration) {
	l.wake, l.waiting = now+max(int64(wait), shortestRateWait), true
}

// holdBackLane is holdBack for one lane.
func (l *limiter) holdBackLane(lane protocol.Lane, now int64, wait time.Duration) {
	l.laneWakes[lane] = now + max(int64(wait), shortestRateWait)
}

// endWaits is called before the scheduler wakes the consumers.
func (l *limiter) endWaits(now int64) {
	l.waiting = l.waiting && l.wake > now
	for lane, wake := range l.laneWakes {
		if wake <= now {
			l.laneWakes[lane] = 0
		}
	}
}

// bucketCapacity is about half a second's worth of tokens, which leaves the other half of the promised second to the
// network.
func bucketCapacity(perSecond float64) float64 { return max(1, (1+perSecond)/2) }

// fill adds the tokens that have accrued.
func (l *limiter) fill(perSecond float64, now int64) {
	l.tokens = min(l.tokens+perSecond*env.Age(l.filled, now).Seconds(), bucketCapacity(perSecond))
	l.filled = max(l.filled, now)
}

// empty is for a partition that has just been opened, since its last leader may have used every token.
func (l *limiter) empty(now int64) {
	if l.perDay != 0 {
		l.tokens, l.filled = 0, now
	}
}

// join is for a partition's first record of a queue. If the queue is older, the topic has grown, and the other
// partitions may have used the whole burst. Up to 1/s, that burst is one job for each partition, so it grows too.
func (l *limiter) join(created, now int64) {
	if env.Age(created, now) > time.Second && l.perDay > uint64(24*time.Hour/time.Second) {
		l.empty(now)
	}
}

// spend charges the grants. index is their record if they wait for its commit, and otherwise 0.
func (l *limiter) spend(grants []protocol.Grant, drawn *permit, index uint64, now int64) {
	for i := range grants {
		shared := min(drawn.tokens, int(grants[i].Records))
		drawn.tokens -= shared
		l.tokens -= float64(int(grants[i].Records) - shared)
	}
	if l.uncommitted == 0 {
		l.uncommitted, l.leasedAt = index, now
	}
}

// limiting reports whether the rate holds back ready messages, or did within the last second.
func (l *limiter) limiting(now int64) bool { return l.perDay != 0 && now < l.wake+int64(time.Second) }

// shift follows a clock step.
func (l *limiter) shift(by int64) {
	l.filled, l.wake, l.leasedAt = l.filled+by, l.wake+by, l.leasedAt+by
	l.line, l.demands = nil, nil
	for lane, wake := range l.laneWakes {
		if wake != 0 {
			l.laneWakes[lane] += by
		}
	}
	l.refused += by
	if l.aloneUntil != 0 {
		l.aloneUntil += by
	}
}

// allowance returns how many messages the rate lets the queue lease now; for a shared rate, how many are worth asking
// for. If that is none, the scheduler will wake its consumers, provided that q is passed to unlockState. state.mu is held.
func (q *queueState) allowance() int {
	l, now := &q.limiter, q.part.state.now
	if l.perDay == 0 {
		return math.MaxInt
	}
	stalled := q.commitStalled()
	if q.sharesRate() {
		if stalled && now >= l.wake && q.machine.Ready() > 0 {
			l.holdBack(now, bucketRetry)
		}
		l.wake = min(l.wake, now+int64(longestTokenWait)) // it may date from an equal share
		if now < l.wake {
			return 0
		}
		return math.MaxInt
	}
	perSecond := l.perSecond() / float64(q.part.topic.Settings().Partitions)
	l.fill(perSecond, now)
	if stalled {
		l.tokens = 0
	}
	if l.tokens < 1 && q.machine.Ready() > 0 {
		l.holdBack(now, timeToAccrue(1-l.tokens, perSecond))
		if l.aloneUntil > now {
			l.wake = min(l.wake, l.aloneUntil)
		}
	}
	return int(l.tokens)
}

// commitStalled reports whether a lease has waited for its commit for longer than stalledCommit. state.mu is held.
func (q *queueState) commitStalled() bool {
	l := &q.limiter
	if l.uncommitted == 0 {
		return false
	}
	if committed, _ := q.part.DurableIndex(); committed >= l.uncommitted { // the next append reports an error
		l.uncommitted = 0
		return false
	}
	return q.part.state.now-l.leasedAt > stalledCommit
}

// leasable is queue.Queue.Leasable within the allowance. state.mu is held.
func (q *queueState) leasable(consumer uint64) (ready [protocol.Lanes]uint64, met queue.Outcome) {
	if q.holdsTooMuch() {
		return ready, queue.MetHoldLimit
	}
	ready, met = q.machine.Leasable(consumer)
	allowed := uint64(q.allowance())
	for lane := range ready {
		ready[lane] = min(ready[lane], allowed)
		if q.part.state.now < q.limiter.laneWakes[lane] {
			ready[lane] = 0
		}
	}
	return ready, met
}

// next is when the scheduler has work for the queue, or math.MaxInt64. state.mu is held.
func (q *queueState) next() int64 {
	next := min(q.machine.Next(), q.batchesDue())
	if q.limiter.waiting {
		next = min(next, q.limiter.wake)
	}
	for _, wake := range q.limiter.laneWakes {
		if wake != 0 {
			next = min(next, wake)
		}
	}
	return next
}

// setSpec changes the queue's definition, but not that of its state machine. state.mu is held.
func (q *queueState) setSpec(spec protocol.SubscriptionSpec) {
	perDay := spec.Settings.Get(protocol.SettingRate)
	if perDay != q.limiter.perDay {
		q.limiter.wake, q.limiter.reserve = 0, 0
	}
	q.spec, q.limiter.perDay = spec, perDay
	q.rated.Store(perDay != 0)
}
