package storage

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/nodefile"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// requireNodeFormat checks NODE and its previous copy, on which an older release would fall back.
func requireNodeFormat(t *testing.T, disk vfs.FS, want int) {
	t.Helper()
	for _, name := range []string{nodeName, nodeName + ".prev"} {
		_, version, err := sealed.Read(disk, name, nodefile.Kind, nodefile.Version)
		require.NoError(t, err)
		require.Equal(t, want, version, name)
	}
}

func TestLevelOfADirectoryNeverFalls(t *testing.T) {
	disk := vfs.NewMem()
	require.NoError(t, openStore(t, disk, newClock()).Close())
	for _, c := range []struct {
		level  uint32
		format int
	}{{0, 9}, {9, 9}, {10, 10}, {9, 10}} {
		s, err := tryStore(t, disk, StoreOptions{Now: newClock().now, Level: c.level})
		require.NoError(t, err)
		requireNodeFormat(t, disk, c.format)
		require.NoError(t, s.Close())
	}
}

func TestStoreKeepsItsIdentityAndKnowsHowItStopped(t *testing.T) {
	disk := vfs.NewMem()
	first := openStore(t, disk, newClock())
	require.True(t, first.WasClean())
	require.NotEqual(t, first.NodeID(), openStore(t, vfs.NewMem(), newClock()).NodeID())
	require.False(t, openStore(t, disk.CrashClean(), newClock()).WasClean())
	require.NoError(t, first.Close())
	require.ErrorIs(t, first.Close(), ErrClosed)

	second, _, _ := testLog(t, disk, newClock(), LogOptions{})
	require.True(t, second.WasClean())
	require.Equal(t, first.NodeID(), second.NodeID())
	require.ErrorContains(t, second.Close(), "1 log still open")
	_, _, err := second.OpenLog("late", LogOptions{})
	require.ErrorIs(t, err, ErrClosed)
	require.False(t, openStore(t, disk, newClock()).WasClean())
}

func TestStoreThatCannotOpenReleasesItsLock(t *testing.T) {
	disk := vfs.NewMem()
	require.NoError(t, sealed.Write(disk, nodeName, nodefile.Kind, 1, []byte("{")))
	_, err := tryStore(t, disk, StoreOptions{Now: newClock().now})
	var damaged *sealed.Error
	require.ErrorAs(t, err, &damaged)
	require.NoError(t, disk.Remove(nodeName))
	openStore(t, disk, newClock())
}

func TestClosedStoreLeavesNoFileOpen(t *testing.T) {
	inBusyStore(t, 2, func(t *testing.T, b *busyStore) {
		for _, l := range b.logs {
			require.NoError(t, l.Seal())
			readAll(t, l, 0, 1<<20)
			require.NoError(t, l.Close())
		}
		require.Zero(t, b.Stats().OpenSegments)
		require.Empty(t, b.awakeLogs())
		require.NoError(t, b.Close())
		named, deleted := b.disk.OpenFiles()
		require.Empty(t, named)
		require.Empty(t, deleted)
		requireNodeFormat(t, b.disk, 9)
	})
}

func TestStatsCountAppendsFlushesAndRolls(t *testing.T) {
	disk := vfs.NewMem()
	disk.SetSpace(1<<30, 1<<31)
	l, _ := quietLog(t, disk, LogOptions{})
	run := runOf(t, 2, 1, 50, 0)
	size := int64(len(run.Bytes))
	appendRun(t, l, run)
	require.Equal(t, StoreStats{Unsynced: size, Appends: 1, AppendedBytes: uint64(size), FreeBytes: 1 << 30, DiskBytes: 1 << 31, OpenSegments: 1}, l.store.Stats())

	require.NoError(t, l.Seal())
	_, err := l.Seek(1)
	require.NoError(t, err)
	got := l.store.Stats()
	require.Positive(t, got.SyncNanos)
	require.Equal(t, StoreStats{Syncs: 1, SyncNanos: got.SyncNanos, SegmentsRolled: 1, IndexHits: 1, Appends: 1,
		AppendedBytes: uint64(size), FreeBytes: 1 << 30, DiskBytes: 1 << 31, OpenSegments: 2}, got)
}

func TestClockAheadFollowsTheElapsedTime(t *testing.T) {
	now, elapsed := newClock(), newClock()
	elapsed.ns.Store(0)
	s, err := tryStore(t, vfs.NewMem(), StoreOptions{Now: now.now, Elapsed: elapsed.now, WriteBehindInterval: time.Hour})
	require.NoError(t, err)
	l, _, err := s.OpenLog(testDir, LogOptions{})
	require.NoError(t, err)
	require.False(t, l.ClockAhead())
	now.ns.Add(int64(2 * maxClockJump))
	require.True(t, l.ClockAhead())
	elapsed.ns.Add(int64(2 * maxClockJump))
	require.False(t, l.ClockAhead())
}
