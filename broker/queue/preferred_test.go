package queue

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/modeltest"
	"github.com/millrace-mq/millrace/protocol"
)

// takePreferring is take with preferred ranges. It also counts the keys that were read.
func (q *keyedQueue) takePreferring(n int, ranges ...span) (offsets []uint64, reads int) {
	var rec protocol.LeaseRecord
	for met := MetScanLimit; met&MetScanLimit != 0 && len(rec.Grants) == 0; {
		r, rest := q.request(n), ranges
		readKey := r.Key
		r.Key = func(offset uint64) (uint64, bool) {
			reads++
			return readKey(offset)
		}
		r.Preferred = func() (base, end uint64) {
			if len(rest) > 0 {
				base, end, rest = rest[0].base, rest[0].end, rest[1:]
			}
			return base, end
		}
		met = q.LeaseFiltered(r, Filter{}, q.now, &rec, new(protocol.SettleRecord))
	}
	for _, g := range rec.Grants {
		for offset := g.Base; offset < g.End(); offset++ {
			offsets = append(offsets, offset)
		}
	}
	return offsets, reads
}

func TestPreferredMessagesGoFirstWithinTheLimitsOfTheirKeys(t *testing.T) {
	r := rand.New(rand.NewPCG(modeltest.Seed(t), 0))
	for range 300 {
		q := newKeyed(t, func(c *Config) {
			c.Fair, c.Strict, c.KeyInFlight, c.MaxAttempts = r.IntN(2) == 0, r.IntN(2) == 0, r.IntN(3), 0
			c.Ordered = c.KeyInFlight == 1
		})
		q.steps = r.IntN(6)
		memory := r.Int64N(8000)
		var lanes []protocol.Lane
		for offset := range uint64(60) {
			lanes = append(lanes, protocol.Lane(r.IntN(3)))
			q.Lane(offset, offset+1, lanes[offset])
			q.publish(r.Uint64N(4))
		}
		preferred := []span{{base: 50, end: 60}, {base: 30, end: 45}}
		var running []uint64
		held := map[uint64]int{}
		keyHasRoom := func(offset uint64) bool {
			return q.keys[offset] == 0 || q.c.KeyInFlight == 0 || held[q.keys[offset]] < q.c.KeyInFlight
		}
		firstPreferred := func() []uint64 {
			for _, s := range preferred {
				for offset := s.base; offset < s.end; offset++ {
					if q.State(offset) == protocol.StateReady && keyHasRoom(offset) {
						return []uint64{offset}
					}
				}
			}
			return nil
		}
		for ; q.Floor() < q.End(); q.now++ {
			require.Less(t, q.now, int64(5000), "the queue is stuck: %+v", q.c)
			q.SetKeyMemory(memory)
			q.Tick(q.now, 100, new(protocol.SettleRecord))
			var want, got []uint64
			if r.IntN(3) == 0 {
				got = q.take(1)
			} else {
				want = firstPreferred()
				got, _ = q.takePreferring(1, preferred...)
			}
			require.True(t, want == nil || slices.Equal(want, got), "got %v instead of %v: %+v", got, want, q.c)
			for _, offset := range got {
				key := q.keys[offset]
				require.True(t, keyHasRoom(offset), "%+v", q.c)
				held[key]++
				running = append(running, offset)
				for earlier := q.Floor(); earlier < offset && q.c.Ordered && key != 0 && want == nil; earlier++ {
					overtaken := q.keys[earlier] == key && lanes[earlier] == lanes[offset] && q.State(earlier) != protocol.StateSettled
					require.False(t, overtaken, "%d overtook %d: %+v", offset, earlier, q.c)
				}
			}
			if len(running) > 0 && r.IntN(2) == 0 {
				q.end([]protocol.SettleVerb{protocol.SettleAck, protocol.SettleRelease}[r.IntN(2)], running[0])
				held[q.keys[running[0]]]--
				running = running[1:]
			}
			if r.IntN(40) == 0 {
				q.restart()
			}
		}
		require.Empty(t, q.take(1))
		require.Zero(t, q.Memory().Keys)
	}
}

func TestPreferredMessagesOfABusyKeyAreReadOnce(t *testing.T) {
	const messages = 600
	q := newKeyed(t, func(c *Config) { c.Ordered = true })
	q.publish(slices.Repeat([]uint64{7}, messages)...)
	total := 0
	for offset := uint64(1); offset < messages; offset++ {
		got, reads := q.takePreferring(2, span{base: 1, end: messages})
		require.Equal(t, []uint64{offset}, got)
		total += reads
		q.end(protocol.SettleAck, offset)
	}
	require.Less(t, total, 5*messages)
}

func TestAnExpiredMessageThatWasOvertakenStillReplaces(t *testing.T) {
	q := newKeyed(t, func(c *Config) { c.Latest = true })
	q.publish(7, 7, 0)
	r := q.request(3)
	r.Fresh = func(offset uint64) (uint64, int64) { return offset + 1, []int64{0, 1, 0}[offset] }
	r.Preferred = func() (base, end uint64) { return 2 + q.leased, 3 }
	q.Lease(r, 5, new(protocol.LeaseRecord), new(protocol.SettleRecord))
	require.Equal(t, protocol.StateLeased, q.State(2))
	require.Equal(t, protocol.StateSettled, q.State(0))
}
