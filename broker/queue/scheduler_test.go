package queue

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// keyedQueue is a queue with its messages. Key 0 is none.
type keyedQueue struct {
	*Queue
	t        *testing.T
	keys     []uint64
	times    []int64
	redriven map[uint64]bool
	types    map[uint64]uint64
	now      int64
	steps    int // of each call; 0 = MaxAside
}

func newKeyed(t *testing.T, change func(*Config)) *keyedQueue {
	c := wide()
	change(&c)
	return &keyedQueue{Queue: New(1, 0, c), t: t}
}

func (q *keyedQueue) publish(keys ...uint64) {
	for _, key := range keys {
		q.keys, q.times = append(q.keys, key), append(q.times, q.now)
	}
	q.Extend(uint64(len(q.keys)))
}

func (q *keyedQueue) request(n int) LeaseRequest {
	var steps *int
	if q.steps > 0 {
		steps = new(q.steps)
	}
	return LeaseRequest{Consumer: 1, Credit: n, Steps: steps,
		Key:     func(o uint64) (uint64, bool) { return q.keys[o], q.keys[o] != 0 },
		JobType: func(o uint64) uint64 { return q.types[o] },
		Arrival: func(o uint64) (int64, uint64) {
			if q.redriven[o] {
				return q.times[o], 0
			}
			return q.times[o], 1 + o/2
		}}
}

func (q *keyedQueue) take(n int) (offsets []uint64) {
	var rec protocol.LeaseRecord
	for met := MetScanLimit; met&MetScanLimit != 0 && len(rec.Grants) == 0; {
		met = q.Lease(q.request(n), Filter{Detached: true}, q.now, &rec, new(protocol.SettleRecord))
	}
	for _, g := range rec.Grants {
		offsets = append(offsets, g.Base)
	}
	return offsets
}

func (q *keyedQueue) end(verb protocol.SettleVerb, offset uint64) {
	lease, _ := q.LeaseOf(offset)
	require.NoError(q.t, q.Settle(1, &protocol.SettleItem{Verb: verb, Lease: lease, Base: offset, Records: 1}, q.now, new(protocol.SettleRecord)))
}

func (q *keyedQueue) restart() {
	restored, err := Restore(q.AppendSnapshot(nil), q.c)
	require.NoError(q.t, err)
	q.Queue = restored
}

func TestFairQueueFindsASmallKeyBehindMoreThanOneScan(t *testing.T) {
	q := newKeyed(t, func(c *Config) { c.Fair = true })
	for i := range uint64(25 * 500) {
		q.publish(1 + i/500)
	}
	q.publish(99, 99, 99, 99)
	for i := range uint64(4) {
		var round []uint64
		for len(round) < 26 {
			round = append(round, q.take(26-len(round))...)
		}
		require.Contains(t, round, 25*500+i)
		if i == 1 {
			q.restart()
		}
	}
}

func TestLoneKeyUsesAllCreditUpToItsLimit(t *testing.T) {
	q := newKeyed(t, func(c *Config) { c.Fair = true })
	q.publish(1, 1, 1, 1, 1, 1)
	require.Len(t, q.take(3), 3)
	c := q.c
	c.KeyInFlight = 4
	q.SetConfig(c)
	q.publish(0, 0, 0, 0, 0)
	require.Equal(t, []uint64{3, 6, 7, 8, 9, 10}, q.take(100))
	require.Equal(t, KeyWaits{AtLimit: 2}, q.KeyWaits())
	require.False(t, q.Relet(q.request(1), 4, q.now, new(protocol.LeaseRecord)))
	require.True(t, q.Cancel(0, "", q.now, new(protocol.SettleRecord)))
	q.FreeKeptKeys()
	require.True(t, q.Relet(q.request(1), 5, q.now, new(protocol.LeaseRecord)))
	require.Empty(t, q.take(1))
}

