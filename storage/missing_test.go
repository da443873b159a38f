package storage

import (
	"math"
	"path"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// withMissingSegments returns the disk of a log of the offsets 0 to 8, without the files of the offsets 2 to 5. Its last
// segment has a torn tail, and its checkpoint is damaged.
func withMissingSegments(t *testing.T) *vfs.Mem {
	disk := vfs.NewMem()
	_, l, _ := testLog(t, disk, newClock(), LogOptions{})
	putSegments(t, l, "a b", "c d", "e f", "g h")
	putKey(t, l, "i", []byte("value"))
	require.NoError(t, l.SaveCheckpoint(9, []byte("state")))
	putKey(t, l, "torn", []byte("value"))

	disk = disk.CrashClean()
	dir, end := vfs.Folder(disk, testDir), l.writtenMark()
	flip(t, dir, end.seg.walName(), end.pos-1, 0)
	flip(t, dir, checkpointfile.Name(9), 20, 0)
	for _, s := range l.segments()[1:3] {
		require.NoError(t, dir.Remove(s.walName()))
	}
	require.NoError(t, disk.SyncAll())
	return disk
}

func requireState(t *testing.T, l *Log, want protocol.PartitionState) {
	t.Helper()
	got, _ := l.State()
	require.Equal(t, want, got)
}

func TestLogStaysReadOnlyUntilATrimPassesAllMissingSegments(t *testing.T) {
	_, l, _ := testLog(t, withMissingSegments(t), newClock(), LogOptions{})
	_, err := l.Trim(5, math.MaxUint64, false)
	require.ErrorIs(t, err, ErrReadOnly)
	preview, err := l.Trim(6, math.MaxUint64, true)
	require.NoError(t, err)
	requireState(t, l, protocol.PartitionReadOnly)

	trimmed, err := l.Trim(6, math.MaxUint64, false)
	require.NoError(t, err)
	require.EqualValues(t, 6, preview.Start)
	require.EqualValues(t, 6, trimmed.Start)
	requireState(t, l, protocol.PartitionOK)
	require.Len(t, readAll(t, l, 6, 1<<20), 3)
}

func TestMissingSegmentsThatMustBeKeptBecomePlaceholders(t *testing.T) {
	disk := withMissingSegments(t)
	_, l, _ := testLog(t, disk, newClock(), LogOptions{})
	r := &testReplica{t: t, mem: disk}
	images := r.crashImages(func() {
		_, err := l.Trim(6, 1, false)
		require.NoError(t, err)
	})
	require.EqualValues(t, 6, l.Gaps())
	require.Zero(t, l.Damaged())
	require.True(t, HistorySegment{l.segments()[1]}.Repaired())
	require.Len(t, namesEnding(t, disk, path.Join(testDir, QuarantineDir), ""), 2, "the torn tail and the checkpoint")
	noOrphans(t, disk, l, "replaced")
	durably(t, l, 1)
	require.Len(t, readAll(t, l, 0, 1<<20), 6)
	recorded, err := recordedEnd(disk, testDir)
	require.NoError(t, err)
	require.Equal(t, l.Written(), recorded, "flushes are recorded again")

	for i, image := range images {
		_, again, report := testLog(t, image, newClock(), LogOptions{})
		require.False(t, report.ReadOnly && i == len(images)-1)
		_, err := again.Trim(6, 1, false)
		require.NoError(t, err, report.String())
		require.Len(t, readAll(t, again, 0, 1<<20), 5)
	}
}

func TestTrimPastMissingSegmentsCanBeRepeatedAfterAFailure(t *testing.T) {
	for _, failing := range []string{walSuffix, manifestName} {
		disk := newHookedDisk(withMissingSegments(t))
		_, l, _ := testLog(t, disk, newClock(), LogOptions{})
		disk.fail(vfs.OpCreate, failing)
		_, err := l.Trim(6, 1, false)
		require.Error(t, err)
		requireState(t, l, protocol.PartitionReadOnly)

		disk.heal()
		_, err = l.Trim(6, 1, false)
		require.NoError(t, err)
		require.Len(t, readAll(t, reopenedLog(t, disk.mem, LogOptions{}), 0, 1<<20), 5)
	}
}
