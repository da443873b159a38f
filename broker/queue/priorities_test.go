package queue

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

func TestLaneMapMatchesALanePerOffset(t *testing.T) {
	const size = 6 * chunkSize
	r := rand.New(rand.NewPCG(soak.Seed(t), 0))
	for range 30 {
		var m laneMap
		var want [size]protocol.Lane
		for i := range want {
			want[i] = protocol.LaneNormal
		}
		for range r.IntN(40) {
			base := r.Uint64N(size)
			end := min(size, base+1+r.Uint64N([]uint64{3, 200, 3 * chunkSize}[r.IntN(3)]))
			lane := []protocol.Lane{protocol.LaneCritical, protocol.LaneHigh, protocol.LaneLow, protocol.LaneBackground}[r.IntN(4)]
			m.set(base, end, lane)
			for o := base; o < end; o++ {
				if want[o] == protocol.LaneNormal {
					want[o] = lane
				}
			}
		}
		decoder := restorer{b: m.append(nil)}
		restored := decoder.laneMap()
		require.NoError(t, decoder.err)
		require.Equal(t, m.bytes(), restored.bytes())

		from := r.Uint64N(size)
		for lane := range protocol.Lanes {
			found := uint64(0)
			for base, end := restored.next(lane, from, size); base < end; base, end = restored.next(lane, end, size) {
				for o := base; o < end; o++ {
					if want[o] != lane {
						t.Fatalf("offset %d is %s, not %s", o, want[o], lane)
					}
				}
				found += end - base
			}
			require.Equal(t, found, m.count(lane, from, size))
			for _, l := range want[from:] {
				if l == lane {
					found--
				}
			}
			require.Zero(t, found)
		}
	}
}

// alternate gives every second message of [base, end) a high priority, and returns how many were refused.
func alternate(p *Priorities, base, end uint64) (refused uint64) {
	for o := base; o < end; o += 2 {
		refused += p.Set(o, o+1, protocol.LaneHigh)
	}
	return refused
}

func strict() Config {
	c := wide()
	c.Strict = true
	return c
}

func readyByLane(q *Queue) [protocol.Lanes]uint64 {
	ready, _ := q.ByLane()
	return ready
}

func TestCriticalMessageIsNextBehindAMillionRanges(t *testing.T) {
	const flood = 2<<20 + 2*chunkSize
	var p Priorities
	first, second := p.New(1, 0, strict()), p.New(2, 0, strict())
	require.Zero(t, alternate(&p, 0, flood))
	p.Set(flood, flood+1, protocol.LaneCritical)
	require.Less(t, p.Bytes(), int64(flood*32/80))
	for _, q := range []*Queue{first, second} {
		q.Extend(flood + 1)
		require.Equal(t, uint64(flood), take(q, 1, 1, 0)[0].Base)
		require.Zero(t, q.Memory().Priorities)
		require.Less(t, len(q.AppendSharedSnapshot(nil)), 100)
	}
	require.Less(t, len(p.AppendSnapshot(nil)), flood*32/80)

	first.Trim(flood + 1)
	p.Prune()
	require.Greater(t, p.Bytes(), int64(flood*3/8), "the second queue needs them")
	p.Remove(second)
	p.Prune()
	require.Zero(t, p.Bytes())
	require.Empty(t, p.AppendSnapshot(nil))
}

func TestPrioritiesBehindAnUnsettledMessageAreReleased(t *testing.T) {
	var p Priorities
	q := p.New(1, 0, wide())
	for end := uint64(chunkSize); end <= 200*chunkSize; end += chunkSize {
		p.Set(end-2, end-1, protocol.LaneHigh)
		q.Extend(end)
		q.Expire(1, end, 0, new(protocol.SettleRecord))
	}
	require.Zero(t, q.Floor())
	require.LessOrEqual(t, len(p.lanes.blocks), 4)
	require.Equal(t, [protocol.Lanes]uint64{protocol.LaneNormal: 1}, readyByLane(q))
}

func TestRefusedPrioritiesAreSuspendedAndNeverChange(t *testing.T) {
	room := false
	p := Priorities{MayGrow: func() bool { return room }}
	q := p.New(1, 0, strict())
	require.EqualValues(t, 5, alternate(&p, 0, 10))
	room = true
	require.Zero(t, alternate(&p, 10, 20))
	q.Extend(20)
	require.True(t, q.Suspended().Priorities)
	want := [protocol.Lanes]uint64{protocol.LaneHigh: 5, protocol.LaneNormal: 15}
	require.Equal(t, want, readyByLane(q))
	require.Len(t, take(q, 1, 5, 0), 5)

	// A new queue finds the true priorities in the log. In the old one, they would now be behind the cursor.
	late := p.New(2, 0, strict())
	for o := uint64(0); o < 20; o += 2 {
		late.Lane(o, o+1, protocol.LaneHigh)
	}
	late.Extend(20)
	require.Equal(t, want, readyByLane(late))

	var restored Priorities
	require.NoError(t, restored.Load(p.AppendSnapshot(nil)))
	q, err := restored.Restore(q.AppendSharedSnapshot(nil), strict())
	require.NoError(t, err)
	require.True(t, q.Suspended().Priorities)
	take(q, 1, 15, 0)
	require.Zero(t, q.Ready())
	require.False(t, q.Suspended().Priorities)
}

