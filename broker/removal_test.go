package broker

import (
	"context"
	"path"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// twoOf makes a topic t with two partitions, and three messages in each.
func twoOf(t testing.TB, b *Broker) []*Partition {
	t.Helper()
	tp, err := b.Create("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}})
	require.NoError(t, err)
	for _, p := range tp.Partitions() {
		publish(t, p, "a", "b", "c")
	}
	return tp.Partitions()
}

// readyOf lists the topic's subscriptions and how many messages are ready to each.
func readyOf(t testing.TB, b *Broker) map[string]uint64 {
	t.Helper()
	tp, err := b.Topic("t")
	require.NoError(t, err)
	list := map[string]uint64{}
	for _, s := range tp.Subscriptions(&protocol.SubscriptionList{}, nil).Items {
		list[s.Spec.Name] = s.Counts.Ready
	}
	return list
}

// One partition's log has lost what it said of a subscription; the other one has not.
func TestDamagedRecordInOnePartitionRemovesNoSubscription(t *testing.T) {
	ctx := context.Background()
	disk := vfs.NewMem()
	b := open(t, options(disk))
	p := twoOf(t, b)[1]
	size, _ := p.Log().Size()
	for _, name := range []string{"g", "later"} {
		_, err := b.CreateSubscription(ctx, "t", group(name), 0)
		require.NoError(t, err)
	}
	image := disk.CrashClean()
	list, err := image.ReadDir(p.dir)
	require.NoError(t, err)
	hit := 0
	for _, e := range list {
		if strings.HasSuffix(e.Name, ".wal") {
			f, err := image.OpenWrite(path.Join(p.dir, e.Name))
			require.NoError(t, err)
			_, err = f.WriteAt([]byte("X"), size+60)
			require.NoError(t, err)
			require.NoError(t, f.Close())
			hit++
		}
	}
	require.Equal(t, 1, hit)
	b = open(t, options(image))
	require.Equal(t, map[string]uint64{"g": 6, "later": 6}, readyOf(t, b))
	require.NoError(t, b.DeleteSubscription(ctx, "t", "g"))
	require.NoError(t, b.Close())
	b = open(t, options(image))
	require.Equal(t, map[string]uint64{"later": 6}, readyOf(t, b), "and what is removed stays removed")
}

// atSecondWrite takes an image of the disk before the second write of what f does.
func atSecondWrite(t testing.TB, f func(b *Broker), do func(b *Broker)) (image *vfs.Mem) {
	t.Helper()
	disk := vfs.NewMem()
	var writes atomic.Int64
	writes.Store(-1_000_000)
	b := open(t, options(vfs.Fault(disk, func(op vfs.Op) error {
		if op.Kind == vfs.OpWritev && writes.Add(1) == 2 {
			image = disk.CrashClean()
		}
		return nil
	})))
	f(b)
	writes.Store(0)
	do(b)
	require.NoError(t, b.Close())
	require.NotNil(t, image)
	return image
}

func TestInterruptedCreationBeginsWhereItWasToldToEverywhere(t *testing.T) {
	for name, from := range map[string]protocol.Position{"start": protocol.Start, "end": protocol.End, "offset": protocol.At(1),
		"last": {Kind: protocol.PositionLast, Value: 2}} {
		t.Run(name, func(t *testing.T) {
			image := atSecondWrite(t, func(b *Broker) { twoOf(t, b) }, func(b *Broker) {
				spec := group("g")
				spec.From = from
				_, err := b.CreateSubscription(context.Background(), "t", spec, 0)
				require.NoError(t, err)
			})
			want := map[string]uint64{"start": 6, "end": 0, "offset": 4, "last": 4}[name]
			require.Equal(t, map[string]uint64{"g": want}, readyOf(t, open(t, options(image))))
		})
	}
}

func TestInterruptedRemovalIsFinishedAtTheStart(t *testing.T) {
	image := atSecondWrite(t, func(b *Broker) {
		twoOf(t, b)
		for _, name := range []string{"g", "stays"} {
			_, err := b.CreateSubscription(context.Background(), "t", group(name), 0)
			require.NoError(t, err)
		}
	}, func(b *Broker) { require.NoError(t, b.DeleteSubscription(context.Background(), "t", "g")) })
	for range 2 {
		b := open(t, options(image))
		require.Equal(t, map[string]uint64{"stays": 6}, readyOf(t, b))
		for _, p := range b.Topics()[0].Partitions() {
			live, _, _ := p.Subscriptions()
			require.Len(t, live, 1)
			require.NoError(t, p.Checkpoints().Save(true))
		}
		require.NoError(t, b.Close())
	}
}

func TestRemovalWhoseWaitWasCutShortLeavesTheNameFree(t *testing.T) {
	b := open(t, options(vfs.NewMem()))
	p := twoOf(t, b)[0]
	consume(t, p, group("g"), 1)
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	if err := b.DeleteSubscription(ctx, "t", "g"); err != nil {
		require.ErrorIs(t, err, protocol.UnknownOutcome)
	}
	require.Empty(t, readyOf(t, b))
	consume(t, p, group("g"), 2)
	require.Equal(t, map[string]uint64{"g": 6}, readyOf(t, b))
}

// While a topic gets more partitions, between their records and the TOPIC file that has them,
// a client creates a subscription.
func TestSubscriptionThatIsMadeDuringARaiseIsInEveryPartition(t *testing.T) {
	disk := vfs.NewMem()
	var armed atomic.Bool
	var create func()
	b := open(t, options(vfs.Fault(disk, func(op vfs.Op) error {
		if strings.HasSuffix(path.Base(op.Name), catalog.File) && armed.CompareAndSwap(true, false) {
			create()
		}
		return nil
	})))
	p := obtain(t, b, "t")
	publish(t, p, "a", "b", "c")
	made := make(chan error, 1)
	create = func() {
		now := func() {
			_, _, err := p.topic.subscribe(context.Background(), group("g"), true)
			made <- err
		}
		if p.topic.subs.mu.TryLock() { // nothing keeps it out
			p.topic.subs.mu.Unlock()
			now()
			return
		}
		go now()
	}
	armed.Store(true)
	tp, err := b.Alter("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}})
	require.NoError(t, err)
	require.NoError(t, <-made)
	require.False(t, armed.Load())
	publish(t, tp.Partitions()[1], "d")
	require.Equal(t, map[string]uint64{"g": 4}, readyOf(t, b))
	_, err = b.CreateSubscription(context.Background(), "t", group("later"), 0)
	require.NoError(t, err)
	require.NoError(t, b.Close())
	require.Equal(t, map[string]uint64{"g": 4, "later": 4}, readyOf(t, open(t, options(disk))))
}

func TestPartitionThatWasDownGetsTheSubscriptionFromItsStart(t *testing.T) {
	disk := vfs.NewMem()
	var c clock
	b := open(t, at(disk, &c))
	dir := twoOf(t, b)[1].dir
	require.NoError(t, b.Close())
	c.ns.Add(second)
	b = open(t, at(vfs.Fault(disk, func(op vfs.Op) error {
		if strings.HasPrefix(op.Name, dir) && op.Kind != vfs.OpReadDir {
			return syscall.EIO
		}
		return nil
	}), &c))
	_, err := b.Topics()[0].Partition(1)
	require.ErrorIs(t, err, code.ErrUnavailable)
	_, err = b.CreateSubscription(context.Background(), "t", group("g"), 0)
	require.NoError(t, err)
	require.Equal(t, map[string]uint64{"g": 3}, readyOf(t, b))
	require.NoError(t, b.Close())
	c.ns.Add(second)
	require.Equal(t, map[string]uint64{"g": 6}, readyOf(t, open(t, at(disk, &c))))
}

// The partition that knows of the removal has it in its checkpoint alone.
func TestPartitionThatWasDownLosesWhatWasRemovedMeanwhile(t *testing.T) {
	disk := vfs.NewMem()
	b := open(t, options(disk))
	dir := twoOf(t, b)[1].dir
	for _, name := range []string{"g", "stays"} {
		_, err := b.CreateSubscription(context.Background(), "t", group(name), 0)
		require.NoError(t, err)
	}
	require.NoError(t, b.Close())
	b = open(t, options(vfs.Fault(disk, func(op vfs.Op) error {
		if strings.HasPrefix(op.Name, dir) && op.Kind != vfs.OpReadDir {
			return syscall.EIO
		}
		return nil
	})))
	require.NoError(t, b.DeleteSubscription(context.Background(), "t", "g"))
	p := obtain(t, b, "t")
	require.NoError(t, p.Checkpoints().Save(true))
	require.NoError(t, b.Close())
	require.Equal(t, map[string]uint64{"stays": 6}, readyOf(t, open(t, options(disk))))
}

// Guarantee: a change of the clock loses nothing.
func TestClockThatJumpsAheadRemovesNoSubscription(t *testing.T) {
	var c, passed clock
	o := at(vfs.NewMem(), &c)
	o.Elapsed = passed.now
	b := open(t, o)
	p := obtain(t, b, "t")
	publish(t, p, "a", "b", "c")
	w, _ := consume(t, p, group("g", uint64(protocol.SettingDisconnectTimeout), 3600_000), 1)
	w.Close()
	c.ns.Add(24 * 3600 * second)
	b.Tend(context.Background())
	require.Equal(t, map[string]uint64{"g": 3}, readyOf(t, b), "nobody was away for a day")
	passed.ns.Add(24 * 3600 * second)
	b.Tend(context.Background())
	require.Empty(t, readyOf(t, b))
}
