package queue

import (
	"io"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func newOrdered(t *testing.T) *keyedQueue { return newKeyed(t, func(c *Config) { c.Ordered = true }) }

// takeBatches makes one call with Filter.KeyBatches.
func (q *keyedQueue) takeBatches(r LeaseRequest) (offsets []uint64) {
	var rec protocol.LeaseRecord
	q.Lease(r, Filter{Detached: true, KeyBatches: true}, q.now, &rec, new(protocol.SettleRecord))
	for _, g := range rec.Grants {
		offsets = append(offsets, g.Base)
	}
	return offsets
}

func TestKeyBatchesNeedAQueueThatIsOnlyOrdered(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*Config)
		want   []uint64
	}{
		"ordered":            {func(c *Config) { c.Ordered = true }, []uint64{0, 2, 1, 3}},
		"ordered with limit": {func(c *Config) { c.Ordered, c.KeyInFlight = true, 1 }, []uint64{0, 1}},
		"limit":              {func(c *Config) { c.KeyInFlight = 1 }, []uint64{0, 1}},
		"fair":               {func(c *Config) { c.Ordered, c.Fair = true, true }, []uint64{0, 1}},
		"latest":             {func(c *Config) { c.Ordered, c.Latest = true, true }, []uint64{2, 3}},
		"no rules":           {func(*Config) {}, []uint64{0, 1, 2, 3}},
	} {
		q := newKeyed(t, c.change)
		q.publish(1, 2, 1, 2)
		require.Equal(t, c.want, q.takeBatches(q.request(10)), name)
	}
}

func TestKeyBatchPassesOverALimitedNumberOfMessages(t *testing.T) {
	for others, second := range map[int]uint64{maxPassedOver: maxPassedOver + 1, maxPassedOver + 1: 1} {
		q := newOrdered(t)
		q.publish(slices.Concat([]uint64{1}, slices.Repeat([]uint64{2}, others), []uint64{1})...)
		require.Equal(t, []uint64{0, second}, q.takeBatches(q.request(2)))
	}
}

func TestKeyBatchesDoNotReadManyKeysAgainAndAgain(t *testing.T) {
	const keys = 1000
	q, reads := newOrdered(t), 0
	q.publishEach(keys)
	r := q.request(10)
	r.Key = func(offset uint64) (uint64, bool) {
		reads++
		return q.keys[offset], true
	}
	for q.Ready() > 0 {
		for _, offset := range q.takeBatches(r) {
			q.end(protocol.SettleAck, offset)
		}
	}
	require.LessOrEqual(t, reads, 2*keys)
	require.EqualValues(t, keysAheadBytes, q.Memory().Keys)
	q.Shrink()
	require.Zero(t, q.Memory().Keys)
}

func TestKeyBatchEndsWhereItCannotRead(t *testing.T) {
	for name, hinder := range map[string]func(*LeaseRequest){
		"steps": func(r *LeaseRequest) { r.Steps = new(1) },
		"error": func(r *LeaseRequest) {
			r.ReadError = new(error)
			r.Key = func(offset uint64) (uint64, bool) {
				if offset == 2 {
					*r.ReadError = io.ErrUnexpectedEOF
					return 7, true
				}
				return 1, true
			}
		},
	} {
		q := newOrdered(t)
		q.publish(1, 1, 1, 1)
		r := q.request(10)
		hinder(&r)
		require.Equal(t, []uint64{0, 1}, q.takeBatches(r), name)
		q.end(protocol.SettleRelease, 1)
		q.end(protocol.SettleAck, 0)
		require.Equal(t, []uint64{1, 2, 3}, q.takeBatches(q.request(10)), name)
	}
}

func TestKeyBatchesKeepOrderWithoutMemoryForWaitLists(t *testing.T) {
	q := newOrdered(t)
	q.SetKeyMemory(0)
	q.publish(1, 2, 1, 2, 1, 1, 2)
	require.Equal(t, []uint64{0, 2, 4}, q.takeBatches(q.request(3)))
	q.end(protocol.SettleRelease, 4)
	require.Equal(t, []uint64{1, 3, 6}, q.takeBatches(q.request(10)))
	q.end(protocol.SettleRelease, 0)
	require.Empty(t, q.takeBatches(q.request(10)))
	q.end(protocol.SettleAck, 2)
	require.Equal(t, []uint64{0, 4, 5}, q.takeBatches(q.request(10)))
}

func TestKeyBatchDoesNotOvertakeAPostponedSuspect(t *testing.T) {
	for suspect, want := range map[uint64]int{0: 0, 1: 1} {
		q := newKeyed(t, func(c *Config) { c.Ordered, c.MaxAttempts, c.BackoffMin = true, 10, 0 })
		q.publish(1, 1, 1)
		for _, offset := range q.takeBatches(q.request(3)) {
			if offset != suspect {
				q.end(protocol.SettleRelease, offset)
			}
		}
		q.now = q.Next()
		tick(q.Queue, q.now)
		var rec protocol.LeaseRecord
		filter := Filter{KeyBatches: true, Isolation: &Isolation{Checked: true, Held: Suspects{All: 1, Last: 1}}}
		q.Lease(q.request(3), filter, q.now, &rec, new(protocol.SettleRecord))
		require.EqualValues(t, want, q.Counts().Leased)
	}
}
