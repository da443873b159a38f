package queue

import (
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func (q *keyedQueue) unreadKeys() uint64 {
	messages, _ := q.UnreadKeys()
	return messages
}

// beginLongReading makes the first call, and lets longestPause pass.
func (q *keyedQueue) beginLongReading(steps int) {
	q.steps = steps
	q.leaseOnce(1)
	q.now += int64(longestPause)
}

func TestFairQueueFillsEveryRequestDuringALongReading(t *testing.T) {
	for _, limit := range []int{0, 1} {
		q := newKeyed(t, func(c *Config) { c.Fair, c.KeyInFlight = true, int32(limit) })
		q.publish(slices.Repeat([]uint64{1, 2, 3, 4}, 100)...)
		q.publish(5)
		for _, offset := range q.take(5) {
			q.end(protocol.SettleAck, offset)
		}
		q.restart()
		q.beginLongReading(10)
		for q.unreadKeys() > 0 {
			grants, _, _ := q.leaseOnce(3)
			require.Len(t, grants, 3)
			keys := map[uint64]bool{}
			for _, g := range grants {
				keys[q.keys[g.Base]] = true
				q.end(protocol.SettleAck, g.Base)
			}
			require.Len(t, keys, 3)
		}
	}
}

func TestKeyThatIsFoundLateGoesFirst(t *testing.T) {
	q := newKeyed(t, func(c *Config) { c.Fair = true })
	q.publish(slices.Repeat([]uint64{1, 2}, 50)...)
	q.publish(3)
	q.beginLongReading(10)
	require.Len(t, q.take(6), 6)
	for want := 81; want > 0; want -= 10 {
		require.EqualValues(t, want, q.unreadKeys())
		q.ReadKeys(q.request(0), q.now, new(protocol.SettleRecord))
	}
	require.Zero(t, q.unreadKeys())
	require.Equal(t, []uint64{100}, q.take(1))
}

func TestLongReadingRemembersFewServedKeys(t *testing.T) {
	q := newKeyed(t, func(c *Config) { c.Fair = true })
	q.publishEach(MaxAside + 1000)
	q.beginLongReading(100)
	for q.unreadKeys() > 100 {
		grants, _, _ := q.leaseOnce(100)
		require.Len(t, grants, 100)
		for _, g := range grants {
			q.end(protocol.SettleAck, g.Base)
		}
	}
	require.Equal(t, MaxAside, len(q.scheduler().unfinished[protocol.LaneNormal].served))
}

func TestLatestDeliversOnlyKeylessMessagesDuringALongReading(t *testing.T) {
	for strict, want := range map[bool][]uint64{false: {1, 2}, true: {52, 1, 2}} {
		q := newKeyed(t, func(c *Config) { c.Latest, c.Strict = true, strict })
		q.publish(1, 0, 0)
		q.publish(slices.Repeat([]uint64{1}, 49)...)
		q.Lane(52, 53, protocol.LaneHigh)
		q.publish(1)
		q.beginLongReading(10)
		require.Zero(t, q.Counts().Leased)
		require.Equal(t, want, q.take(9))
	}
}

func TestReadingBetweenLeasesStopsAtAFailure(t *testing.T) {
	q := newKeyed(t, func(c *Config) { c.Fair = true })
	q.publishEach(100)
	q.beginLongReading(10)
	r := q.request(0)
	r.ReadError = new(errors.New("unreadable"))
	q.ReadKeys(r, q.now, new(protocol.SettleRecord))
	require.Zero(t, q.unreadKeys())
	q.leaseOnce(1)
	require.EqualValues(t, 80, q.unreadKeys())
}

func TestReadingBetweenLeasesStopsWhenKeysArriveFaster(t *testing.T) {
	q := newKeyed(t, func(c *Config) { c.Latest = true })
	q.publishEach(10)
	q.beginLongReading(2)
	for range 3 * progressCalls {
		q.publishEach(3)
		q.ReadKeys(q.request(0), q.now, new(protocol.SettleRecord))
	}
	require.Zero(t, q.unreadKeys())
	q.steps = 10
	grants, _, _ := q.leaseOnce(1)
	require.Len(t, grants, 1)
}
