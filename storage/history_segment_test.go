package storage

import (
	"math"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// appendKinds appends one frame of each kind.
func appendKinds(t *testing.T, l *Log, kinds ...kind) {
	t.Helper()
	for _, k := range kinds {
		f := frameOf(t, k, 1)
		_, err := l.AppendMixed([]Entry{{Run: protocol.Run{Bytes: f, Records: uint64(f.Header().RecordCount())}}}, false)
		require.NoError(t, err)
	}
}

// markedHistory returns a log of four sealed segments, of which retention has archived two. Each has a message and then a
// control record.
func markedHistory(t *testing.T, disk vfs.FS) *Log {
	_, l, _ := testLog(t, disk, newClock(), LogOptions{Archive: true})
	for range 4 {
		appendKinds(t, l, plain, commit)
		require.NoError(t, l.Seal())
	}
	retainBefore(t, l, 5)
	require.Len(t, l.inArchive(), 2)
	return l
}

// retainBefore lets retention take the segments that end before an index.
func retainBefore(t *testing.T, l *Log, index uint64) {
	t.Helper()
	_, err := l.Retain(0, 1, index)
	require.NoError(t, err)
}

// historySegmentAt returns what Section.Archived does for a reader of the history at an offset.
func historySegmentAt(t *testing.T, l *Log, offset uint64) (HistorySegment, bool) {
	t.Helper()
	c, err := l.History().Seek(offset)
	require.NoError(t, err)
	section, err := l.Next(&c, protocol.NoStop, 1)
	require.NoError(t, err)
	defer section.Release()
	return section.Archived()
}

// replayedHistory returns the indexes that History.Replay visits, and a 0 for each gap.
func replayedHistory(t *testing.T, l *Log) (indexes []uint64) {
	t.Helper()
	require.NoError(t, l.History().Replay(false, collectIndexes(&indexes), func() { indexes = append(indexes, 0) }))
	return indexes
}

func collectIndexes(indexes *[]uint64) func(protocol.Frame) error {
	return func(f protocol.Frame) error {
		*indexes = append(*indexes, f.Index())
		return nil
	}
}

func TestSectionKnowsWhetherOnlyTheArchiveHasIt(t *testing.T) {
	l := markedHistory(t, vfs.NewMem())
	for offset, want := range []bool{true, true, false, false} {
		_, archived := historySegmentAt(t, l, uint64(offset))
		require.Equal(t, want, archived, "offset %d", offset)
	}
	_, archived := new(Section).Archived()
	require.False(t, archived)
}

func TestHistorySegmentsLeadToTheEndOfTheLog(t *testing.T) {
	l := markedHistory(t, vfs.NewMem())
	var indexes []uint64
	for s, _ := historySegmentAt(t, l, 0); s != (HistorySegment{}); {
		require.NoError(t, s.Replay(0, false, collectIndexes(&indexes)))
		var gap bool
		s, gap = s.Next()
		require.False(t, gap)
	}
	require.Equal(t, []uint64{2, 4, 6, 8}, indexes)
	require.Equal(t, []uint64{0, 2, 4, 6, 8}, replayedHistory(t, l))
}

func TestHistoryReportsSegmentsThatWereNotArchivedAsAGap(t *testing.T) {
	l := markedHistory(t, vfs.NewMem())
	second, _ := historySegmentAt(t, l, 1)
	third, _ := historySegmentAt(t, l, 2)
	fourth, _ := historySegmentAt(t, l, 3)
	l.SetOptions(LogOptions{})
	retainBefore(t, l, 7)

	next, gap := second.Next()
	require.True(t, gap)
	require.Equal(t, fourth, next)
	next, gap = third.Next()
	require.False(t, gap, "its reader has missed nothing")
	require.Equal(t, fourth, next)
	require.ErrorIs(t, third.Replay(0, false, nil), ErrNoFrame)
	require.Equal(t, []uint64{0, 2, 4, 0, 8}, replayedHistory(t, l))
}

func TestHistoryReportsDamagedAndMissingSegmentsAsAGap(t *testing.T) {
	disk := vfs.NewMem()
	l := markedHistory(t, disk)
	require.NoError(t, l.fs.Remove(l.inArchive()[0].walName()))
	damageSegment(t, l, l.segments()[0])
	require.Equal(t, []uint64{0, 0, 4, 0, 8}, replayedHistory(t, reopenedLog(t, disk, LogOptions{})))

	err := l.History().Replay(false, func(protocol.Frame) error { return syscall.EINVAL }, func() {})
	require.ErrorIs(t, err, syscall.EINVAL)
}

// reopenedLog opens the log on a copy of its disk, as after a kill.
func reopenedLog(t *testing.T, disk *vfs.Mem, o LogOptions) *Log {
	t.Helper()
	_, l, _ := testLog(t, disk.CrashClean(), newClock(), o)
	return l
}

func TestHistorySegmentReportsNewDamageOnceAndThenSkipsIt(t *testing.T) {
	_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{})
	appendKinds(t, l, plain, laned, plain, commit)
	require.NoError(t, l.Seal())
	s, _ := historySegmentAt(t, l, 0)
	flip(t, l.fs, s.seg.walName(), markBefore(t, l, 3).pos-1, 0)

	var indexes []uint64
	require.ErrorIs(t, s.Replay(0, false, func(protocol.Frame) error { return nil }), ErrNoFrame)
	require.NoError(t, s.Replay(0, false, collectIndexes(&indexes)))
	require.Equal(t, []uint64{4}, indexes)
	for offset, want := range [][2]uint64{{1, 2}, {1, 2}, {math.MaxUint64, math.MaxUint64}} {
		from, to := s.DamageAfter(uint64(offset))
		require.Equal(t, want, [2]uint64{from, to}, "offset %d", offset)
	}
}

