package group

import (
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// durable answers every record that is asked for, and returns all events.
func durable(g *Group, now int64, events []Event) []Event {
	all := events
	for {
		var records []Grant
		for _, e := range events {
			if e.Kind == EventWrite {
				records = append(records, e.Grant)
			}
		}
		if len(records) == 0 {
			return all
		}
		events = g.Owned(now, records...)
		all = append(all, events...)
	}
}

// join makes members from first to last; what they get is durable at once.
func join(t *testing.T, g *Group, now int64, first, last uint64, topics ...string) {
	t.Helper()
	for id := first; id <= last; id++ {
		events, err := g.Join(now, Join{Member: id, Connection: id, Topics: topics})
		require.NoError(t, err)
		durable(g, now, events)
	}
}

// still lets time pass without a change until everything is where it ought to be.
func still(g *Group, now int64) (int64, []Event) {
	var all []Event
	for g.stale || g.moving > 0 {
		now = max(now, g.Next())
		all = append(all, durable(g, now, g.Tick(now))...)
	}
	return now, all
}

func grow(t *testing.T, g *Group, now int64, topic string, count int) []Event {
	t.Helper()
	events, err := g.Topic(now, topic, count, nil)
	require.NoError(t, err)
	return durable(g, now, events)
}

func TestOneChangeRevokesNoMoreThanItMust(t *testing.T) {
	r := rand.New(rand.NewPCG(21, 22))
	for range 300 {
		g := New("g", DefaultConfig())
		now := scriptStart
		grow(t, g, now, "a", 1+r.IntN(20))
		grow(t, g, now, "b", 1+r.IntN(20))
		members := 1 + r.Uint64N(8)
		join(t, g, now, 1, members, "a", "b")
		now, _ = still(g, now)
		now += 1000 * ms
		_, before := g.View()
		owned, total := make(map[uint64]int), len(before)
		for _, p := range before {
			owned[p.Owner]++
		}

		var events []Event
		gone := uint64(0)
		switch r.IntN(3) {
		case 0:
			more, err := g.Join(now, Join{Member: 100, Connection: 100, Topics: []string{"a", "b"}})
			require.NoError(t, err)
			events, members = more, members+1
			owned[100] = 0
		case 1:
			gone = 1 + r.Uint64N(members)
			more, err := g.Leave(now, gone, gone)
			require.NoError(t, err)
			events, members = durable(g, now, more), members-1
			delete(owned, gone)
		case 2:
			n := 1 + r.IntN(10)
			events = grow(t, g, now, "b", len(g.topic("b").partitions)+n)
			total += n
		}
		_, more := still(g, now)
		moved, lost := 0, 0
		for _, e := range append(events, more...) {
			moved += len(e.Push.Revoke)
			lost += len(e.Push.Lost)
		}
		must := 0
		if members > 0 {
			high := total % int(members) // so many may have one more
			for _, n := range owned {
				quota := total / int(members)
				if n > quota && high > 0 {
					quota++
					high--
				}
				must += max(0, n-quota)
			}
		}
		require.Equal(t, must, moved)
		require.Equal(t, moved, lost, "nobody releases: what was revoked is taken, and nothing else")
	}
}

func TestPartitionsThatStayAreNeverRevokedWhileManyCome(t *testing.T) {
	g := New("g", DefaultConfig())
	now := scriptStart
	grow(t, g, now, "a", 64)
	join(t, g, now, 1, 1, "a")
	now, _ = still(g, now)
	revoked := make(map[Partition]int)
	for id := uint64(2); id <= 20; id++ {
		now += 1000 * ms
		events, err := g.Join(now, Join{Member: id, Connection: id, Topics: []string{"a"}})
		require.NoError(t, err)
		_, more := still(g, now)
		for _, e := range append(events, more...) {
			for _, r := range e.Push.Revoke {
				revoked[r.Partition]++
			}
		}
		for other := uint64(1); other < id; other++ {
			_, err := g.Heartbeat(now, Heartbeat{Member: other, Connection: other})
			require.NoError(t, err)
		}
	}
	moves := 0
	for _, n := range revoked {
		moves += n
	}
	want := 0
	for n := 2; n <= 20; n++ {
		want += 64 / n // what the newcomer gets, and not one more
	}
	require.Equal(t, want, moves)
}

func TestHeartbeatAllocatesNothing(t *testing.T) {
	g := New("g", DefaultConfig())
	grow(t, g, scriptStart, "a", 100)
	join(t, g, scriptStart, 1, 10, "a")
	now, _ := still(g, scriptStart)
	_, partitions := g.View()
	var held []Grant
	for _, p := range partitions {
		if p.Owner == 3 {
			held = append(held, p.Grant)
		}
	}
	require.Len(t, held, 10)
	m := g.member(3)
	require.Zero(t, testing.AllocsPerRun(100, func() {
		now++
		if events, err := g.Heartbeat(now, Heartbeat{Member: 3, Connection: 3, Sequence: m.sequence, Told: true, Held: held}); err != nil || len(events) > 0 {
			t.Fatal(events, err)
		}
	}))
}

func code(t *testing.T, err error) protocol.Code {
	t.Helper()
	var refusal *protocol.Error
	require.ErrorAs(t, err, &refusal)
	return refusal.Code
}

func TestBoundsAreRefusedWithTheirLimits(t *testing.T) {
	g := New("g", DefaultConfig())
	now := scriptStart
	grow(t, g, now, "a", 1)
	join(t, g, now, 1, MaxMembers, "a")
	_, err := g.Join(now, Join{Member: 5000, Connection: 1, Topics: []string{"a"}})
	require.Equal(t, protocol.Quota, code(t, err))
	require.ErrorContains(t, err, ": 1001 exceeds the limit of 1000 (group_members)")
	require.Equal(t, MaxMembers, g.Members())

	refused := func(want protocol.Code, j Join) {
		t.Helper()
		j.Connection = 9
		_, err := g.Join(now, j)
		require.Equal(t, want, code(t, err))
	}
	refused(protocol.TooLarge, Join{Member: 1, Topics: make([]string, MaxMemberTopics+1)})
	refused(protocol.TooLarge, Join{Member: 1, Topics: []string{"a"}, Held: make([]Grant, MaxHeld+1)})
	refused(protocol.BadName, Join{Member: 1, Topics: []string{"a"}, Instance: strings.Repeat("x", MaxInstance+1)})
	refused(protocol.BadName, Join{Member: 1, Topics: []string{"a"}, Client: "a\nb"})
	refused(protocol.BadRequest, Join{Member: math.MaxUint64, Topics: []string{"a"}})
	_, err = g.Heartbeat(now, Heartbeat{Member: 1, Connection: 1, Held: make([]Grant, MaxHeld+1)})
	require.Equal(t, protocol.TooLarge, code(t, err))
	_, err = g.Released(now, Released{Member: 1, Connection: 1, Items: make([]Grant, MaxHeld+1)})
	require.Equal(t, protocol.TooLarge, code(t, err))

	for i := len(g.topics); i < protocol.MaxGroupTopicsInParts; i++ {
		grow(t, g, now, fmt.Sprint("t", i), 1)
	}
	_, err = g.Topic(now, "one-more", 1, nil)
	require.Equal(t, protocol.Quota, code(t, err))
	_, err = g.Topic(now, "a", 10_000, nil)
	require.Equal(t, protocol.Quota, code(t, err))
	require.Len(t, g.topic("a").partitions, 1, "what is refused is not taken")
}

func TestLongPushesAreCutAndLoseNothing(t *testing.T) {
	g := New("g", DefaultConfig())
	now := scriptStart
	var topics []string
	for i := range MaxMemberTopics {
		topics = append(topics, strings.Repeat("x", protocol.MaxName-2)+fmt.Sprintf("%02d", i))
		grow(t, g, now, topics[i], 100)
	}
	var held []Grant // that it lost, in an order that costs a name each
	for i := range uint32(MaxHeld) {
		held = append(held, Grant{Partition{topics[i%MaxMemberTopics], 500 + i}, 1})
	}
	events, err := g.Join(now, Join{Member: 1, Connection: 1, Topics: topics, Held: held})
	require.NoError(t, err)
	_, more := still(g, now)
	lost, assigned, sequence := make(map[Grant]bool), make(map[Grant]bool), uint64(0)
	for _, e := range append(events, more...) {
		if e.Kind != EventPush {
			continue
		}
		sequence++
		require.Equal(t, sequence, e.Push.Sequence)
		size := 0
		for _, list := range [][]Grant{e.Push.Lost, e.Push.Revoke, e.Push.Assign} {
			for i, item := range list {
				size += 16
				if i == 0 || list[i-1].Topic != item.Topic {
					size += 6 + len(item.Topic)
				}
			}
		}
		require.LessOrEqual(t, size, MaxPush)
		for _, l := range e.Push.Lost {
			require.Empty(t, assigned, "the lists are in order")
			require.False(t, lost[l])
			lost[l] = true
		}
		for _, a := range e.Push.Assign {
			require.False(t, assigned[a])
			assigned[a] = true
		}
	}
	require.Len(t, lost, MaxHeld)
	require.Len(t, assigned, 6400)
}

func TestGroupThatEveryoneLeftIsForgotten(t *testing.T) {
	g := New("g", DefaultConfig())
	now := scriptStart
	require.True(t, g.Idle())
	grow(t, g, now, "a", 3)
	join(t, g, now, 1, 2, "a")
	now, _ = still(g, now)
	require.False(t, g.Idle())
	for id := uint64(1); id <= 2; id++ {
		events, err := g.Leave(now, id, id)
		require.NoError(t, err)
		durable(g, now, events)
	}
	still(g, now)
	require.True(t, g.Idle())
	require.Equal(t, int64(math.MaxInt64), g.Next())
	require.False(t, g.Knows("a"))
}

func TestTopicThatNobodyGotAPartitionOfIsForgotten(t *testing.T) {
	g := New("g", DefaultConfig())
	grow(t, g, scriptStart, "a", 3)
	join(t, g, scriptStart, 1, 1, "a")
	_, err := g.Leave(scriptStart, 1, 1)
	require.NoError(t, err)
	_, events := still(g, scriptStart)
	require.Empty(t, events)
	require.False(t, g.Knows("a"))
}

func TestSubscribingToATopicThatIsDeletedAndMadeAgain(t *testing.T) {
	g := New("g", DefaultConfig())
	now := scriptStart
	grow(t, g, now, "a", 2)
	join(t, g, now, 1, 1, "a")
	now, _ = still(g, now)
	events, err := g.Topic(now, "a", 0, nil)
	require.NoError(t, err)
	require.Len(t, events[0].Push.Lost, 2)
	now, _ = still(g, now)
	grow(t, g, now, "a", 3)
	still(g, now)
	members, _ := g.View()
	require.Equal(t, 3, members[0].Owned)
}

func TestRecordOfAnotherCoordinatorIsOverruled(t *testing.T) {
	g := New("g", DefaultConfig())
	now := scriptStart
	grow(t, g, now, "a", 1)
	join(t, g, now, 1, 1, "a")
	now, _ = still(g, now)
	at := Partition{"a", 0}
	require.Empty(t, g.Newer(now, Grant{at, 1}), "that is the one it knows")
	events := durable(g, now, g.Newer(now, Grant{at, 7}))
	require.Equal(t, []Grant{{at, 1}}, events[1].Push.Lost)
	require.Equal(t, Event{Kind: EventWrite, Member: 1, Grant: Grant{at, 8}}, events[0])
	require.Equal(t, []Grant{{at, 8}}, events[2].Push.Assign)
}

func BenchmarkLargeGroupRebalances(b *testing.B) {
	g := New("g", DefaultConfig())
	now := scriptStart
	for i := range 100 {
		if _, err := g.Topic(now, fmt.Sprintf("t%02d", i), 100, nil); err != nil {
			b.Fatal(err)
		}
	}
	var topics []string
	for i := range MaxMemberTopics {
		topics = append(topics, fmt.Sprintf("t%02d", i))
	}
	id := uint64(0)
	for range MaxMembers - 1 {
		id++
		if _, err := g.Join(now, Join{Member: id, Connection: id, Topics: topics}); err != nil {
			b.Fatal(err)
		}
	}
	now, _ = still(g, now)
	b.ReportAllocs()
	for b.Loop() {
		now += 60 * ms
		for _, m := range g.members {
			m.deadline = now + 6000*ms
		}
		id++
		if _, err := g.Join(now, Join{Member: id, Connection: id, Topics: topics}); err != nil {
			b.Fatal(err)
		}
		if _, err := g.Leave(now, id, id); err != nil {
			b.Fatal(err)
		}
		now, _ = still(g, now)
	}
}

func BenchmarkHeartbeat(b *testing.B) {
	g := New("g", DefaultConfig())
	now := scriptStart
	if _, err := g.Topic(now, "a", 10_000, nil); err != nil {
		b.Fatal(err)
	}
	for id := uint64(1); id <= MaxMembers; id++ {
		if _, err := g.Join(now, Join{Member: id, Connection: id, Topics: []string{"a"}}); err != nil {
			b.Fatal(err)
		}
	}
	now, _ = still(g, now)
	b.ReportAllocs()
	for b.Loop() {
		now++
		if _, err := g.Heartbeat(now, Heartbeat{Member: 500, Connection: 500}); err != nil {
			b.Fatal(err)
		}
		g.Tick(now)
	}
}
