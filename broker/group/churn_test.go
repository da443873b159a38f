package group

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// disturb does one random thing.
func (w *world) disturb(most int, names []string) {
	living := w.living()
	if len(living) < most && (len(living) < 2 || w.IntN(3) == 0) {
		slow := []int64{1 * ms, 50 * ms, 300 * ms, 300 * ms, 3000 * ms, -1}[w.IntN(6)]
		instance := ""
		if w.IntN(4) == 0 {
			instance = fmt.Sprintf("i%d", w.IntN(4))
		}
		w.spawn(instance, slow, w.some(names)...)
		return
	}
	if len(living) == 0 {
		return
	}
	c := living[w.IntN(len(living))]
	switch w.IntN(9) {
	case 0, 1:
		w.kill(c)
	case 2, 3:
		w.leave(c)
	case 4:
		w.reconnect(c)
	case 5:
		w.freeze(c, 100*ms+w.Int64N(12_000*ms))
	case 6:
		name := names[w.IntN(len(names))]
		w.grow(name, w.topics[name]+w.IntN(3))
	case 7:
		c.topics = w.some(names)
		w.join(c)
	case 8:
		w.carry(w.g.Tick(w.now), nil)
	}
}

// some picks topics; mostly all of them.
func (w *world) some(names []string) []string {
	if w.IntN(2) == 0 {
		return slices.Clone(names)
	}
	list := slices.DeleteFunc(slices.Clone(names), func(string) bool { return w.IntN(2) == 0 })
	if len(list) == 0 {
		return names[:1]
	}
	return list
}

// rest checks that everything is as it ought to be when nothing has happened for a while.
func (w *world) rest() {
	w.Helper()
	living := w.living()
	if w.g.stale || w.g.moving > 0 || w.g.Members() != len(living) {
		w.failf("%v, %d members of which %d live", w.g.Phase(), w.g.Members(), len(living))
	}
	var members []Subscriber
	for _, c := range living {
		members = append(members, Subscriber{c.id, c.topics})
	}
	var topics []Topic
	held := 0
	for name, n := range w.topics {
		t := Topic{Name: name, Current: make([]Holding, n)}
		wanted := slices.ContainsFunc(living, func(c *client) bool { return slices.Contains(c.topics, name) })
		for i := range n {
			p := Partition{name, uint32(i)}
			owner := w.log[p]
			j := slices.IndexFunc(living, func(c *client) bool { return c.id == owner.Member })
			if (j >= 0) != wanted || wanted && living[j].held[p] != owner.Epoch {
				w.failf("%v is of %+v at rest, wanted %t", p, owner, wanted)
			}
			if wanted {
				held++
				t.Current[i].Member = owner.Member
			}
		}
		topics = append(topics, t)
	}
	for _, c := range living {
		held -= len(c.held)
	}
	if held != 0 {
		w.failf("members hold %d more than there is", -held)
	}
	current := make(Target, len(topics))
	for i, t := range topics {
		current[i] = make([]uint64, len(t.Current))
		for p, h := range t.Current {
			current[i][p] = h.Member
		}
	}
	is, _ := weigh(topics, current)
	could, _ := weigh(topics, Assign(members, topics))
	if is != could {
		w.failf("squares of loads at rest %d, could be %d", is, could)
	}
}

// Guarantee: a partition has one owner in a group.
func TestChurnNeverHasTwoOwnersAndEndsInBalance(t *testing.T) {
	names := []string{"clicks", "orders", "users"}
	runs := max(10, 60/soak.Step(3))
	var counts Counts
	for seed := range runs {
		w := newWorld(t, uint64(seed), DefaultConfig())
		w.fail = []int{0, 0, 20}[seed%3]
		for _, name := range names {
			w.topics[name] = 1 + w.IntN(8)
		}
		for range 100 {
			w.disturb(8, names)
			w.run(w.now + w.Int64N(600*ms))
		}
		for range 2 {
			w.fail = 0
			w.run(w.now + 40_000*ms) // freezes, sessions, instances and patience are over
			w.stationed = true
			w.rest()
		}
		counts.Forced += w.g.counts.Forced
		counts.Expired += w.g.counts.Expired
		counts.Moves += w.g.counts.Moves
		counts.Failed += w.g.counts.Failed
	}
	t.Logf("%+v", counts)
	require.NotZero(t, counts.Forced)
	require.NotZero(t, counts.Expired)
	require.NotZero(t, counts.Failed)
}

