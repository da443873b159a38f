package coordinator

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition/commits"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/offset"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// patient is how long a test waits for what must happen.
const patient = 2 * time.Minute

// clock is a time that the test sets.
type clock struct{ ns atomic.Int64 }

func (c *clock) now() int64 { return c.ns.Load() }

// world is a broker and the coordinators of its groups.
type world struct {
	*broker.Broker
	*Groups
}

// close ends both, coordinators first.
func (w *world) close() error {
	w.Groups.Close()
	return w.Broker.Close()
}

func publish(t testing.TB, p *broker.Partition, values ...string) {
	t.Helper()
	var batch protocol.Batch
	for _, v := range values {
		require.NoError(t, batch.Add(nil, []byte(v), nil))
	}
	run, err := protocol.CheckRun(append([]byte(nil), batch.Seal()...), protocol.DefaultMessageBytes)
	require.NoError(t, err)
	end, err := p.Append([]storage.Entry{{Run: run}}, true)
	require.NoError(t, err)
	require.Eventually(t, func() bool { return p.PartLog().Visible().Index >= end.Index }, patient, time.Millisecond)
}

// committing waits for one commit.
type committing chan error

func (c committing) Committed(_ int, err error) { c <- err }

func commit(p *broker.Partition, group string, epoch uint32, at uint64) error {
	c := make(committing, 1)
	p.Groups().StartCommit(protocol.GroupOffset{Group: group, Offset: at, Epoch: epoch}, commits.AnyOffset, c, 0)
	return <-c
}

// fakeMember is a member that follows what it is told.
type fakeMember struct {
	t       testing.TB
	b       *world
	id      uint64
	group   string
	options protocol.GroupJoin
	k       *Membership

	mu       sync.Mutex
	changed  chan struct{}
	joins    int // what is under way for an earlier one concerns nobody
	sequence uint64
	owns     map[string]protocol.GroupStart
	revoked  []protocol.GroupHeld
	stubborn bool
	ended    *protocol.Error
}

func member(t testing.TB, b *world, group string, id uint64, topics ...string) *fakeMember {
	t.Helper()
	m := &fakeMember{t: t, b: b, id: id, group: group, options: protocol.GroupJoin{Member: id, Client: "fake", Topics: topics},
		changed: make(chan struct{}, 1), owns: make(map[string]protocol.GroupStart)}
	m.join()
	return m
}

func (m *fakeMember) join() {
	m.t.Helper()
	m.mu.Lock()
	m.joins++
	join := m.joins
	m.sequence, m.ended = 0, nil
	if m.options.Held == nil {
		clear(m.owns)
	}
	m.mu.Unlock()
	k, reply, err := m.b.Join(m.group, &m.options, MemberOptions{
		Push: func(p *protocol.GroupPush) { m.push(join, p) }, End: func(e *protocol.Error) { m.end(join, e) }})
	require.NoError(m.t, err)
	require.Zero(m.t, reply.Sequence)
	m.k = k
}

func (m *fakeMember) wakeUp() {
	select {
	case m.changed <- struct{}{}:
	default:
	}
}

func (m *fakeMember) push(join int, p *protocol.GroupPush) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if join != m.joins {
		return
	}
	defer m.wakeUp()
	m.sequence++
	if p.Sequence != m.sequence {
		panic(fmt.Sprintf("push %d instead of %d", p.Sequence, m.sequence))
	}
	for _, l := range p.Lost {
		for _, it := range l.Items {
			if key := fmt.Sprintf("%s/%d", l.Topic, it.Partition); m.owns[key].Epoch == it.Epoch {
				delete(m.owns, key)
			}
		}
	}
	m.revoked = append(m.revoked, p.Revoke...)
	for _, a := range p.Assign {
		for _, it := range a.Items {
			m.owns[fmt.Sprintf("%s/%d", a.Topic, it.Partition)] = it
		}
	}
}

func (m *fakeMember) end(join int, e *protocol.Error) {
	m.mu.Lock()
	if join == m.joins {
		m.ended = e
	}
	m.mu.Unlock()
	m.wakeUp()
}

