// Package rate limits how fast a queue leases. A Limiter is part of a partition's locked state.
//
// Partition 0 holds one token bucket for the whole queue, and the others draw from it. Equal shares would waste those
// of empty partitions, and tokens that rest in many partitions would add up to a burst. The bucket is not logged: a new
// leader starts with an empty one, which is safe whatever its predecessor did.
package rate

import (
	"math"
	"time"

	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/partition/log/partlog"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	// shortestRateWait keeps a high rate from waking the scheduler for every message, ns.
	shortestRateWait = int64(5 * time.Millisecond)

	// stalledCommit is how long a lease may wait for its commit before a queue with a rate or a key_rate stops leasing.
	// The leases that wait are delivered together, so this bounds that burst at a second's worth. A shorter time would
	// keep a queue on a slow disk below its rate.
	stalledCommit = time.Second
)

// Limiter is the token bucket that enforces a queue's rate. Normally the limiter of partition 0 holds the tokens for
// the whole queue, and the others ask it. While they cannot, each enforces an equal part of the rate. The zero value is
// full. Its state is not logged, and its times are ns since 1970.
type Limiter struct {
	// Slots is the other limit that the partitions share. Next, EndWaits and Shift include it.
	Slots Slots

	PerDay uint64 // of the whole queue; 0 = no limit
	tokens float64
	filled int64 // when tokens was computed

	wake    int64 // when the consumers that it last held back may lease
	waiting bool  // they have not been woken yet

	laneWakes [protocol.Lanes]int64 // like wake, for a lane that the shared bucket has refused; 0 = it is not held back
	demands   *demands              // in partition 0: replaces waitList in a queue with fair or strict_lanes

	waitList   []rateTurn // in partition 0: those that wait for tokens, the first to be served first
	refused    int64      // when the shared bucket last had no token for this partition
	Reserve    int        // tokens drawn ahead from the shared bucket
	aloneUntil int64      // when to try the shared bucket again; 0 = it was available

	uncommitted uint64 // the index of a LEASE record whose commit is being timed; 0 = none
	leasedAt    int64  // when that was appended
}

func (l *Limiter) perSecond() float64 { return float64(l.PerDay) / (24 * time.Hour).Seconds() }

func timeToAccrue(tokens, perSecond float64) time.Duration {
	return time.Duration(math.Ceil(tokens / perSecond * float64(time.Second)))
}

// HoldBack is called when the rate has refused the queue's consumers. It arranges for the partition's timer to wake
// them after wait, when there should be a token; see Next. Very short waits are lengthened, so that a high rate does
// not run the timer for every message.
func (l *Limiter) HoldBack(now int64, wait time.Duration) {
	l.wake, l.waiting = now+max(int64(wait), shortestRateWait), true
}

// holdBackLane is HoldBack for the jobs of one priority, which the shared bucket has told to wait. Jobs of other
// priorities may still be leased meanwhile.
func (l *Limiter) holdBackLane(lane protocol.Lane, now int64, wait time.Duration) {
	l.laneWakes[lane] = now + max(int64(wait), shortestRateWait)
}

// EndWaits clears the waits for tokens that are over by now, so that Next no longer asks for the timer. The partition's
// timer calls it just before it wakes the consumers.
func (l *Limiter) EndWaits(now int64) {
	l.Slots.EndWait(now)
	l.waiting = l.waiting && l.wake > now
	for lane, wake := range l.laneWakes {
		if wake <= now {
			l.laneWakes[lane] = 0
		}
	}
}

// bucketCapacity is about three quarters of a second's worth of tokens, which leaves the rest of the promised second to
// the network. A smaller bucket would overflow on a slow disk, because a worker asks for more jobs only once its last
// lease has committed.
func bucketCapacity(perSecond float64) float64 { return max(1, (1+3*perSecond)/4) }

// fill adds the tokens that have accrued.
func (l *Limiter) fill(perSecond float64, now int64) {
	l.tokens = min(l.tokens+perSecond*env.Age(l.filled, now).Seconds(), bucketCapacity(perSecond))
	l.filled = max(l.filled, now)
}

// Empty removes all tokens. It is for a partition that has just been opened, because its last leader may have used
// them.
func (l *Limiter) Empty(now int64) {
	if l.PerDay != 0 {
		l.tokens, l.filled = 0, now
	}
}

// JoinsLate reports whether a partition that first learns of a queue now must assume that it is new to the topic,
// because the queue was created a while ago.
func JoinsLate(created, now int64) bool { return env.Age(created, now) > time.Second }