func TestQuietPeriodRestartsAtMostTenTimes(t *testing.T) {
	q := newKeyed(t, func(c *Config) { c.Latest, c.Quiet = true, 10 })
	for ; q.now < 100; q.now += 5 {
		q.publish(1)
		require.Empty(t, q.take(1))
		require.Equal(t, min(q.now+10, 100), q.Next())
		require.Equal(t, KeyWaits{Quiet: 1}, q.KeyWaits())
	}
	q.Shift(50)
	require.Empty(t, q.take(1))
	q.now += 50
	require.Equal(t, []uint64{19}, q.take(1))
}

func TestLatestKeepsTheLastChange(t *testing.T) {
	q := newKeyed(t, func(c *Config) { c.Latest = true })
	q.redriven = map[uint64]bool{2: true}
	q.publish(1, 1, 1, 0, 0)
	require.Equal(t, []uint64{1, 2, 3, 4}, q.take(9), "a redriven message and one without a key replace nothing")
	q.publish(1)
	require.Equal(t, []uint64{5}, q.take(9))
	q.end(protocol.SettleNack, 1)
	require.Empty(t, q.take(9), "a newer one is running")
	q.Cancel(5, "", q.now, new(protocol.SettleRecord))
	q.end(protocol.SettleNack, 2)
	require.Empty(t, q.take(9), "a replaced message does not come back")
}

func TestKeyRulesHoldUnderRandomOperations(t *testing.T) {
	r := rand.New(rand.NewPCG(soak.Seed(t), 0))
	for range 200 {
		q := newKeyed(t, func(c *Config) {
			c.Fair, c.Latest, c.KeyInFlight, c.MaxAttempts = r.IntN(2) == 0, r.IntN(2) == 0, int32(1+r.IntN(3)), 0
			if c.Latest && r.IntN(2) == 0 {
				c.Quiet = 5
			}
		})
		var running []uint64
		held, last, acked := map[uint64]int{}, map[[2]uint64]uint64{}, map[uint64]bool{}
		q.types = map[uint64]uint64{}
		types := 1 + r.Uint64N(3)
		memory := r.Int64N(4000)
		q.steps = r.IntN(6)
		q.c.Ordered = q.c.KeyInFlight == 1
		lanes := map[uint64]protocol.Lane{}
		for ; q.now < 100 || q.Floor() < q.End(); q.now++ {
			require.Less(t, q.now, int64(5000), "the queue is stuck: %+v", q.c)
			q.SetKeyMemory(memory)
			for n := r.IntN(3); n > 0 && q.now < 100; n-- {
				key := r.Uint64N(5)
				q.types[q.End()] = r.Uint64N(types)
				last[[2]uint64{key, q.types[q.End()]}] = q.End()
				lanes[q.End()] = protocol.Lane(r.IntN(int(protocol.Lanes)))
				q.Lane(q.End(), q.End()+1, lanes[q.End()])
				q.publish(key)
			}
			q.Tick(q.now, 100, nil, new(protocol.SettleRecord))
			ready, _ := q.Leasable(1)
			for _, offset := range q.take(r.IntN(4)) {
				key := q.keys[offset]
				held[key]++
				require.True(t, ready != [protocol.Lanes]uint64{} && (key == 0 || held[key] <= int(q.c.KeyInFlight)))
				running = append(running, offset)
				for earlier := q.Floor(); earlier < offset && q.c.Ordered && key != 0; earlier++ {
					overtaken := q.keys[earlier] == key && lanes[earlier] == lanes[offset] && q.State(earlier) != protocol.StateSettled
					require.False(t, overtaken, "%d overtook %d: %+v", offset, earlier, q.c)
				}
			}
			if len(running) > 0 {
				offset, verb := running[0], []protocol.SettleVerb{protocol.SettleAck, protocol.SettleNack}[r.IntN(2)]
				running = running[1:]
				q.end(verb, offset)
				held[q.keys[offset]]--
				acked[offset] = verb == protocol.SettleAck
			}
			if r.IntN(40) == 0 {
				q.restart()
			}
		}
		for offset, key := range q.keys {
			require.True(t, acked[uint64(offset)] || q.c.Latest && key != 0 && last[[2]uint64{key, q.types[uint64(offset)]}] != uint64(offset))
		}
		require.Empty(t, q.tracker.keys)
		require.Zero(t, q.KeyWaits())
		require.Zero(t, q.Memory().Keys)
		require.False(t, q.Suspended().Keys)
	}
}

