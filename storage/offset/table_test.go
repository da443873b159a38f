package offset

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

func TestTableKeysAreUnambiguous(t *testing.T) {
	table := NewTable()
	p, q := table.Partition(1, 2), table.Partition(1, 0x61<<24)
	for i, name := range []string{"g", "g\x00", "gg", strings.Repeat("g", 255), "a:1", "a", ":1"} {
		p.Obtain(name, 10).Commit(uint64(i), 0)
		q.Obtain(name, 10).Commit(uint64(100+i), 0)
	}
	for i, name := range []string{"g", "g\x00", "gg", strings.Repeat("g", 255), "a:1", "a", ":1"} {
		require.Equal(t, uint64(i), p.Get(name).Committed)
		require.Equal(t, uint64(100+i), q.Get(name).Committed)
		require.Equal(t, name, p.Find(name).Group())
	}
	require.Panics(t, func() { p.Get(strings.Repeat("g", 256)) })
}

func TestTableStoresNothingForAnUnknownGroup(t *testing.T) {
	table := NewTable()
	p, q := table.Partition(1, 0), table.Partition(1, 1)
	require.Equal(t, State{Committed: None}, p.Get("g"))
	require.Nil(t, p.Find("g"))
	require.Empty(t, table.Groups())
	p.Obtain("g", 2)
	q.Obtain("g", 2)
	q.Obtain("a", 2)
	require.Nil(t, q.Obtain("b", 2), "the limit holds")
	require.NotNil(t, q.Obtain("a", 2), "and not for what is there")
	require.Equal(t, []string{"a", "g"}, table.Groups())
	require.Equal(t, []string{"a"}, table.GroupsAfter("", 1))
	require.Equal(t, []string{"g"}, table.GroupsAfter("a", 2))
	other := table.Partition(0, 0)
	other.Obtain("g", 2)
	require.Equal(t, []uint64{0, 1}, table.TopicsOf("g"))
	other.Remove("g")
	q.Drop()
	require.Equal(t, []uint64{1}, table.TopicsOf("g"))
	require.Equal(t, []string{"g"}, table.Groups())
	require.True(t, table.Known("g"))
	require.Nil(t, q.Find("g"))
	require.NotNil(t, p.Find("g"))
	p.Drop()
	require.Empty(t, table.Groups())
	require.False(t, table.Known("g"))
	for i := range table.shards {
		require.Empty(t, table.shards[i].entries)
	}
}

func TestTableFreesRemovedGroups(t *testing.T) {
	table := NewTable()
	p, q := table.Partition(1, 0), table.Partition(1, 1)
	for _, name := range []string{"a", "b", "c"} {
		p.Obtain(name, 3).Commit(1, 0)
		q.Obtain(name, 3).Commit(2, 0)
	}
	require.Nil(t, p.Obtain("d", 3))
	p.Remove("b")
	p.Remove("b")
	p.Remove("nobody")
	require.Equal(t, 2, p.Len())
	require.Equal(t, State{Committed: None}, p.Get("b"))
	require.EqualValues(t, 2, q.Get("b").Committed)
	require.NotNil(t, p.Obtain("d", 3))
	names := map[string]bool{}
	for _, e := range p.Entries() {
		names[e.Group()] = true
	}
	require.Equal(t, map[string]bool{"a": true, "c": true, "d": true}, names)
	q.Remove("b")
	require.Equal(t, []string{"a", "c", "d"}, table.Groups())
	for _, name := range []string{"a", "c", "d"} { // the first, the last, one between
		p.Remove(name)
	}
	require.Zero(t, p.Len())
	require.Empty(t, p.Entries())
}

// TestTableAgreesWithAMap does at random what callers do, and keeps a map beside it.
func TestTableAgreesWithAMap(t *testing.T) {
	rng := rand.New(rand.NewPCG(3, 4))
	table := NewTable()
	parts := make([]*Partition, 5)
	want := make([]map[string]State, len(parts))
	for i := range parts {
		parts[i], want[i] = table.Partition(7, uint32(i)), map[string]State{}
	}
	for range 20_000 {
		i, name := rng.IntN(len(parts)), fmt.Sprint("g", rng.IntN(50))
		s, known := want[i][name]
		if !known {
			s.Committed = None
		}
		switch rng.IntN(100) {
		case 0:
			parts[i].Drop()
			want[i] = map[string]State{}
			continue
		case 1, 2, 3:
			s.Owner = Owner{rng.Uint64(), rng.Uint32(), "i"}
			parts[i].Obtain(name, 100).Own(s.Owner)
		default:
			s.Committed, s.Epoch = rng.Uint64(), rng.Uint32()
			parts[i].Obtain(name, 100).Commit(s.Committed, s.Epoch)
		}
		want[i][name] = s
		require.Equal(t, s, parts[i].Get(name))
	}
	for i, p := range parts {
		require.Equal(t, len(want[i]), p.Len())
		for _, e := range p.Entries() {
			require.Equal(t, want[i][e.Group()], e.State())
		}
	}
}

func TestTableIsSafeForConcurrentUse(t *testing.T) {
	table := NewTable()
	parts := []*Partition{table.Partition(1, 0), table.Partition(1, 1)}
	var joined sync.WaitGroup
	for w := range 4 {
		joined.Go(func() {
			for i := range 2000 {
				p := parts[i%2]
				p.Obtain(fmt.Sprint(i%37), 1000).Commit(uint64(w), 0)
				p.Get(fmt.Sprint(i % 41))
			}
		})
	}
	joined.Wait()
	require.Equal(t, 37, parts[0].Len())
	require.Len(t, table.Groups(), 37)
}

func TestTableCommitsAllocateNothing(t *testing.T) {
	p := NewTable().Partition(1, 0)
	p.Obtain("billing", 10)
	require.Zero(t, testing.AllocsPerRun(100, func() {
		p.Obtain("billing", 10).Commit(7, 1)
		p.Get("billing")
	}))
}

// fill makes groups × partitions entries.
func fill(groups, partitions int) []*Partition {
	table := NewTable()
	parts := make([]*Partition, partitions)
	for i := range parts {
		parts[i] = table.Partition(0x1122334455667788, uint32(i))
	}
	for g := range groups {
		name := fmt.Sprintf("group-%08d", g)
		for _, p := range parts {
			p.Obtain(name, groups).Commit(uint64(g), 1)
		}
	}
	return parts
}

func heap() uint64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapAlloc
}

func TestTableMemoryPerEntryIsBounded(t *testing.T) {
	system.Isolated(t, func(t *testing.T) {
		const groups, partitions = 1000, 100
		before := heap()
		parts := fill(groups, partitions)
		used := heap() - before
		t.Logf("%d bytes an entry", used/(groups*partitions))
		require.LessOrEqual(t, used/(groups*partitions), uint64(256<<20/1_000_000), "10,000 groups in 100 partitions take at most 256 MiB")
		runtime.KeepAlive(parts)
	})
}

func BenchmarkCommit(b *testing.B) {
	const groups = 1000
	parts := fill(groups, 10)
	names := make([]string, groups)
	for i := range names {
		names[i] = fmt.Sprintf("group-%08d", i)
	}
	b.ReportAllocs()
	b.ResetTimer()
	var seed atomic.Uint64
	b.RunParallel(func(pb *testing.PB) {
		i := seed.Add(7919)
		for pb.Next() {
			i = i*6364136223846793005 + 1442695040888963407
			parts[i>>32%10].Obtain(names[i>>40%groups], groups).Commit(i, 1)
		}
	})
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "commits/s")
}
