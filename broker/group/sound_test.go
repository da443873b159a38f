package group

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// unsound says what contradicts itself in a group, "" if nothing does.
func unsound(g *Group) string {
	holds, subscribers := make(map[*memberState]int), make(map[string]int)
	moving, partitions := 0, 0
	for _, m := range g.members {
		holds[m] = 0
		for _, name := range m.topics {
			subscribers[name]++
		}
		if m.touched || len(m.pending.Assign)+len(m.pending.Lost)+len(m.pending.Revoke) > 0 {
			return fmt.Sprintf("member %d has not been told everything", m.id)
		}
		if m.deadline < g.next {
			return fmt.Sprintf("member %d is due before the next tick", m.id)
		}
	}
	for _, t := range g.topics {
		if t.subscribers != subscribers[t.name] {
			return fmt.Sprintf("topic %s has %d subscribers, counted are %d", t.name, subscribers[t.name], t.subscribers)
		}
		for _, p := range t.partitions {
			partitions++
			if p.state.moving() {
				moving++
			}
			if p.state.holds() {
				holds[p.owner]++
			}
			switch {
			case p.state == free && p.owner != nil:
				return fmt.Sprintf("%v is free and of %d", p.grant(), p.owner.id)
			case p.state == free && p.target != nil:
				return fmt.Sprintf("%v stands still though it is for %d", p.grant(), p.target.id)
			case p.state == owned && p.target != p.owner && !g.stale:
				return fmt.Sprintf("%v is not revoked", p.grant())
			case p.target != nil && !slices.Contains(g.members, p.target):
				return fmt.Sprintf("%v is for a member that is gone", p.grant())
			case p.state.hasDeadline() && p.deadline < g.next:
				return fmt.Sprintf("%v is due before the next tick", p.grant())
			}
		}
	}
	for m, n := range holds {
		if n != m.holds || !slices.Contains(g.members, m) {
			return fmt.Sprintf("member %d holds %d, counted are %d", m.id, n, m.holds)
		}
	}
	if moving != g.moving || partitions != g.partitions || len(g.touched) > 0 || len(g.events) > 0 {
		return fmt.Sprintf("%d of %d partitions move, counted are %d of %d", moving, partitions, g.moving, g.partitions)
	}
	return ""
}

// TestNothingThatIsSaidUpsetsAGroup: whatever comes in, in whatever order, is refused or leaves the group sound.
func TestNothingThatIsSaidUpsetsAGroup(t *testing.T) {
	for seed := range uint64(40) {
		r := rand.New(rand.NewPCG(seed, 3))
		g := New("g", DefaultConfig())
		now := scriptStart
		names := []string{"a", "b", "c"}
		some := func() []Grant {
			list := make([]Grant, r.IntN(6))
			for i := range list {
				list[i] = Grant{Partition{names[r.IntN(3)], r.Uint32N(6)}, r.Uint32N(12)}
			}
			return list
		}
		var asked []Event
		for range 600 {
			var events []Event
			var err error
			member, connection := r.Uint64N(6), r.Uint64N(8)
			switch r.IntN(11) {
			case 0, 1:
				events, err = g.Topic(now, names[r.IntN(3)], r.IntN(6), []Owner{{r.Uint64N(7), r.Uint32N(5), ""}, {r.Uint64N(7), r.Uint32N(5), "x"}})
			case 2, 3:
				instance := []string{"", "", "x", "y"}[r.IntN(4)]
				events, err = g.Join(now, Join{Member: member, Connection: connection, Instance: instance, Topics: names[r.IntN(3):], Patient: r.IntN(3) == 0, Lease: member%2 == 0, Held: some()})
			case 4:
				events, err = g.Heartbeat(now, Heartbeat{member, connection, r.Uint64N(9), r.IntN(2) == 0, some()})
			case 5:
				events, err = g.Released(now, Released{member, connection, some()})
			case 6:
				if r.IntN(3) == 0 {
					events, err = g.Leave(now, member, connection)
				}
			case 7:
				events = g.Disconnected(now, member, connection)
			case 8:
				events = g.Owned(now, some()...)
				if len(asked) > 0 {
					events = append(events, g.Owned(now, asked[0].Grant, asked[0].Grant)...)
					asked = asked[1:]
				}
			case 9:
				if list := some(); len(list) > 0 {
					events = append(g.Failed(now, list[0], r.Uint32N(20)), g.Newer(now, list[0])...)
				}
			case 10:
				now += r.Int64N(3000 * ms)
				events = g.Tick(now)
			}
			if err != nil {
				require.NotZero(t, code(t, err))
				require.Empty(t, events)
			}
			for _, e := range events {
				if e.Kind == EventWrite {
					asked = append(asked, e)
				}
			}
			require.Empty(t, unsound(g), "seed %d", seed)
		}
	}
}
