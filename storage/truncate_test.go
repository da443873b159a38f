package storage

import (
	"math"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestTruncationRefusesRemovedAndArchivedFrames(t *testing.T) {
	_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{Archive: true})
	putSegments(t, l, "a", "b b", "c")
	retainBefore(t, l, 2)
	require.ErrorContains(t, l.TruncateFrom(1), "the log begins at 2")
	compact(t, l, CompactOptions{})
	require.ErrorContains(t, l.TruncateFrom(2), "archived up to 3")
	require.NoError(t, l.TruncateFrom(5), "the log ends before it")
	require.Equal(t, []uint64{3, 4}, indexesLeft(t, l))
	require.NoError(t, l.Close())
	require.ErrorIs(t, l.TruncateFrom(4), ErrClosed)
}

func TestTruncationAtTheStartOfACompactedSegmentRemovesItWhole(t *testing.T) {
	disk := vfs.NewMem()
	_, l, _ := testLog(t, disk, newClock(), LogOptions{})
	putSegments(t, l, "a b")
	newest := l.Newest()
	putSegments(t, l, "c c", "d")
	compact(t, l, CompactOptions{})
	r := &testReplica{t: t, mem: disk}
	images := r.crashImages(func() { require.NoError(t, l.TruncateFrom(3)) })

	end := End{Offset: 2, Index: 2}
	require.Equal(t, end, l.Written())
	require.Equal(t, end, l.Durable())
	require.Equal(t, newest, l.Newest())
	require.Equal(t, end.Offset, l.Compacted())
	noOrphans(t, disk, l, "truncated")
	durably(t, l, 1)
	require.Equal(t, []uint64{1, 2, 3}, indexesLeft(t, reopenedLog(t, disk, LogOptions{})))

	for i, image := range images {
		_, again, report := testLog(t, image, newClock(), LogOptions{})
		require.False(t, report.ReadOnly, report.String())
		left := indexesLeft(t, again)
		isOld := i < len(images)-1 && slices.Equal(left, []uint64{1, 2, 4, 5})
		require.True(t, isOld || slices.Equal(left, []uint64{1, 2}), "%v", left)
	}
}

func TestTombstonesOfAReopenedSegmentGetANewGracePeriod(t *testing.T) {
	l, now, passed := aged(t, vfs.NewMem(), LogOptions{})
	putSegments(t, l, "-a b c")
	compact(t, l, CompactOptions{})
	pass(now, passed, 48*time.Hour)
	require.NoError(t, l.TruncateFrom(3))
	putSegments(t, l, "-d e")
	require.False(t, l.Ripe(now.Load(), time.Hour, math.MaxUint64))
	for range 2 {
		require.Zero(t, compact(t, l, CompactOptions{}).Tombstones)
	}
}

func TestReopenedSegmentKeepsItsAge(t *testing.T) {
	disk := vfs.NewMem()
	l, _, _ := aged(t, disk, LogOptions{})
	putSegments(t, l, "a b")
	l, now, passed := aged(t, disk.CrashClean(), LogOptions{SegmentAge: time.Hour})
	pass(now, passed, 2*time.Hour)
	require.NoError(t, l.TruncateFrom(2))
	_, err := l.Retain(0, 0, 0)
	require.NoError(t, err)
	require.Equal(t, []uint64{1}, boundaries(l))
}

func TestReopenedSegmentOfAReplicaIsNotCold(t *testing.T) {
	r, _ := followedLeader(t, 0)
	r = r.afterPowerCut(1)
	require.True(t, r.Cold(6))
	require.NoError(t, r.log.TruncateFrom(8))
	require.False(t, r.Cold(6))
}

func TestTruncationAtASegmentsStartKeepsTheTimeOfTheFrameBefore(t *testing.T) {
	_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{})
	putSegments(t, l, "a")
	newest := l.Newest()
	putSegments(t, l, "b")
	require.NoError(t, l.TruncateFrom(2))
	require.Equal(t, newest, l.Newest())
}

func TestTruncationMakesTheRemainingFramesDurable(t *testing.T) {
	r := openTestReplica(t, vfs.NewMem(), 0)
	r.lead(2, 3)
	require.NoError(t, r.log.TruncateFrom(3))
	require.EqualValues(t, 2, r.log.Durable().Index)
	require.Equal(t, r.contents(), r.afterPowerCut(1).contents())
}

func TestTruncationOrSnapshotThatFailsHalfwayStopsTheLog(t *testing.T) {
	leader, follower := followedLeader(t, 0)
	leader.shrink()
	for _, failing := range []struct {
		kind vfs.OpKind
		name string
	}{{vfs.OpCreate, manifestName}, {vfs.OpTruncate, walSuffix}} {
		r, disk := follower.reopenHooked(LogOptions{})
		r.lead(2, 1)
		disk.fail(failing.kind, failing.name)
		require.ErrorIs(t, r.log.TruncateFrom(8), ErrFailed, failing.name)
	}

	r, disk := follower.reopenHooked(LogOptions{})
	_, err := r.Stage(leader.Serve)
	require.NoError(t, err)
	disk.fail(vfs.OpCreate, walSuffix)
	require.ErrorIs(t, r.Restore(), ErrFailed)
}

func TestJournalDoesNotBringBackFramesThatASnapshotReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, _ := followedLeader(t, 0)
		leader.trim(20)
		b := newBusyStore(t, 2, StoreOptions{})
		r := b.openReplica(LogOptions{})
		b.logs = append(b.logs, r.log)
		for range 12 { // beyond the snapshot's end
			b.round(10, true)
		}
		_, err := r.Stage(leader.Serve)
		require.NoError(t, err)
		require.NoError(t, r.Restore())
		require.Equal(t, End{Offset: 20, Index: 10}, r.afterPowerCut(1).log.Written())

		b.round(10, true)
		require.Equal(t, End{Offset: 21, Index: 11}, r.log.Durable())
		require.Equal(t, r.contents(), r.afterPowerCut(2).contents())
	})
}

func TestJournalDoesNotBringBackFramesAfterARemovedCompactedSegment(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBusyStore(t, 2, StoreOptions{})
		l := b.logs[0]
		require.NoError(t, l.Seal())
		compact(t, l, CompactOptions{})
		for range 3 {
			b.round(10, true)
		}
		require.NoError(t, l.TruncateFrom(1))
		b.round(20, true)
		require.Equal(t, rawFrames(t, l), rawFrames(t, reopenedLog(t, b.powerCut(), LogOptions{})))
	})
}
