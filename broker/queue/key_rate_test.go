package queue

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

func eachSecond(c *Config) { c.KeyInterval = time.Second }

// wake lets time pass until the queue's next timer, as the partition does.
func (q *keyedQueue) wake() {
	require.NotEqual(q.t, int64(math.MaxInt64), q.Next(), "no timer is set")
	q.now = max(q.now, q.Next())
	tick(q.Queue, q.now)
}

// finish acks the messages, and returns them.
func (q *keyedQueue) finish(offsets []uint64) []uint64 {
	for _, offset := range offsets {
		q.end(protocol.SettleAck, offset)
	}
	return offsets
}

func TestAFloodAtItsRateDelaysNoOtherKey(t *testing.T) {
	const flood, others = 20_000, 10_000
	for _, fair := range []bool{false, true} {
		q := newKeyed(t, func(c *Config) { c.KeyInterval, c.Fair = time.Second, fair })
		q.publish(slices.Repeat([]uint64{1}, flood)...)
		for key := range uint64(others) {
			q.publish(2+key, 2+key)
		}
		q.publish(0, 0, 0)
		drain := func() (n int) {
			for got := q.take(500); len(got) > 0; got = q.take(500) {
				n += len(q.finish(got))
			}
			return n
		}
		require.Equal(t, 1+others+3, drain())
		require.Equal(t, KeyWaits{AtRate: flood - 1 + others, KeysAtRate: 1 + others}, q.KeyWaits())
		require.Equal(t, second, q.Next())
		q.wake()
		require.Equal(t, 1+others, drain())
		q.wake()
		require.Equal(t, 1, drain())
		require.Equal(t, KeyWaits{AtRate: flood - 3, KeysAtRate: 1}, q.KeyWaits())
		require.Equal(t, int64(ratedKeyBytes), q.rates().bytes(), "the other keys are forgotten")
	}
}

func TestAKeyWithoutMessagesKeepsItsRate(t *testing.T) {
	q := newKeyed(t, eachSecond)
	q.publish(1)
	require.Len(t, q.finish(q.take(1)), 1)
	q.Shrink()
	c := q.c
	c.Fair = true
	q.SetConfig(c)
	q.Shift(5 * second)
	q.now = 6*second - 1
	q.publish(1)
	require.Empty(t, q.take(1))
	q.wake()
	require.Equal(t, 6*second, q.now)
	require.Len(t, q.finish(q.take(1)), 1)
	q.wake()
	require.Zero(t, q.Memory().Keys)
	require.Equal(t, int64(math.MaxInt64), q.Next())
}

func TestARewindKeepsTheRatesOfKeys(t *testing.T) {
	var p Priorities
	q := newKeyed(t, eachSecond)
	q.Queue = p.New(1, 0, q.c)
	q.publish(1)
	require.Len(t, q.finish(q.take(1)), 1)
	q.Queue = p.Rewind(q.Queue, 0, 1, q.c)
	q.Extend(1)
	require.Empty(t, q.take(1))
	q.wake()
	require.Len(t, q.take(1), 1)
}

func TestAKeyHasOneRateForAllLanesAndHoldsBackNoLane(t *testing.T) {
	q := newKeyed(t, func(c *Config) { c.KeyInterval, c.Strict = time.Second, true })
	q.Lane(1, 3, protocol.LaneHigh)
	q.publish(1, 1, 1, 2)
	require.Equal(t, []uint64{1, 3}, q.finish(q.take(9)))
	q.wake()
	require.Equal(t, []uint64{2}, q.take(9))
}

func TestTheLaterOfQuietPeriodAndRateApplies(t *testing.T) {
	q := newKeyed(t, func(c *Config) { c.KeyInterval, c.Latest, c.Quiet = time.Second, true, time.Second/2 })
	q.publish(1)
	require.Empty(t, q.take(1))
	q.wake()
	require.Len(t, q.finish(q.take(1)), 1)
	q.publish(1, 1)
	require.Empty(t, q.take(1))
	require.Equal(t, KeyWaits{AtRate: 1, KeysAtRate: 1}, q.KeyWaits(), "a waiting message is replaced")
	q.now = 3*second/2 - 1
	q.publish(1)
	require.Empty(t, q.take(1))
	require.Equal(t, KeyWaits{Quiet: 1}, q.KeyWaits())
	q.now += second / 2
	require.Equal(t, []uint64{3}, q.take(1))
}

func TestAReclaimedLeaseIsNeitherChargedNorDelayed(t *testing.T) {
	for _, backoff := range []int64{0, second} {
		q := newCutOff(t, backoff, func(c *Config) { c.KeyInterval, c.Visibility = time.Minute, second }, 7, 7)
		require.Empty(t, q.take(1))
		require.True(t, q.reclaim(1, protocol.SettleExtend))
		require.Equal(t, 1, q.InFlight(1))
		require.True(t, q.reclaim(1, protocol.SettleAck))
		q.wake()
		require.Equal(t, 60*second, q.now)
		require.Equal(t, []uint64{1}, q.take(1))
	}
}

