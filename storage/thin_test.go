package storage

import (
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// needing returns the options of a thinning that keeps the messages at these offsets, and only OFFSET control records.
func needing(offsets ...uint64) CompactOptions {
	return CompactOptions{
		Spent: func(f protocol.Frame) bool { return f.Opcode() != protocol.ControlOffset },
		Needed: func(base, end uint64) bool {
			return slices.ContainsFunc(offsets, func(offset uint64) bool { return base <= offset && offset < end })
		},
	}
}

func indexesLeft(t *testing.T, l *Log) (indexes []uint64) {
	for _, f := range rawFrames(t, l) {
		indexes = append(indexes, f.Index())
	}
	return indexes
}

func TestThinningKeepsWhatIsNeededAndTheEndOfEachSegment(t *testing.T) {
	_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{})
	appendRun(t, l, runOf(t, 3, 3, 100, 1)) // the offsets 0 to 8
	appendKinds(t, l, bigControl, commit, bigControl)
	require.NoError(t, l.Seal())
	appendRun(t, l, runOf(t, 1, 3, 100, 2))
	require.NoError(t, l.Seal())
	before, _ := l.Size()

	options := needing(4, 6, 7, 8)
	report := compact(t, l, options)
	after, _ := l.Size()
	report.Read = 0
	require.Equal(t, CompactReport{Rounds: 1, Rewritten: 2, Before: before, After: after, Records: 8, Frames: 1, Controls: 2}, report)
	require.Equal(t, []uint64{2, 3, 5, 6, 7}, indexesLeft(t, l))
	frames := rawFrames(t, l)
	require.Equal(t, protocol.ControlNoop, frames[3].Opcode())
	require.Equal(t, []uint64{4, 6, 7, 8}, slices.Sorted(maps.Keys(recordsOf(t, frames))))
	require.EqualValues(t, 5+3, l.segments()[0].removals, "messages and frames")
	require.Zero(t, compact(t, l, options).Rewritten)

	compact(t, l, needing(4, 6, 7))
	require.EqualValues(t, 5+3+1, l.segments()[0].removals)
}

func TestAThinningRecordsHowFarItHasLeftGaps(t *testing.T) {
	_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{})
	for range 2 {
		appendRun(t, l, runOf(t, 3, 3, 100, 1))
		require.NoError(t, l.Seal())
	}
	options := needing(4)
	options.Pin = 4
	compact(t, l, options)
	require.Zero(t, l.Thinned(), "release 0.10.0 leaves a log like this")
	before := l.segments()[0].removals

	options.Expires = true
	require.Equal(t, 1, compact(t, l, options).Rewritten)
	require.EqualValues(t, 9, l.Thinned())
	require.Greater(t, l.segments()[0].removals, before, "or followers would not copy it")
	require.Zero(t, compact(t, l, options).Rewritten)

	options.Pin, options.Merge = 0, true
	require.NotZero(t, compact(t, l, options).Merged)
	require.EqualValues(t, 18, l.Thinned())
}

func TestThinningCannotSplitABatchWithAnApplicationsCodec(t *testing.T) {
	_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{})
	for range 3 {
		b := protocol.Batch{Prelude: protocol.Prelude{Codec: 1}}
		require.NoError(t, b.Add(nil, []byte("first"), nil))
		require.NoError(t, b.Add(nil, []byte("second"), nil))
		appendRun(t, l, protocol.Run{Bytes: b.Seal(), Records: 2})
	}
	require.NoError(t, l.Seal())
	frames := rawFrames(t, l)
	compact(t, l, needing(3))
	require.Equal(t, frames[1:], rawFrames(t, l))
}

func TestThinningLeavesTheSegmentOfThePinAlone(t *testing.T) {
	_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{})
	putSegments(t, l, "a b", "c d")
	options := needing()
	options.Pin = 4
	compact(t, l, options)
	require.Equal(t, []uint64{2, 3, 4}, indexesLeft(t, l))
}

func TestThinningStopsAtDamage(t *testing.T) {
	_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{})
	putSegments(t, l, "a b", "c d", "e f")
	damageSegment(t, l, l.segments()[1])
	report := compact(t, l, needing())
	require.Equal(t, 1, report.Damaged)
	require.Equal(t, 1, report.Rewritten)
	require.Len(t, readAll(t, l, 4, 1<<20), 2)
}