// In release 0.5.0, each queue had its own limit, so one may have a message as normal that another has as high.
func TestQueuesOfOlderSnapshotsKeepTheirOwnLanes(t *testing.T) {
	tracked, untracked := New(1, 0, strict()), New(2, 0, strict())
	tracked.Lane(5, 10, protocol.LaneHigh)
	tracked.Extend(10)
	untracked.Extend(10)
	take(untracked, 1, 7, 0)

	p := new(Priorities)
	snapshots := [][]byte{tracked.AppendSnapshot(nil), untracked.AppendSnapshot(nil)}
	for round := range uint64(3) {
		for i, want := range [][protocol.Lanes]uint64{{round + 1, 5, 5}, {round + 1, 0, 3}} {
			q, err := p.Restore(snapshots[i], strict())
			require.NoError(t, err)
			p.Set(10+round, 11+round, protocol.LaneCritical)
			q.Extend(11 + round)
			require.Equal(t, want, readyByLane(q))
			snapshots[i] = q.AppendSharedSnapshot(nil)

			old, err := Restore(q.AppendSnapshot(nil), strict())
			require.NoError(t, err)
			require.Equal(t, want, readyByLane(old))
		}
		shared := p.AppendSnapshot(nil)
		p = new(Priorities)
		require.NoError(t, p.Load(shared))
	}
	_, err := Restore(snapshots[0], strict())
	require.ErrorIs(t, err, ErrSnapshot, "it needs its Priorities")
}

func TestDamagedPrioritiesAreRefusedOrUsable(t *testing.T) {
	var p Priorities
	q := p.New(1, 0, wide())
	alternate(&p, 4090, 4100)
	p.Set(2*chunkSize, 4*chunkSize, protocol.LaneBackground)
	p.Set(4*chunkSize, 4*chunkSize+3, protocol.LaneBackground)
	q.Extend(5 * chunkSize)
	body, queue := p.AppendSnapshot(nil), q.AppendSharedSnapshot(nil)
	for n := range body {
		require.ErrorIs(t, new(Priorities).Load(body[:n]), ErrSnapshot)
		for bit := range 8 {
			flipped := append([]byte(nil), body...)
			flipped[n] ^= 1 << bit
			var damaged Priorities
			if damaged.Load(flipped) != nil {
				continue
			}
			q, err := damaged.Restore(queue, wide())
			require.NoError(t, err, "every offset has a lane")
			q.Purge(q.End(), 0, new(protocol.SettleRecord))
			require.Zero(t, q.Ready())
		}
	}
}

func TestRefusedPrioritiesKeepTheOrderOfAKey(t *testing.T) {
	const size, keys = 60, 4
	r := rand.New(rand.NewPCG(soak.Seed(t), 0))
	request := LeaseRequest{Consumer: 1, Credit: 3, Key: func(offset uint64) (uint64, bool) { return 1 + offset/2%keys, true }}
	for range 100 {
		var p Priorities
		q := p.New(1, 0, wide())
		for o := range uint64(size) {
			if refused := r.IntN(2) == 0; !refused {
				p.Set(o, o+1, []protocol.Lane{protocol.LaneHigh, protocol.LaneLow}[o%2])
			}
		}
		p.lostEnd = size
		q.Extend(size)
		c := wide()
		c.KeyInFlight, c.Strict, c.Fair, c.Latest = 1, r.IntN(2) == 0, r.IntN(2) == 0, r.IntN(2) == 0
		c.MaxAttempts, c.BackoffMin = 0, 0
		q.SetConfig(c)
		q.SetKeyMemory([]int64{0, 1 << 20}[r.IntN(2)])
		require.True(t, q.Suspended().Priorities)
		require.Equal(t, c.Fair || c.Latest, q.Suspended().Keys)

		var acked [size]bool
		var held []protocol.Grant
		var rec protocol.LeaseRecord
		for q.Floor() < size {
			var filter Filter
			filter.Skip[r.IntN(int(protocol.Lanes))] = true
			q.Lease(request, filter, 0, &rec, new(protocol.SettleRecord))
			for _, g := range rec.Grants {
				for o := g.Base; o < g.End(); o++ {
					require.True(t, o < 2*keys || acked[o-2*keys], "%d overtook a message of its key and priority", o)
					held = append(held, protocol.Grant{Lease: g.Lease, Base: o, Records: 1})
				}
			}
			require.NotEmpty(t, held, "the queue drains")
			_, fair := q.FairKeys()
			require.False(t, fair)
			i := r.IntN(len(held))
			verb := []protocol.SettleVerb{protocol.SettleAck, protocol.SettleRelease}[r.IntN(2)]
			say(t, q, 1, verb, held[i], 0, 0)
			acked[held[i].Base] = verb == protocol.SettleAck
			held = slices.Delete(held, i, i+1)
		}
		require.False(t, q.Suspended().Priorities)
		require.False(t, q.Suspended().Keys)
		q.Lease(request, Filter{}, 0, &rec, new(protocol.SettleRecord))
		require.Equal(t, c.keyRules(), q.tracker.keyRules)
	}
}
