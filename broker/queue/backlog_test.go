package queue

import (
	"errors"
	"math"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/soak"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// publishEach publishes one message for each of the keys from 1 to n.
func (q *keyedQueue) publishEach(n uint64) {
	for key := range n {
		q.publish(1 + key)
	}
}

// drain acks everything, and returns the offsets in the order of their leases.
func (q *keyedQueue) drain(credit int) (offsets []uint64) {
	for q.Ready() > 0 {
		got := q.take(credit)
		require.True(q.t, len(got) > 0 || q.Ready() == 0, "the queue is stuck")
		for _, offset := range got {
			q.end(protocol.SettleAck, offset)
		}
		offsets = append(offsets, got...)
	}
	return offsets
}

// leaseOnce makes one call, and returns how many keys it read.
func (q *keyedQueue) leaseOnce(credit int) (grants []protocol.Grant, met Outcome, reads int) {
	var rec protocol.LeaseRecord
	r := q.request(credit)
	key := r.Key
	r.Key = func(offset uint64) (uint64, bool) {
		reads++
		return key(offset)
	}
	met = q.Lease(r, Filter{Detached: true}, q.now, &rec, new(protocol.SettleRecord))
	return rec.Grants, met, reads
}

func TestLatestIsExactForMoreKeysThanTheOldLimit(t *testing.T) {
	const keys = 101_000
	q := newKeyed(t, func(c *Config) { c.Latest = true })
	q.publishEach(keys)
	q.publishEach(keys)
	require.Equal(t, []uint64{keys}, q.take(1))
	require.EqualValues(t, keys, q.Counts().Expired)
	require.Zero(t, q.Suspended())
}

func TestFloodOfOneKeyTakesLittleMemory(t *testing.T) {
	const flood = 100 * chunkSize
	for name, change := range map[string]func(*Config){
		"fair":          func(c *Config) { c.Fair = true },
		"ordered":       func(c *Config) { c.Ordered = true },
		"key_in_flight": func(c *Config) { c.KeyInFlight = 2 },
	} {
		q := newKeyed(t, change)
		q.SetKeyMemory(16 << 10)
		q.publish(slices.Repeat([]uint64{1}, flood)...)
		q.publish(2)
		ahead := max(1, int(q.c.KeyInFlight))
		require.Len(t, q.take(ahead), ahead, name)
		require.Equal(t, []uint64{flood}, q.take(1), name)
		require.Zero(t, q.Suspended(), name)
	}
}

func TestRulesAreSuspendedWithoutMemoryAndResume(t *testing.T) {
	const keys = 50
	for _, memory := range []int64{0, 2000} {
		q := newKeyed(t, func(c *Config) { c.Latest, c.Fair = true, true })
		q.SetKeyMemory(memory)
		q.publishEach(keys)
		q.publishEach(keys)
		require.Equal(t, []uint64{0}, q.take(1))
		require.True(t, q.Suspended().Keys)
		require.LessOrEqual(t, q.Memory().Keys, memory+400)
		q.end(protocol.SettleAck, 0)
		require.True(t, q.Suspended().Keys, "a little room does not end it")
		require.Len(t, q.drain(7), 2*keys-1)
		require.False(t, q.Suspended().Keys)

		q.publishEach(keys)
		require.False(t, q.Suspended().Keys, "nothing has been passed over yet")
		q.publishEach(keys)
		q.end(protocol.SettleAck, q.take(1)[0])
		q.SetKeyMemory(1 << 20)
		require.Len(t, q.take(2*keys), keys)
		require.False(t, q.Suspended().Keys)
	}
}

// A lease far ahead makes a snapshot store all earlier messages as returned.
func TestRestoredQueueKeepsToItsMemory(t *testing.T) {
	const keys = 100
	q := newKeyed(t, func(c *Config) { c.Fair, c.Ordered = true, true })
	q.publishEach(keys)
	q.publishEach(keys)
	q.publish(keys + 1)
	require.Len(t, q.take(keys+1), keys+1)
	for offset := range uint64(keys) {
		q.end(protocol.SettleAck, offset)
	}
	q.restart()
	require.EqualValues(t, keys, q.Returned())
	q.SetKeyMemory(2000)
	require.Equal(t, []uint64{keys}, q.take(1))
	require.Less(t, q.Memory().Keys, int64(2500))
	require.True(t, q.Suspended().Keys)
}

func TestFairQueueKeepsItsRoundsWhileItReads(t *testing.T) {
	r := rand.New(rand.NewPCG(soak.Seed(t), 0))
	for range 100 {
		keys := make([]uint64, 60)
		for i := range keys {
			keys[i] = r.Uint64N(1 + r.Uint64N(8))
		}
		q := newKeyed(t, func(c *Config) { c.Fair = true })
		q.steps = 1 + r.IntN(9)
		q.publish(keys...)
		var rounds []int
		served := map[uint64]int{}
		for _, offset := range q.drain(1 + r.IntN(3)) {
			served[keys[offset]]++
			rounds = append(rounds, served[keys[offset]])
		}
		require.True(t, slices.IsSorted(rounds), "keys %v have the rounds %v", keys, rounds)
	}
}

func TestFirstJobOfAFairQueueCostsOneStep(t *testing.T) {
	q := newKeyed(t, func(c *Config) { c.Fair = true })
	q.publish(slices.Repeat([]uint64{1, 2, 3}, 2*MaxAside)...)
	grants, met, reads := q.leaseOnce(100)
	require.Len(t, grants, 3)
	require.Equal(t, MetScanLimit, met)
	require.LessOrEqual(t, reads, MaxAside+1)
}

func TestStrictLanesWaitForTheUnreadKeysOfAHigherLane(t *testing.T) {
	q := newKeyed(t, func(c *Config) { c.Fair, c.Strict = true, true })
	q.publish(1, 1)
	require.Equal(t, []uint64{0}, q.take(1))
	q.steps = 2
	q.Lane(2, 12, protocol.LaneHigh)
	q.publish(slices.Repeat([]uint64{2}, 10)...)
	require.Equal(t, []uint64{2}, q.take(5))
}

func TestWorkersGetJobsWhenKeysArriveFasterThanTheyAreRead(t *testing.T) {
	q := newKeyed(t, func(c *Config) { c.Latest = true })
	q.steps = 2
	for calls := 0; q.Counts().Leased == 0; calls++ {
		require.Less(t, calls, 3*progressCalls)
		q.publish(1, 2, 3)
		q.leaseOnce(1)
	}
	require.True(t, q.Suspended().Keys)
}

func TestKeysOfHeldMessagesAreReadInStepsAndAgainAfterAFailure(t *testing.T) {
	const keys = 10
	q := newKeyed(t, func(c *Config) { c.Ordered = true })
	q.publishEach(keys)
	require.Len(t, q.take(keys), keys)
	q.publishEach(keys)
	q.restart()
	q.steps = 4
	grants, met, reads := q.leaseOnce(keys)
	require.Empty(t, grants)
	require.Equal(t, MetScanLimit, met)
	require.Equal(t, 4, reads)

	var failure error
	r := q.request(keys)
	r.ReadError = &failure
	r.Key = func(uint64) (uint64, bool) {
		failure = errors.New("unreadable")
		return 0, false
	}
	q.Lease(r, Filter{}, 0, new(protocol.LeaseRecord), new(protocol.SettleRecord))
	require.False(t, q.Relet(q.request(1), 0, 0, new(protocol.LeaseRecord)))
	require.Empty(t, q.take(keys), "every key is held")
}

func TestOneCallExpiresAndEndsQuietPeriodsInSteps(t *testing.T) {
	q := newKeyed(t, func(*Config) {})
	q.publishEach(100)
	steps := 10
	r := LeaseRequest{Consumer: 1, Credit: 1, Steps: &steps, Expiry: func(offset uint64) (uint64, int64) { return offset + 1, 1 }}
	require.Equal(t, MetScanLimit, q.Lease(r, Filter{}, 5, new(protocol.LeaseRecord), new(protocol.SettleRecord)))
	require.EqualValues(t, 10, q.Counts().Expired)

	q = newKeyed(t, func(c *Config) { c.Latest, c.Quiet = true, 10 })
	q.publishEach(100)
	require.Empty(t, q.take(1))
	require.True(t, q.Tick(10, 30, nil, new(protocol.SettleRecord)))
	require.EqualValues(t, 70, q.KeyWaits().Quiet)
}

func TestMemoryOfKeysIsEstimatedAndReleased(t *testing.T) {
	system.Isolated(t, func(t *testing.T) {
		if raceEnabled {
			t.Skip("the race detector has memory of its own")
		}
		const messages = 50_000
		for _, keys := range []uint64{25, messages} {
			q := newKeyed(t, func(c *Config) { c.Fair, c.Latest = true, keys == messages })
			for i := range uint64(messages) {
				q.publish(1 + i%keys)
			}
			full, _ := heapOf(func() *Queue {
				for q.unread() > 0 {
					q.leaseOnce(1)
				}
				return nil
			})
			require.InEpsilon(t, full, q.Memory().Keys, 0.15, "%d keys", keys)
			released, _ := heapOf(func() *Queue {
				q.Expire(0, messages-1, 0, new(protocol.SettleRecord))
				return nil
			})
			require.Less(t, math.Abs(float64(full+released)), float64(full)/12, "%d keys", keys)
			runtime.KeepAlive(q)
		}
	})
}