// Join is called when a partition first learns of a queue that was created at the time created. If it JoinsLate, the
// others may have just used the rate's whole burst, so it starts without tokens. A rate of up to one job a second is
// exempt, because its burst is one job for each partition.
func (l *Limiter) Join(created, now int64) {
	if JoinsLate(created, now) && l.PerDay > uint64(24*time.Hour/time.Second) {
		l.Empty(now)
	}
}

// Spend pays one token for each leased message: first from those drawn from the shared bucket, and the rest from the
// partition's own.
func (l *Limiter) Spend(grants []protocol.Grant, drawn *Permit) {
	for i := range grants {
		shared := min(drawn.Tokens, int(grants[i].Records))
		drawn.Tokens -= shared
		l.tokens -= float64(int(grants[i].Records) - shared)
	}
}

// TimeCommit is called after each lease. index is the LEASE record if the grants wait for its commit, and otherwise 0.
// One such record at a time is remembered, so that commitStalled can time it.
func (l *Limiter) TimeCommit(index uint64, now int64) {
	if l.uncommitted == 0 {
		l.uncommitted, l.leasedAt = index, now
	}
}

// Limiting reports whether the rate holds back ready messages, or did within the last second.
func (l *Limiter) Limiting(now int64) bool { return l.PerDay != 0 && now < l.wake+int64(time.Second) }

// Shift moves the limiter's times after the system clock was set by that many ns. It drops the waiting partitions,
// which ask again.
func (l *Limiter) Shift(by int64) {
	l.filled, l.wake, l.leasedAt = l.filled+by, l.wake+by, l.leasedAt+by
	l.waitList, l.demands = nil, nil
	l.Slots.Shift(by)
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

// Allowance returns how many messages the rate lets the queue lease now. That is normally the number of tokens in the
// partition's own bucket, which fills at an equal part of the rate.
//
// That bucket is not used if the tokens come from partition 0 (shared), or if the queue has only a key_rate. The result
// is then a yes or no: math.MaxInt if the queue may try to lease, and 0 if it must wait.
//
// The result is always 0 while an earlier lease is stuck waiting for its commit. anyReady says that the queue has ready
// jobs. If they must wait, Allowance schedules a wake-up of the consumers; see Next.
func (l *Limiter) Allowance(log *partlog.Log, shared, anyReady bool, now int64) int {
	stalled := l.commitStalled(log, now)
	if onlyKeyRate := l.PerDay == 0; shared || onlyKeyRate {
		if stalled && now >= l.wake && anyReady {
			l.HoldBack(now, BucketRetry)
		}
		// Limit the wait, because a long one may date from a time when the partition had only its equal share of the rate.
		l.wake = min(l.wake, now+int64(longestTokenWait))
		if stalled || now < l.wake {
			return 0
		}
		return math.MaxInt
	}
	perSecond := l.perSecond() / float64(log.Topic.Settings().Partitions)
	l.fill(perSecond, now)
	if stalled {
		l.tokens = 0
	}
	if l.tokens < 1 && anyReady {
		l.HoldBack(now, timeToAccrue(1-l.tokens, perSecond))
		if l.aloneUntil > now { // wake in time to try the shared bucket again
			l.wake = min(l.wake, l.aloneUntil)
		}
	}
	return int(l.tokens)
}

// commitStalled reports whether a lease has waited for its commit for stalledCommit.
func (l *Limiter) commitStalled(log *partlog.Log, now int64) bool {
	if l.uncommitted == 0 {
		return false
	}
	if committed, _ := log.DurableIndex(); committed >= l.uncommitted { // the next append reports an error
		l.uncommitted = 0
		return false
	}
	return env.Age(l.leasedAt, now) >= stalledCommit
}

// Next is when consumers that were held back are to be woken, or math.MaxInt64.
func (l *Limiter) Next() int64 {
	next := l.Slots.Next()
	if l.waiting {
		next = min(next, l.wake)
	}
	for _, wake := range l.laneWakes {
		if wake != 0 {
			next = min(next, wake)
		}
	}
	return next
}

// HoldsLane reports whether the shared bucket has told a lane to wait.
func (l *Limiter) HoldsLane(lane protocol.Lane, now int64) bool { return now < l.laneWakes[lane] }

// SetRate changes the rate. The wait and the reserve of tokens were computed for the old rate, so a change drops them.
func (l *Limiter) SetRate(perDay uint64) {
	if perDay != l.PerDay {
		l.wake, l.Reserve = 0, 0
	}
	l.PerDay = perDay
}

// Memory is what the limiter has allocated, in bytes.
func (l *Limiter) Memory() int64 { return l.demands.memory() }
