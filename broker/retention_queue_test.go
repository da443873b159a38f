package broker

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// Retention removes segments with records of subscriptions and commits in them. Whenever the broker is
// killed, also between a removal and the checkpoint behind it, and also when the newest checkpoint cannot be
// read then, what they said is known.
func TestRetentionTakesNoRecordThatTwoCheckpointsDoNotCover(t *testing.T) {
	ctx := context.Background()
	disk := vfs.NewMem()
	var c clock
	var images []*vfs.Mem
	b := open(t, at(vfs.Fault(disk, func(op vfs.Op) error {
		if op.Kind == vfs.OpCreate && strings.Contains(op.Name, ".state") {
			images = append(images, disk.CrashClean())
		}
		return nil
	}), &c))
	_, err := b.Create("t", protocol.TopicSettings{{ID: protocol.SettingRetention, Value: 60_000}})
	require.NoError(t, err)
	p := obtain(t, b, "t")
	publish(t, p, "a")
	w, _ := consume(t, p, group("g"), 1)
	settle(t, w, protocol.SettleAck, lease(t, w, 1)[0], 0)
	moved := 0
	for round := range 6 {
		require.NoError(t, p.Groups().Commit(ctx, "stream", uint64(round)))
		c.ns.Add(3600 * second)
		before := p.PartLog().Start()
		images = nil
		b.Tend(ctx)
		if p.PartLog().Start() > before {
			moved++
		}
		want := account(t, p, "g")
		for i, image := range append(images, disk.CrashClean()) {
			requireKept(t, image, &c, want, uint64(round), fmt.Sprintf("round %d, image %d", round, i))
			rotNewestCheckpoint(t, image, p.dir)
			requireKept(t, image, &c, want, uint64(round), fmt.Sprintf("round %d, image %d, rotten", round, i))
		}
		publish(t, p, "b", "c")
		settle(t, w, protocol.SettleAck, lease(t, w, 1)[0], 0)
	}
	require.Positive(t, moved, "retention does its work")
}

// requireKept opens a copy of an image and compares subscription g and what group stream committed.
func requireKept(t *testing.T, image *vfs.Mem, c *clock, want protocol.QueueCounts, committed uint64, what string) {
	t.Helper()
	b, err := Open(at(image.CrashClean(), c))
	require.NoError(t, err, what)
	p := obtain(t, b, "t")
	require.Equal(t, want, account(t, p, "g"), what)
	offset, ok := p.Groups().Committed("stream")
	require.True(t, ok, what)
	require.Equal(t, committed, offset, what)
	require.NoError(t, b.Close(), what)
}

// rotNewestCheckpoint damages the checkpoint with the highest index, when there are two.
func rotNewestCheckpoint(t *testing.T, disk vfs.FS, dir string) {
	t.Helper()
	var names []string
	eachCheckpoint(t, disk, dir, func(name string) error { names = append(names, name); return nil })
	if len(names) < 2 {
		return
	}
	newest := names[0]
	for _, n := range names {
		newest = max(newest, n)
	}
	f, err := disk.OpenWrite(newest)
	require.NoError(t, err)
	_, err = f.WriteAt([]byte("rot"), 40)
	require.NoError(t, err)
	require.NoError(t, f.Close())
}

// A log whose size stays the same grows all the same: its checkpoints move on, and retention behind them.
func TestALogThatRetentionKeepsAtOneSizeIsSaved(t *testing.T) {
	ctx := context.Background()
	disk := vfs.NewMem()
	var c clock
	b := open(t, at(disk, &c))
	_, err := b.Create("t", protocol.TopicSettings{{ID: protocol.SettingRetentionBytes, Value: 2 << 20}, {ID: protocol.SettingSegmentBytes, Value: 1 << 20}})
	require.NoError(t, err)
	p := obtain(t, b, "t")
	w, _ := consume(t, p, group("g"), 1)
	value := strings.Repeat("x", 100_000)
	var start uint64
	for range 4 {
		for i := range 24 {
			publish(t, p, value)
			for _, g := range lease(t, w, 10) {
				settle(t, w, protocol.SettleAck, g, 0)
			}
			if i%4 == 3 {
				b.Tend(ctx)
			}
		}
		now, _ := p.Log().Size()
		require.Less(t, now, int64(5<<20))
		require.Greater(t, p.PartLog().Start(), start)
		start = p.PartLog().Start()
		written := p.Log().Written().Index
		require.Less(t, written-p.internals().Checkpoint, uint64(60), "at most about a MiB is to be replayed")
	}
	_, err = b.CreateSubscription(ctx, "t", group("new"), 0)
	require.NoError(t, err)
	before := account(t, p, "g")
	b = open(t, at(disk.CrashClean(), &c))
	p = obtain(t, b, "t")
	require.Equal(t, before, account(t, p, "g"))
	require.NotZero(t, account(t, p, "new").Ready)
}