// work releases what it was told to.
func (m *fakeMember) work() {
	m.mu.Lock()
	list := m.revoked
	if m.stubborn || m.ended != nil {
		list = nil
	}
	if list != nil {
		m.revoked = nil
		for _, l := range list {
			for _, it := range l.Items {
				delete(m.owns, fmt.Sprintf("%s/%d", l.Topic, it.Partition))
			}
		}
	}
	m.mu.Unlock()
	if len(list) > 0 {
		if err := m.k.Released(&protocol.GroupReleased{Member: m.id, Items: list}); err != nil {
			require.ErrorIs(m.t, err, protocol.Fenced)
		}
	}
}

func (m *fakeMember) own() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Sorted(maps.Keys(m.owns))
}

func (m *fakeMember) over() *protocol.Error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.ended
}

// settleGroup lets time pass in small steps, with heartbeats of those who live, until it is so.
func settleGroup(t testing.TB, b *world, c *clock, alive []*fakeMember, so func() bool) {
	t.Helper()
	limit := time.Now().Add(patient)
	for !so() {
		require.True(t, time.Now().Before(limit), "it never is so")
		runtime.Gosched() // otherwise the clock advances by many minutes before the coordinator's goroutines run
		c.ns.Add(int64(20 * time.Millisecond))
		b.Groups.Tick()
		for _, m := range alive {
			m.work()
			if m.over() == nil {
				if err := m.k.Heartbeat(&protocol.GroupHeartbeat{Member: m.id}); err != nil {
					require.ErrorIs(t, err, protocol.Fenced)
				}
			}
		}
	}
}

