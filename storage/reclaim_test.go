package storage

import (
	"io/fs"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestRetentionFreesSpaceInTheBackground(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBusyStore(t, 1, StoreOptions{})
		b.reclaim.isLastReference = func(vfs.File) bool { return true }
		l := b.logs[0]
		b.round(reclaimFrom/2, true)
		b.round(reclaimFrom/2, true)
		name := l.active.path()
		require.NoError(t, l.Seal())
		blocked := make(chan error)
		b.on(func(op vfs.Op) error {
			if op.Kind == vfs.OpTruncate && op.Name == name {
				return <-blocked
			}
			return nil
		})
		removed, err := l.Retain(0, 1, math.MaxUint64)
		require.NoError(t, err)
		require.Equal(t, 1, removed)
		_, err = b.disk.Stat(name)
		require.ErrorIs(t, err, fs.ErrNotExist)

		time.Sleep(time.Second)
		b.round(10, true)
		require.Equal(t, l.Written(), l.Durable())
		blocked <- nil
		time.Sleep(time.Second)
		b.requireAll(b.powerCut())
		require.Zero(t, b.reclaim.bytes.Load())
	})
}

func TestDeletedFilesShrinkOnlyWhileThatHarmsNobody(t *testing.T) {
	step := reclaimStep()
	nothing := func(*busyStore) {}
	fill := func(b *busyStore) {
		b.disk.SetSpace(100<<20, 1<<40)
		b.checkSpace()
	}
	share := func(b *busyStore) { b.reclaim.isLastReference = func(vfs.File) bool { return false } }
	stop := func(b *busyStore) {
		require.NoError(b.t, b.logs[0].Close())
		require.NoError(b.t, b.Close())
	}
	for name, c := range map[string]struct {
		before, after func(*busyStore) // the deletion
		deferred      bool
		sizes         []int64
	}{
		"in aligned steps":    {nothing, nothing, true, []int64{2 * step, step, 0}},
		"another reader":      {share, nothing, true, nil},
		"a full disk":         {fill, nothing, false, nil},
		"the disk fills":      {nothing, fill, true, nil},
		"a closed store":      {stop, nothing, false, nil},
		"the store is closed": {nothing, stop, true, nil},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newBusyStore(t, 1, StoreOptions{})
				b.reclaim.isLastReference = func(vfs.File) bool { return true }
				f, err := b.fs.Create("old")
				require.NoError(t, err)
				require.NoError(t, f.Close())
				var sizes []int64
				b.on(func(op vfs.Op) error {
					if op.Kind == vfs.OpTruncate && op.Name == "old" {
						sizes = append(sizes, op.Size)
					}
					return nil
				})
				c.before(b)
				require.NoError(t, b.reclaim.remove(b.fs, "old", 2*step+1))
				require.Equal(t, c.deferred, b.reclaim.bytes.Load() > 0)
				c.after(b)
				time.Sleep(time.Second)
				require.Zero(t, b.reclaim.bytes.Load())
				require.Equal(t, c.sizes, sizes)
			})
		})
	}
}

func TestDeletedFilesWaitOnlyWithinTheLimits(t *testing.T) {
	const gib = 1 << 30
	for name, c := range map[string]struct{ size, waiting int64 }{
		"small files":            {reclaimFrom - 1, 0},
		"descriptors":            {reclaimFrom, maxReclaims + 1}, // one has left the queue
		"half of the free space": {20 * gib, 2},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newBusyStore(t, 1, StoreOptions{})
				b.disk.SetSpace(100*gib, 200*gib)
				b.checkSpace()
				began := time.Now()
				for range 2 * maxReclaims {
					f, err := b.fs.Create("old")
					require.NoError(t, err)
					require.NoError(t, f.Close())
					require.NoError(t, b.reclaim.remove(b.fs, "old", c.size))
					synctest.Wait()
				}
				require.Equal(t, began, time.Now(), "a deletion waited for the queue")
				require.Equal(t, c.waiting*c.size, b.reclaim.bytes.Load())
			})
		})
	}
}