func TestWithoutMemoryForItsKeyAMessageWaits(t *testing.T) {
	q := newKeyed(t, eachSecond)
	q.SetKeyMemory(0)
	for key := range uint64(minRatedKeys + 1) {
		q.publish(1 + key)
	}
	q.publish(1)
	require.Len(t, q.finish(q.take(1000)), minRatedKeys)
	require.Empty(t, q.take(1000))
	require.NotZero(t, q.Suspended().Stops)
	q.wake()
	require.Len(t, q.take(1000), 2)
}

func TestTheSearchForPreferredMessagesResumesWithTheirRate(t *testing.T) {
	q := newKeyed(t, eachSecond)
	q.publish(9, 9, 9, 9)
	q.publish(slices.Repeat([]uint64{1, 2}, maxBusyRanges)...)
	q.publish(3, 3)
	last := q.End() - 1
	take := func() []uint64 {
		got, _ := q.takePreferring(3, span{base: 4, end: q.End()})
		return q.finish(got)
	}
	q.DelayKeys(0)
	require.Empty(t, take())
	q.wake()
	require.Equal(t, []uint64{4, 5, last - 1}, take())
	require.Equal(t, []uint64{0}, take())
	q.wake()
	require.Equal(t, []uint64{6, 7, last}, take())
}

// Time passes only to the queue's own timers and to arrivals, so a missing timer keeps the queue from draining.
func TestNoKeyExceedsItsRateAndNoneWaitsNeedlessly(t *testing.T) {
	seed := soak.Seed(t)
	for run := range uint64(25) {
		r := rand.New(rand.NewPCG(seed, run))
		interval := []time.Duration{70 * time.Millisecond, 500 * time.Millisecond, 3 * time.Second}[r.IntN(3)]
		var priorities Priorities
		q := newKeyed(t, func(c *Config) {
			c.KeyInterval, c.Fair, c.KeyInFlight = interval, r.IntN(2) == 0, int32(r.IntN(3))
			c.MaxAttempts, c.BackoffMin, c.BackoffMax = 0, 0, 0
		})
		q.Queue = priorities.New(1, 0, q.c)
		q.steps = []int{0, 5}[r.IntN(2)]
		inOffsetOrder, lacksMemory, hasFlows := r.IntN(6) == 0, r.IntN(4) == 0, r.IntN(2) == 0
		if inOffsetOrder {
			priorities.lostEnd = 40
		}
		if lacksMemory {
			q.SetKeyMemory(0)
		}

		deliveries := map[uint64][]int64{}
		var delayedUntil int64
		work := func() {
			for {
				var got []uint64
				if credit := 1 + r.IntN(8); hasFlows {
					got, _ = q.takePreferring(credit, span{base: q.End() / 2, end: q.End()})
				} else {
					got = q.take(credit)
				}
				if len(got) == 0 {
					return
				}
				for _, offset := range got {
					deliveries[q.keys[offset]] = append(deliveries[q.keys[offset]], q.now)
					verbs := []protocol.SettleVerb{protocol.SettleAck, protocol.SettleAck, protocol.SettleNack}
					q.end(verbs[r.IntN(len(verbs))], offset)
				}
				tick(q.Queue, q.now)
			}
		}
		requireNoNeedlessWait := func() {
			for base, end := range q.UnsettledRanges(0, q.End()) {
				for _, key := range q.keys[base:end] {
					require.NotZero(t, key, "run %d: a message without a key waits", run)
					due := delayedUntil
					if times := deliveries[key]; len(times) > 0 {
						due = max(due, times[len(times)-1]+int64(interval))
					}
					require.Less(t, q.now, due, "run %d: key %d waits", run, key)
					require.LessOrEqual(t, q.Next(), due, "run %d: the timer of key %d is late", run, key)
				}
			}
		}
		for step := 0; step < 60 || q.Floor() < q.End(); step++ {
			require.Less(t, step, 100_000, "run %d does not drain", run)
			switch action := r.IntN(20); {
			case step >= 60:
				q.wake()
			case action == 0 && !inOffsetOrder:
				q.restart()
				q.DelayKeys(q.now)
				delayedUntil = q.now + int64(interval)
			case action == 1:
				q.publish(slices.Repeat([]uint64{1}, 20)...)
			default:
				q.now = min(q.now+r.Int64N(int64(interval)), q.Next())
				tick(q.Queue, q.now)
				q.publish(r.Uint64N(5))
			}
			work()
			if !inOffsetOrder && !lacksMemory {
				requireNoNeedlessWait()
			}
		}

		delete(deliveries, 0)
		burst := max(1, int64(time.Second/interval))
		for key, times := range deliveries {
			for last := range times {
				for first := range last {
					if int64(last-first+1) > burst+(times[last]-times[first])/int64(interval) {
						t.Fatalf("run %d: key %d had deliveries at %v", run, key, times[first:last+1])
					}
				}
			}
		}
	}
}

func TestTheEndOfTheDelayOfAllKeysHasATimer(t *testing.T) {
	q := newKeyed(t, eachSecond)
	q.DelayKeys(0)
	require.Equal(t, int64(time.Second), q.Next(), "preferred messages are in no wait list that would set one")
}