// restart puts another coordinator in the place of the one that is: it knows the OWNER records and nothing else. All
// connections are gone.
func (w *world) restart() {
	w.note("restart")
	counts := w.g.counts
	w.g = New("g", w.g.c)
	w.g.counts = counts
	w.generation++
	w.started = w.now
	for _, c := range w.clients {
		if !c.alive {
			continue
		}
		c.life++
		w.next++
		c.joined, c.connection = false, w.next
		life := c.life
		w.after(10*ms, 800*ms, func() {
			if c.alive && !c.ended && !c.leaving && c.life == life {
				w.join(c)
			}
		})
	}
}

func TestMembersGoOnOverARestartOfTheCoordinator(t *testing.T) {
	for seed := range 20 {
		w := newWorld(t, uint64(seed), DefaultConfig())
		w.topics["clicks"], w.topics["orders"] = 7, 12
		for range 5 {
			w.spawn("", 100*ms, "clicks", "orders")
		}
		w.run(w.now + 3000*ms)
		w.rest()
		before, moves := fmt.Sprint(w.log), w.g.counts.Moves
		w.pauses, w.stationed = nil, true
		w.restart()
		w.run(w.now + 20_000*ms)
		w.rest()
		require.Equal(t, before, fmt.Sprint(w.log), "no record is written")
		require.Equal(t, moves, w.g.counts.Moves)
		require.Empty(t, w.pauses)
	}
}

// Guarantee: a partition has one owner in a group.
func TestChurnWithRestartsNeverHasTwoOwners(t *testing.T) {
	names := []string{"clicks", "orders", "users"}
	for seed := range 20 {
		w := newWorld(t, uint64(seed), DefaultConfig())
		w.fail = []int{0, 10}[seed%2]
		for _, name := range names {
			w.topics[name] = 1 + w.IntN(8)
		}
		for i := range 100 {
			if i%20 == 19 {
				w.restart()
			}
			w.disturb(8, names)
			w.run(w.now + w.Int64N(600*ms))
		}
		w.fail = 0
		w.run(w.now + 40_000*ms)
		w.stationed = true
		w.rest()
		w.run(w.now + 20_000*ms)
		w.rest()
	}
}

// quantile of pauses, in ms.
func quantile(pauses []int64, q float64) float64 {
	if len(pauses) == 0 {
		return 0
	}
	slices.Sort(pauses)
	return float64(pauses[min(len(pauses)-1, int(q*float64(len(pauses))))]) / float64(ms)
}

// Guarantee: a rebalance pauses only the partitions that move.
func TestMovedPartitionsPauseLessThanASecond(t *testing.T) {
	for _, kills := range []bool{false, true} {
		w := newWorld(t, 5, DefaultConfig())
		w.topics["orders"] = 64
		for range 20 {
			w.spawn("", 300*ms, "orders")
		}
		w.run(w.now + 3000*ms)
		w.pauses = nil
		moves, granted, paused := w.g.counts.Moves, w.g.counts.Granted, w.g.counts.Paused
		for range 300 { // a minute
			living := w.living()
			switch c := living[w.IntN(len(living))]; {
			case len(living) < 20:
				w.spawn("", 300*ms, "orders")
			case kills && w.IntN(2) == 0:
				w.kill(c)
			default:
				w.leave(c)
			}
			w.run(w.now + 200*ms)
		}
		p99 := quantile(w.pauses, 0.99)
		t.Logf("kills %t: %d moves, %d granted, %d pauses, median %.0f ms, p99 %.0f ms, longest %.0f ms, %d forced", kills, w.g.counts.Moves-moves,
			w.g.counts.Granted-granted, len(w.pauses), quantile(w.pauses, 0.5), p99, quantile(w.pauses, 1), w.g.counts.Forced)
		mean := float64(w.g.counts.Paused-paused) / float64(w.g.counts.Granted-granted) / 1e6
		require.Greater(t, mean, 0.0)
		require.LessOrEqual(t, mean, quantile(w.pauses, 1), "what the group counts is what members see")
		if kills {
			require.Less(t, p99, 2000.0, "the grace of a lost connection is a second")
		} else {
			require.Less(t, p99, 1000.0)
		}
		w.run(w.now + 20_000*ms)
		w.rest()
	}
}
