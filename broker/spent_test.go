package broker

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// controls counts the control records of a partition that are there, by kind.
func controls(t testing.TB, p *Partition) map[protocol.ControlOpcode]int {
	t.Helper()
	n := map[protocol.ControlOpcode]int{}
	require.NoError(t, p.Log().Replay(0, func(f protocol.Frame) error {
		n[f.Opcode()]++
		return nil
	}))
	return n
}

// busy is a compacted topic with a queue, a group and delayed messages, beside what they must be.
type busy struct {
	*table
	b     *Broker
	clock *clock
	x     *partition.Consumer
	to    *answers
	item  int

	at      uint64         // position of the group
	waits   map[uint64]int // tickets, and the number of their message
	called  map[int]bool   // numbers of messages that were called off
	started int
}

const hour = int64(time.Hour)

func newBusy(t testing.TB, disk *vfs.Mem, c *clock, seed uint64) *busy {
	b := open(t, at(disk, c))
	k := &busy{table: compacted(t, b, seed, protocol.Setting{ID: protocol.SettingDeleteRetention, Value: uint64(time.Hour / time.Millisecond)}), b: b, clock: c,
		to: newAnswers(), waits: map[uint64]int{}, called: map[int]bool{}}
	k.x, _ = consume(t, k.p, group("x"), 1)
	return k
}

// work does one thing of each sort.
func (k *busy) work(t testing.TB) {
	t.Helper()
	require.NoError(t, k.put(t))
	for _, g := range lease(t, k.x, 4+k.rng.IntN(8)) {
		verb := []protocol.SettleVerb{protocol.SettleAck, protocol.SettleAck, protocol.SettleAck, protocol.SettleRelease}[k.rng.IntN(4)]
		settle(t, k.x, verb, g, 0)
	}
	k.item++
	if k.rng.IntN(2) == 0 {
		k.at = k.p.PartLog().Visible().Offset
	}
	start(k.p, k.to, k.item, "g", 0, k.at)
	k.to.wait(t, 1)
	if k.rng.IntN(3) > 0 {
		return
	}
	k.started++
	due := k.clock.ns.Load() + []int64{hour / 20, 100 * hour}[k.rng.IntN(2)]
	ticket := scheduleOne(t, k.p, due, fmt.Sprint("later ", k.started))
	if k.rng.IntN(2) == 0 {
		ok, err := k.p.Delays().Cancel(context.Background(), ticket)
		require.NoError(t, err)
		require.True(t, ok)
		k.called[k.started] = true
	} else if due > k.clock.ns.Load()+hour {
		k.waits[ticket] = k.started
	}
}

// pass lets time go by and has what is due fired, and what may go compacted.
func (k *busy) pass(t testing.TB, by int64) {
	t.Helper()
	k.clock.ns.Add(by)
	until(t, "fired", func() bool { k.b.Tick(); return len(waiting2(t, k.p)) == len(k.waits) })
	require.NoError(t, k.p.Compaction().Soon())
	k.b.Compact(context.Background())
}

// same requires that a partition is as it was: the queue's account, the group's position, what waits, and that what was
// called off did not come.
func (k *busy) same(t testing.TB, p *Partition, counts *protocol.QueueCounts) {
	t.Helper()
	if counts != nil {
		require.Equal(t, *counts, account(t, p, "x"))
	}
	at, ok := p.Groups().Committed("g")
	require.True(t, ok)
	require.Equal(t, k.at, at)
	require.Equal(t, slices.Sorted(maps.Keys(k.waits)), waiting2(t, p))
	seen := map[string]bool{}
	for _, v := range contents(t, p) {
		var n int
		if _, err := fmt.Sscanf(v, "later %d", &n); err == nil {
			require.False(t, k.called[n], "%q was called off", v)
			require.False(t, seen[v], "%q is there twice", v)
			seen[v] = true
		}
	}
	shadow := &table{p: p, last: k.last, text: k.text}
	shadow.check(t)
}