func TestHistorySegmentIsReplayedFromTheBlockOfAnOffset(t *testing.T) {
	_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{})
	appendKinds(t, l, commit, opaqueKey, opaqueKey, plain, commit)
	s, _ := historySegmentAt(t, l, 0)
	var indexes []uint64
	require.NoError(t, s.Replay(2, false, collectIndexes(&indexes)))
	require.Equal(t, []uint64{5}, indexes)
}

func TestHistorySegmentTellsWhatCompactionDidToIt(t *testing.T) {
	_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{})
	putSegments(t, l, "a a", "b c", "d e")
	compact(t, l, CompactOptions{Pin: 6})
	for offset, want := range map[uint64]struct{ rewritten, cleaned bool }{1: {true, true}, 2: {false, true}, 4: {false, false}} {
		s, _ := historySegmentAt(t, l, offset)
		require.Equal(t, want.rewritten, s.Rewritten(), "offset %d", offset)
		require.Equal(t, want.rewritten, l.Rewritten(offset+1), "offset %d", offset)
		require.Equal(t, want.cleaned, s.Cleaned(), "offset %d", offset)
		require.False(t, s.Repaired(), "offset %d", offset)
	}
}

func TestHistorySegmentHasAGapAfterItOnceItIsMergedWithItsSuccessors(t *testing.T) {
	_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{})
	putSegments(t, l, "a", "b", "c")
	first, _ := historySegmentAt(t, l, 0)
	require.Equal(t, 2, compact(t, l, merging).Merged)
	_, gap := first.Next()
	require.True(t, gap)
}

func TestReplayContinuesAfterSegmentsThatRetentionTakes(t *testing.T) {
	l := markedHistory(t, vfs.NewMem())
	appendKinds(t, l, commit)
	var indexes []uint64
	require.NoError(t, l.Replay(0, func(f protocol.Frame) error {
		retainBefore(t, l, 9)
		return collectIndexes(&indexes)(f)
	}))
	require.Equal(t, []uint64{6, 9}, indexes)
}