func TestLargeRequestJoinsNeighborsAndKeepsThePlacesOfSmallKeys(t *testing.T) {
	q := newKeyed(t, func(c *Config) { c.Fair = true })
	for i := range uint64(400) {
		q.publish(1 + i/200)
	}
	q.publish(9, 9, 9)
	require.Equal(t, []uint64{0, 1, 400, 2, 200, 401, 201, 202, 402}, q.take(9))
}

func TestLatestReplacesOnlyWithinAType(t *testing.T) {
	q := newKeyed(t, func(c *Config) { c.Latest, c.KeyInFlight = true, 2 })
	q.types = map[uint64]uint64{0: 1, 1: 2, 3: 1, 5: 3, 6: 2, 7: 2}
	q.redriven = map[uint64]bool{7: true}
	q.publish(1, 1, 1, 1, 1, 1, 1, 1)
	for _, want := range [][]uint64{{3, 4}, {5, 6}, {7}} {
		require.Equal(t, want, q.take(9), "the limit is that of the key")
		for _, offset := range want {
			q.end(protocol.SettleAck, offset)
		}
	}
	require.Empty(t, q.tracker.keys)
}

func TestExemptMessagesAreNotReplacedAndBoundTheWorkOfACall(t *testing.T) {
	const exempt, published = 1000, 300
	q := newKeyed(t, func(c *Config) { c.Latest = true })
	q.publish(slices.Repeat([]uint64{1}, exempt+published)...)
	for done := false; !done; {
		r, asked := q.request(0), 0
		r.Exempt = func(offset uint64) uint64 {
			asked++
			if offset < exempt {
				return offset + 1
			}
			return offset
		}
		done = q.Supersede(r, q.now, new(protocol.SettleRecord))
		require.Less(t, asked, 2*maxExempted)
	}
	require.EqualValues(t, exempt+1, q.Ready())
}

func TestKeyWithTooManyTypesSuspendsLatestAndDrains(t *testing.T) {
	q := newKeyed(t, func(c *Config) { c.Latest = true })
	q.types = map[uint64]uint64{}
	for offset := range uint64(2 * maxTypes) {
		q.types[offset] = offset + 1
		q.publish(1)
	}
	for offset := range uint64(2 * maxTypes) {
		require.Equal(t, []uint64{offset}, q.take(1))
		require.LessOrEqual(t, len(q.tracker.keys[1].newest), maxTypes)
		require.True(t, offset > 0 || q.Suspended().Keys)
		q.end(protocol.SettleAck, offset)
	}
	require.False(t, q.Suspended().Keys)
}

func TestRedrivenMessagesDoNotCountAsTypes(t *testing.T) {
	for _, c := range []struct {
		name          string
		redriven      uint64
		lastType      uint64 // of a message that is published after them; 0 = none
		wantFirst     uint64
		wantSuspended bool
	}{
		{name: "alone", redriven: maxPassed + 1},
		{name: "before their own type", redriven: maxPassed + 1, lastType: 1, wantFirst: maxPassed + 1},
		{name: "before another type", redriven: 2 * maxTypes, lastType: 2},
		{name: "too many before another type", redriven: maxPassed, lastType: 2, wantSuspended: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			q := newKeyed(t, func(c *Config) { c.Latest = true })
			q.types, q.redriven = map[uint64]uint64{}, map[uint64]bool{}
			for offset := range c.redriven {
				q.types[offset], q.redriven[offset] = 1, true
				q.publish(1)
			}
			if c.lastType != 0 {
				q.types[c.redriven] = c.lastType
				q.publish(1)
			}
			q.publish(2)
			var first []uint64
			for try := 0; len(first) == 0 && try < 100; try++ { // each call does a bounded part of the work
				first = q.take(1)
			}
			require.Equal(t, []uint64{c.wantFirst}, first)
			require.Equal(t, c.wantSuspended, q.Suspended().Keys)
			q.end(protocol.SettleAck, c.wantFirst)
			if k := q.tracker.keys[1]; k != nil {
				require.Equal(t, countRedriven(k.newest), k.redriven)
			}
		})
	}
}