// TestControlRecordsOfACompactedTopicGo when two checkpoints hold what they built and their grace is over; restarts,
// and the loss of one checkpoint, change nothing then.
func TestControlRecordsOfACompactedTopicGo(t *testing.T) {
	for seed := range uint64(3) {
		disk := vfs.NewMem()
		var c clock
		k := newBusy(t, disk, &c, 40+seed)
		for range 3 {
			for range 150 {
				k.work(t)
			}
			k.pass(t, hour/10)
		}
		before, many := k.p.Log().Size()
		was := controls(t, k.p)
		require.Greater(t, was[protocol.ControlSettle], 300, "their grace is not over")
		require.Greater(t, was[protocol.ControlOffset], 300)
		for _, g := range leaseAll(t, k.x) {
			settle(t, k.x, protocol.SettleAck, g, 0)
		}
		for range 3 {
			k.pass(t, 2*hour)
		}
		now := controls(t, k.p)
		after, _ := k.p.Log().Size()
		require.Less(t, now[protocol.ControlSettle], was[protocol.ControlSettle]/3, "%v of %v", now, was)
		require.Less(t, now[protocol.ControlLease], was[protocol.ControlLease]/3)
		require.Less(t, now[protocol.ControlOffset], was[protocol.ControlOffset]/3)
		require.GreaterOrEqual(t, now[protocol.ControlSchedule], len(k.waits), "what waits is there")
		require.Less(t, now[protocol.ControlCancel], len(k.called))
		require.Less(t, after, before/2, "%d segments", many)
		counts := account(t, k.p, "x")
		k.same(t, k.p, &counts)
		dir := k.p.dir
		require.NoError(t, k.b.Close())

		k.b = open(t, at(disk, &c))
		k.p = obtain(t, k.b, "t")
		k.same(t, k.p, &counts)
		require.NoError(t, k.b.Close())

		var names []string
		eachCheckpoint(t, disk, dir, func(name string) error { names = append(names, name); return nil })
		require.Len(t, names, 2)
		slices.Sort(names)
		require.NoError(t, disk.Remove(names[1]), "the newer one")
		k.b = open(t, at(disk, &c))
		k.p = obtain(t, k.b, "t")
		k.same(t, k.p, &counts)
		require.NoError(t, k.b.Close())

		dropCheckpoints(t, disk, dir)
		k.b = open(t, at(disk, &c))
		k.p = obtain(t, k.b, "t")
		k.same(t, k.p, nil) // what was settled comes back, and nothing else changes
		require.NotZero(t, account(t, k.p, "x").Accepted, "the subscription is known")
		k.x, _ = consume(t, k.p, group("x"), 2)
		drain(t, k.x)
		again := account(t, k.p, "x")
		require.Equal(t, again.Accepted, again.Acked+again.Expired)
		c.ns.Add(200 * hour)
		until(t, "all fired", func() bool { k.b.Tick(); return len(waiting2(t, k.p)) == 0 })
		require.NoError(t, k.p.Log().Sync(context.Background()))
		values := contents(t, k.p)
		for _, n := range k.waits {
			require.True(t, slices.Contains(values, fmt.Sprint("later ", n)), "%d", n)
		}
		require.NoError(t, k.b.Close())
	}
}

// TestPowerCutAmidTheRemovalOfControlRecordsLosesNothing cuts the power at each sync of compactions that take them out.
func TestPowerCutAmidTheRemovalOfControlRecordsLosesNothing(t *testing.T) {
	disk := vfs.NewMem()
	var c clock
	k := newBusy(t, disk, &c, 50)
	for range 200 {
		k.work(t)
	}
	for _, g := range leaseAll(t, k.x) {
		settle(t, k.x, protocol.SettleAck, g, 0)
	}
	require.NoError(t, k.p.Log().Sync(context.Background()))
	k.pass(t, hour)
	counts := account(t, k.p, "x")
	var images []*vfs.Mem
	syncs := 0
	disk.OnSync(func(string, string) {
		if syncs++; syncs%3 == 0 {
			images = append(images, disk.CrashClean(), disk.Crash(rand.New(rand.NewPCG(1, uint64(syncs)))))
		}
	})
	k.pass(t, 2*hour)
	disk.OnSync(nil)
	require.NotEmpty(t, images)
	for _, image := range images {
		b := open(t, at(image, &c))
		p := obtain(t, b, "t")
		k.same(t, p, &counts)
		require.NoError(t, b.Close())
	}
}