func groupBroker(t testing.TB, disk *vfs.Mem, c *clock, parts uint64) *world {
	t.Helper()
	if c.ns.Load() == 0 {
		c.ns.Store(1_800_000_000 * int64(time.Second))
	}
	opened, err := broker.Open(broker.Options{FS: disk, Now: c.now, Upkeep: time.Hour})
	require.NoError(t, err)
	b := &world{opened, New(opened, nil)}
	t.Cleanup(func() {
		b.Groups.Close()
		if err := b.Broker.Close(); err != nil {
			t.Log(err)
		}
	})
	if _, err := b.Topic("t"); errors.Is(err, code.ErrUnknownTopic) {
		_, err := b.Create("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: parts}})
		require.NoError(t, err)
	}
	return b
}

// requireOneOwner checks that each partition of t has one owner among the members, under the newest
// epoch of its log.
func requireOneOwner(t testing.TB, b *world, group string, members ...*fakeMember) {
	t.Helper()
	topic, err := b.Topic("t")
	require.NoError(t, err)
	for _, p := range topic.Partitions() {
		owners := 0
		for _, m := range members {
			m.mu.Lock()
			s, ok := m.owns[fmt.Sprintf("t/%d", p.Number())]
			m.mu.Unlock()
			if ok {
				owners++
				o := p.Groups().State(group).Owner
				require.Equal(t, s.Epoch, o.Epoch)
				require.Equal(t, m.id, o.Member)
			}
		}
		require.Equal(t, 1, owners, "partition %d", p.Number())
	}
}

func TestASilentMemberIsReplacedAfterItsSession(t *testing.T) {
	var c clock
	b := groupBroker(t, vfs.NewMem(), &c, 4)
	one := member(t, b, "g", 1, "t")
	settleGroup(t, b, &c, []*fakeMember{one}, func() bool { return len(one.own()) == 4 })
	two := member(t, b, "g", 2, "t")
	both := []*fakeMember{one, two}
	settleGroup(t, b, &c, both, func() bool { return len(one.own()) == 2 && len(two.own()) == 2 })
	requireOneOwner(t, b, "g", both...)
	silent := c.now()
	settleGroup(t, b, &c, []*fakeMember{one}, func() bool { return len(one.own()) == 4 })
	require.GreaterOrEqual(t, c.now()-silent, int64(6*time.Second)-int64(20*time.Millisecond))
	require.Equal(t, protocol.Fenced, two.over().Code)
	requireOneOwner(t, b, "g", one)
	info, err := b.Describe("g", &protocol.GroupDescribe{}, nil)
	require.NoError(t, err)
	require.Equal(t, uint64(1), info.Expired)
	two.join()
	settleGroup(t, b, &c, both, func() bool { return len(two.own()) == 2 && len(one.own()) == 2 })
	requireOneOwner(t, b, "g", both...)
}

// TestAMemberThatAsksForASessionHasIt: it is replaced when that is over, whatever the others have, and so is an
// instance that is away.
func TestAMemberThatAsksForASessionHasIt(t *testing.T) {
	for name, m := range map[string]protocol.GroupJoin{"silent": {}, "instance that is away": {Instance: "i"}} {
		t.Run(name, func(t *testing.T) {
			var c clock
			b := groupBroker(t, vfs.NewMem(), &c, 2)
			one := member(t, b, "g", 1, "t")
			settleGroup(t, b, &c, []*fakeMember{one}, func() bool { return len(one.own()) == 2 })
			m.Member, m.Topics, m.SessionMillis = 2, []string{"t"}, 30_000
			two := &fakeMember{t: t, b: b, id: 2, group: "g", options: m, changed: make(chan struct{}, 1), owns: make(map[string]protocol.GroupStart)}
			two.join()
			require.Equal(t, []uint32{30_000, 2000}, []uint32{two.k.times.SessionMillis, two.k.times.HeartbeatMillis})
			settleGroup(t, b, &c, []*fakeMember{one, two}, func() bool { return len(one.own()) == 1 && len(two.own()) == 1 })
			if m.Instance != "" {
				two.k.Close()
			}
			silent := c.now()
			settleGroup(t, b, &c, []*fakeMember{one}, func() bool { return len(one.own()) == 2 })
			require.GreaterOrEqual(t, c.now()-silent, int64(30*time.Second)-int64(20*time.Millisecond))
		})
	}
	var c clock
	b := groupBroker(t, vfs.NewMem(), &c, 1)
	one := &fakeMember{t: t, b: b, id: 1, group: "g", options: protocol.GroupJoin{Member: 1, Topics: []string{"t"}, SessionMillis: protocol.MinSession},
		changed: make(chan struct{}, 1), owns: make(map[string]protocol.GroupStart)}
	one.join()
	require.Equal(t, uint32(333), one.k.times.HeartbeatMillis, "a third of a short one")
	for _, ms := range []uint32{1, protocol.MinSession - 1, protocol.MaxSession + 1, 1<<32 - 1} {
		_, _, err := b.Join("g", &protocol.GroupJoin{Member: 3, Topics: []string{"t"}, SessionMillis: ms}, MemberOptions{})
		require.ErrorIs(t, err, protocol.BadRequest)
		require.ErrorContains(t, err, "1000 to 1800000")
	}
}

// TestADeletedGroupBeginsAnewAndFencesItsPast: a group that was deleted is nowhere, also after a restart, and when it
// comes back nobody who was its member before can commit for it.
func TestADeletedGroupBeginsAnewAndFencesItsPast(t *testing.T) {
	var c clock
	disk := vfs.NewMem()
	b := groupBroker(t, disk, &c, 2)
	one := member(t, b, "g", 1, "t")
	settleGroup(t, b, &c, []*fakeMember{one}, func() bool { return len(one.own()) == 2 })
	topic, err := b.Topic("t")
	require.NoError(t, err)
	p := topic.Partitions()[0]
	require.NoError(t, commit(p, "g", 1, 0))
	require.NoError(t, commit(p, "other", 0, 0))
	_, err = b.Groups.Delete(t.Context(), "g")
	require.ErrorIs(t, err, protocol.Exists)
	require.ErrorContains(t, err, "has members")
	require.NoError(t, one.k.Leave())
	_, err = b.Groups.Delete(t.Context(), "g")
	require.ErrorIs(t, err, protocol.Exists, "its partitions are not given up yet")
	settleGroup(t, b, &c, nil, func() bool { return p.Groups().State("g").Owner.Member == 0 })
	n, err := b.Groups.Delete(t.Context(), "g") // before its coordinator knows that nobody owns them
	require.NoError(t, err)
	require.Equal(t, 2, n)
	settleGroup(t, b, &c, nil, func() bool { return b.find("g") == nil })
	n, err = b.Groups.Delete(t.Context(), "g")
	require.NoError(t, err)
	require.Zero(t, n)
	require.Equal(t, []string{"other"}, b.GroupNames())
	require.ErrorIs(t, commit(p, "g", 1, 0), protocol.Fenced)
	require.ErrorIs(t, commit(p, "g", 2, 0), protocol.Fenced)
	require.NoError(t, b.close())

	b = groupBroker(t, disk, &c, 2)
	require.Equal(t, []string{"other"}, b.GroupNames(), "and is so after a restart")
	two := member(t, b, "g", 2, "t")
	settleGroup(t, b, &c, []*fakeMember{two}, func() bool { return len(two.own()) == 2 })
	require.Equal(t, protocol.GroupStart{Epoch: 3, Committed: offset.None}, two.owns["t/0"], "behind all that it had")
	if topic, err = b.Topic("t"); err == nil {
		err = commit(topic.Partitions()[0], "g", 1, 0)
	}
	require.ErrorIs(t, err, protocol.Fenced)
	_, err = b.Groups.Delete(t.Context(), strings.Repeat("g", protocol.MaxGroup+1))
	require.ErrorIs(t, err, protocol.BadName)
}

func TestARefusedDeletionKeepsTheOffsetsOfEveryPartition(t *testing.T) {
	var c clock
	b := groupBroker(t, vfs.NewMem(), &c, 2)
	topic, err := b.Topic("t")
	require.NoError(t, err)
	released, owned := topic.Partitions()[0], topic.Partitions()[1]
	require.NoError(t, commit(released, "g", 0, 0))
	_, _, err = owned.Groups().Reposition(&protocol.OwnerRecord{Group: "g", Epoch: 1, Member: 7}, nil)
	require.NoError(t, err)

	_, err = b.Groups.Delete(t.Context(), "g")
	require.ErrorIs(t, err, protocol.Exists)
	_, err = b.Groups.DeleteOffsets(t.Context(), topic, "g", nil)
	require.ErrorIs(t, err, protocol.Exists)
	require.True(t, released.Groups().Knows("g"))

	deleted, err := b.Groups.DeleteOffsets(t.Context(), topic, "g", []uint32{0})
	require.NoError(t, err)
	require.Equal(t, 1, deleted)
}

func TestAStubbornMemberLosesWhatItDoesNotRelease(t *testing.T) {
	var c clock
	b := groupBroker(t, vfs.NewMem(), &c, 2)
	one := member(t, b, "g", 1, "t")
	settleGroup(t, b, &c, []*fakeMember{one}, func() bool { return len(one.own()) == 2 })
	one.stubborn = true
	two := member(t, b, "g", 2, "t")
	settleGroup(t, b, &c, []*fakeMember{one, two}, func() bool { return len(two.own()) == 1 })
	require.Len(t, one.own(), 1, "it is told what it lost")
	requireOneOwner(t, b, "g", one, two)
	info, err := b.Describe("g", &protocol.GroupDescribe{}, nil)
	require.NoError(t, err)
	require.Equal(t, uint64(1), info.Forced)
}

func TestAGroupThatEverybodyLeftIsForgotten(t *testing.T) {
	var c clock
	disk := vfs.NewMem()
	b := groupBroker(t, disk, &c, 3)
	one := member(t, b, "g", 1, "t")
	settleGroup(t, b, &c, []*fakeMember{one}, func() bool { return len(one.own()) == 3 })
	require.NoError(t, one.k.Leave())
	settleGroup(t, b, &c, nil, func() bool { return b.find("g") == nil })
	topic, err := b.Topic("t")
	require.NoError(t, err)
	for _, p := range topic.Partitions() {
		require.Equal(t, offset.Owner{Epoch: 2}, p.Groups().State("g").Owner, "nobody owns it, and the former epoch is fenced")
	}
	require.ErrorIs(t, one.k.Heartbeat(&protocol.GroupHeartbeat{Member: 1}), protocol.Fenced)
	one.k.Close()
	require.Empty(t, b.list())
	require.NoError(t, b.close())
	b = groupBroker(t, disk, &c, 3)
	require.Empty(t, b.list(), "and has no coordinator after a restart")
	two := member(t, b, "g", 2, "t")
	settleGroup(t, b, &c, []*fakeMember{two}, func() bool { return len(two.own()) == 3 })
	require.Equal(t, uint32(3), two.owns["t/0"].Epoch, "epochs go on")
}

func TestARestartedBrokerGivesMembersTheirSession(t *testing.T) {
	var c clock
	disk := vfs.NewMem()
	b := groupBroker(t, disk, &c, 4)
	one, two := member(t, b, "g", 1, "t"), member(t, b, "g", 2, "t")
	both := []*fakeMember{one, two}
	settleGroup(t, b, &c, both, func() bool { return len(one.own()) == 2 && len(two.own()) == 2 })
	topic, err := b.Topic("t")
	require.NoError(t, err)
	for _, p := range topic.Partitions() {
		require.NoError(t, commit(p, "g", p.Groups().State("g").Owner.Epoch, 0))
	}
	require.NoError(t, b.close())

	b = groupBroker(t, disk, &c, 4)
	one.b = b
	held := protocol.GroupHeld{Topic: "t"}
	for _, s := range one.owns {
		held.Items = append(held.Items, protocol.GroupPartition{Partition: s.Partition, Epoch: s.Epoch})
	}
	one.options.Held = []protocol.GroupHeld{held}
	before := maps.Clone(one.owns)
	one.join()
	one.mu.Lock()
	require.Equal(t, before, one.owns, "who comes back in time goes on")
	one.mu.Unlock()
	settleGroup(t, b, &c, []*fakeMember{one}, func() bool { return len(one.own()) == 4 })
	for key, s := range before {
		require.Equal(t, s.Epoch, one.owns[key].Epoch, "under the same epoch")
	}
	requireOneOwner(t, b, "g", one)
}

// TestASeekAndAChangeOfHandsAtOnce: whichever comes first, the position of the SEEK is where the
// next owner begins.
func TestASeekAndAChangeOfHandsAtOnce(t *testing.T) {
	var c clock
	b := groupBroker(t, vfs.NewMem(), &c, 4)
	topic, err := b.Topic("t")
	require.NoError(t, err)
	items := make([]protocol.OffsetsItem, 4)
	for i, p := range topic.Partitions() {
		publish(t, p, "a", "b", "c")
		items[i] = protocol.OffsetsItem{Partition: uint32(i), Position: protocol.At(2)}
	}
	one := member(t, b, "g", 1, "t")
	settleGroup(t, b, &c, []*fakeMember{one}, func() bool { return len(one.own()) == 4 })
	var others []*fakeMember
	for round := range uint64(8) {
		at := round % 4
		for i := range items {
			items[i].Position = protocol.At(at)
		}
		others = append(others, member(t, b, "g", round+2, "t"))
		var done sync.WaitGroup
		done.Go(func() {
			_, err := b.Seek(context.Background(), topic, "g", items, false)
			require.NoError(t, err)
		})
		all := append([]*fakeMember{one}, others...)
		settled := func() bool {
			n := 0
			for _, m := range all {
				n += len(m.own())
			}
			info, err := b.Describe("g", &protocol.GroupDescribe{}, nil)
			require.NoError(t, err)
			return n == 4 && info.Summary.Phase == protocol.GroupStable
		}
		settleGroup(t, b, &c, all, settled)
		done.Wait()
		settleGroup(t, b, &c, all, settled)
		requireOneOwner(t, b, "g", all...)
		for _, m := range all {
			m.mu.Lock()
			for key, s := range m.owns {
				require.Equal(t, at, s.Committed, key)
			}
			m.mu.Unlock()
		}
	}
}

// TestARecordThatCannotBeWrittenIsTriedAgain: a partition that is not served has no owner, and the
// others go on.
func TestARecordThatCannotBeWrittenIsTriedAgain(t *testing.T) {
	var c clock
	disk := vfs.NewMem()
	b := groupBroker(t, disk, &c, 2)
	require.NoError(t, b.close())
	dirs, err := disk.ReadDir("topics")
	require.NoError(t, err)
	require.NoError(t, disk.RemoveAll("topics/"+dirs[0].Name+"/1"))
	b = groupBroker(t, disk, &c, 2)
	one := member(t, b, "g", 1, "t")
	failed := func() uint64 {
		info, err := b.Describe("g", &protocol.GroupDescribe{}, nil)
		require.NoError(t, err)
		return info.Failed
	}
	settleGroup(t, b, &c, []*fakeMember{one}, func() bool { return failed() > 3 && len(one.own()) == 1 })
	require.Equal(t, []string{"t/0"}, one.own())
	require.Nil(t, one.over())
	require.NoError(t, one.k.Leave())
}
