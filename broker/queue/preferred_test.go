package queue

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/soak"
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
		r.PreferredAt = func(offset uint64) (uint64, bool) {
			return offset + 1, slices.ContainsFunc(ranges, func(s span) bool { return s.base <= offset && offset < s.end })
		}
		met = q.Lease(r, Filter{}, q.now, &rec, new(protocol.SettleRecord))
	}
	for _, g := range rec.Grants {
		for offset := g.Base; offset < g.End(); offset++ {
			offsets = append(offsets, offset)
		}
	}
	return offsets, reads
}

func TestPreferredMessagesGoFirstWithinTheLimitsOfTheirKeys(t *testing.T) {
	r := rand.New(rand.NewPCG(soak.Seed(t), 0))
	for range 300 {
		q := newKeyed(t, func(c *Config) {
			c.Fair, c.Strict, c.KeyInFlight, c.MaxAttempts = r.IntN(2) == 0, r.IntN(2) == 0, int32(r.IntN(3)), 0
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
			return q.keys[offset] == 0 || q.c.KeyInFlight == 0 || held[q.keys[offset]] < int(q.c.KeyInFlight)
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
			q.Tick(q.now, 100, nil, new(protocol.SettleRecord))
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
	r.Expiry = func(offset uint64) (uint64, int64) { return offset + 1, []int64{0, 1, 0}[offset] }
	r.Preferred = func() (base, end uint64) { return 2 + q.leased, 3 }
	q.Lease(r, Filter{}, 5, new(protocol.LeaseRecord), new(protocol.SettleRecord))
	require.Equal(t, protocol.StateLeased, q.State(2))
	require.Equal(t, protocol.StateSettled, q.State(0))
}

// nothingReady is a preferred range at which grantPreferred reaches its bound.
var nothingReady = span{base: 1 << 30, end: 1<<30 + maxEmptyWindows*preferredWindow}

func TestABusyKeyHidesNoPreferredMessages(t *testing.T) {
	const others, blocked = 5, 3 * maxBusyRanges
	q := newKeyed(t, func(c *Config) { c.Ordered = true })
	q.publish(1, 2, 3)
	require.Equal(t, []uint64{0, 1}, q.take(2))
	q.publish(slices.Repeat([]uint64{1, 2}, blocked/2)...)
	q.publish(slices.Repeat([]uint64{3}, others)...)
	first := q.End() - others

	r := q.request(1)
	r.Preferred = func() (base, end uint64) { return 3, q.End() }
	r.PreferredAt = func(offset uint64) (uint64, bool) { return offset + 1, offset >= 3 }
	r.Steps = new(2 * maxBusyRanges)
	require.Equal(t, MetScanLimit, q.Lease(r, Filter{}, 0, new(protocol.LeaseRecord), new(protocol.SettleRecord)))

	for offset := first; offset < q.End(); offset++ {
		got, reads := q.takePreferring(1, span{base: 3, end: q.End()})
		require.Equal(t, []uint64{offset}, got)
		require.True(t, offset == first || reads == 1, "%d keys were read again", reads)
		q.end(protocol.SettleAck, offset)
		require.Empty(t, q.take(0), "a call without preferred messages keeps the position")
	}
}

func TestTheSearchForPreferredMessagesCountsAsMemoryForKeys(t *testing.T) {
	for _, memory := range []int64{8000, defaultKeyMemory} {
		const blocked = 2000
		q := newKeyed(t, func(c *Config) { c.Ordered = true })
		q.SetKeyMemory(memory)
		q.publish(slices.Repeat([]uint64{1, 2}, blocked/2)...)
		q.publish(3)
		got, _ := q.takePreferring(3, nothingReady, span{end: q.End()})
		require.Equal(t, []uint64{0, 1, blocked}, got)
		require.Less(t, q.Memory().Keys, memory)
		require.Greater(t, q.Memory().Keys, min(memory/4, blocked*rangeBytes))
	}
}

func TestDistantPreferredMessagesGoFirstInTheOrderOfTheirKeys(t *testing.T) {
	r := rand.New(rand.NewPCG(soak.Seed(t), 0))
	changeRules := func(c *Config) {
		c.Fair, c.KeyInFlight, c.MaxAttempts = r.IntN(2) == 0, int32(r.IntN(3)), 0
		c.Ordered = c.KeyInFlight == 1
	}
	for range 30 {
		const messages = 40
		q := newKeyed(t, changeRules)
		q.steps = 10 * r.IntN(3)
		memory := r.Int64N(4000)
		var running []uint64
		held := map[uint64]int{}
		for ; q.Floor() < messages; q.now++ {
			require.Less(t, q.now, int64(5000), "the queue is stuck: %+v", q.c)
			if q.End() < messages {
				q.publish(r.Uint64N(4), r.Uint64N(4))
			}
			if r.IntN(50) == 0 {
				config := q.c
				changeRules(&config)
				q.SetConfig(config)
			}
			q.SetKeyMemory(memory)
			oldest := map[uint64]uint64{} // of each key with room
			for offset := q.End() - 1; offset >= 10; offset-- {
				key := q.keys[offset]
				hasRoom := key == 0 || q.c.KeyInFlight == 0 || held[key] < int(q.c.KeyInFlight)
				if hasRoom && q.State(offset) == protocol.StateReady {
					oldest[key] = offset
				}
			}
			got, _ := q.takePreferring(1, nothingReady, span{base: 10, end: messages})
			if len(oldest) > 0 {
				require.Len(t, got, 1)
				require.Contains(t, slices.Collect(maps.Values(oldest)), got[0], "%+v", q.c)
			}
			for _, offset := range got {
				held[q.keys[offset]]++
				running = append(running, offset)
			}
			for len(running) > 0 && r.IntN(5) < 2 {
				i := r.IntN(len(running))
				q.end([]protocol.SettleVerb{protocol.SettleAck, protocol.SettleAck, protocol.SettleRelease}[r.IntN(3)], running[i])
				held[q.keys[running[i]]]--
				running = slices.Delete(running, i, i+1)
			}
		}
		require.Empty(t, q.take(1))
		require.Zero(t, q.Memory().Keys)
	}
}