// TestWhatACheckpointDoesNotHoldYetStays, whatever happened since: a message that fired, or was carried on, behind the
// older checkpoint is made of its SCHEDULE record again when the power goes.
func TestWhatACheckpointDoesNotHoldYetStays(t *testing.T) {
	var c clock
	b := open(t, at(vfs.NewMem(), &c))
	k := compacted(t, b, 60)
	ticket := scheduleOne(t, k.p, c.ns.Load()+hour, "later")
	k.fill(t, 100)
	spent, err := k.p.Inspect().Spent()
	require.NoError(t, err)
	f, err := k.p.Log().ReadFrame(ticket, nil)
	require.NoError(t, err)
	require.False(t, spent.Record(f), "it waits")
	c.ns.Add(2 * hour)
	until(t, "fired", func() bool { b.Tick(); return len(waiting(t, k.p)) == 0 })
	require.False(t, spent.Record(f), "it waited then")
	later, err := k.p.Inspect().Spent()
	require.NoError(t, err)
	require.True(t, later.Record(f))
	later.Upto = ticket - 1
	require.False(t, later.Record(f), "behind what checkpoints hold")
}

// TestOfTheNewestPositionOneRecordStays, however often it was committed.
func TestOfTheNewestPositionOneRecordStays(t *testing.T) {
	b := open(t, options(vfs.NewMem()))
	k := compacted(t, b, 61)
	k.fill(t, 10)
	to := newAnswers()
	for i, at := range []uint64{5, 3, 5, 5, 4, 5} {
		start(k.p, to, i, "g", 0, at)
		to.wait(t, 1)
	}
	start(k.p, to, 6, "h", 0, 2)
	to.wait(t, 1)
	spent, err := k.p.Inspect().Spent()
	require.NoError(t, err)
	for range 2 { // asked again it says the same
		var stay []string
		require.NoError(t, k.p.Log().Replay(0, func(f protocol.Frame) error {
			if f.Opcode() != protocol.ControlOffset || spent.Record(f) {
				return nil
			}
			return protocol.DecodeGroupOffsets(f.Body(), func(g protocol.GroupOffset) { stay = append(stay, fmt.Sprint(g.Group, g.Offset)) })
		}))
		require.Equal(t, []string{"g5", "h2"}, stay)
	}
}

// TestATopicThatIsOnlyCommittedToDoesNotGrow: segments of control records alone are dirty, too, and what is left of them
// is a place. What compactions append themselves makes none.
func TestATopicThatIsOnlyCommittedToDoesNotGrow(t *testing.T) {
	var c clock
	b := open(t, at(vfs.NewMem(), &c))
	k := compacted(t, b, 62, protocol.Setting{ID: protocol.SettingDeleteRetention, Value: uint64(time.Hour / time.Millisecond)},
		protocol.Setting{ID: protocol.SettingMinDirty, Value: 0})
	k.fill(t, 10)
	to, item := newAnswers(), 0
	for range 4 {
		for range 1500 {
			item++
			start(k.p, to, item, "g", 0, uint64(item%10))
			to.wait(t, 1)
		}
		c.ns.Add(2 * hour)
		for range 2 {
			tend(b)
			b.Compact(context.Background())
		}
	}
	runs := uint32(0)
	for i := range 6 {
		if i == 3 {
			runs = k.p.Compaction().Cleanup().Runs
		} else if i < 3 {
			c.ns.Add(2 * hour)
		}
		require.NoError(t, k.p.Log().Seal())
		tend(b)
		b.Compact(context.Background())
	}
	require.Equal(t, runs, k.p.Compaction().Cleanup().Runs)
	for range 1500 {
		item++
		start(k.p, to, item, "g", 0, uint64(item%10))
		to.wait(t, 1)
	}
	for range 2 {
		tend(b)
		b.Compact(context.Background())
		c.ns.Add(2 * hour)
	}
	require.Greater(t, k.p.Compaction().Cleanup().Runs, runs)
	size, _ := k.p.Log().Size()
	require.Less(t, size, int64(150<<10), "of %d commits", item)
	require.Less(t, controls(t, k.p)[protocol.ControlOffset], 1500)
	committed, ok := k.p.Groups().Committed("g")
	require.True(t, ok)
	require.EqualValues(t, item%10, committed)
	k.check(t)
}
