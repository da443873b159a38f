package storage

import (
	"math"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// damageSegment flips a bit in the last frame of a sealed segment, and lets a reader find it.
func damageSegment(t *testing.T, l *Log, s *segment) {
	t.Helper()
	end := s.sealed.Load()
	flip(t, l.fs, s.walName(), end.size-1, 0)
	_, err := l.ReadFrame(end.Index, nil)
	require.ErrorAs(t, err, new(*CorruptError))
	require.NotEmpty(t, s.damaged())
}

// rangeSize returns the last index and the size of a Range.
func (r *testReplica) rangeSize(from, to uint64, limit int64) (last uint64, size int64) {
	r.t.Helper()
	section, last, err := r.Range(from, to, limit)
	require.NoError(r.t, err)
	defer section.Release()
	return last, section.Size
}

func TestRangeStaysInOneSegmentAndNearItsLimit(t *testing.T) {
	r := openTestReplica(t, vfs.NewMem(), 0)
	appendRun(t, r.log, runOf(t, 6, 1, 20<<10, 1)) // each frame has an index entry
	require.NoError(t, r.log.Seal())
	r.lead(1, 1)
	_, frame := r.rangeSize(1, 1, math.MaxInt32)
	for limit, want := range map[int64]uint64{1: 2, frame: 2, 3*frame - 1: 3, 3 * frame: 4, 99 * frame: 6} {
		last, size := r.rangeSize(2, 7, limit)
		require.Equal(t, want, last, "limit %d", limit)
		require.Equal(t, int64(want-1)*frame, size, "limit %d", limit)
	}
}

func TestRangeRefusesFramesThatTheLogDoesNotHaveInFull(t *testing.T) {
	r, _ := followedLeader(t, 0)
	r.shrink()
	for name, indexes := range map[string][2]uint64{"removed": {5, 12}, "compacted": {10, 12}, "reversed": {13, 12}, "not written": {12, 16}} {
		_, _, err := r.Range(indexes[0], indexes[1], 1<<20)
		require.ErrorIs(t, err, ErrNoFrame, name)
	}
}

func TestRangeSendsNoDamage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, _ := followedLeader(t, 0)
		damageSegment(t, r.log, r.log.segments()[0])
		_, _, err := r.Range(1, 5, 1<<20)
		require.ErrorAs(t, err, new(*CorruptError))
		last, _ := r.rangeSize(1, 4, 1<<20)
		require.EqualValues(t, 4, last)

		r.trim(10)
		synctest.Wait() // background work may hold a removed segment
		require.Len(t, namesEnding(t, r.log.fs, ".", walSuffix), 2, "the failed call holds no file")
	})
}

func TestRangeSendsNoDamageBetweenEndsThatItKnows(t *testing.T) {
	r := openTestReplica(t, vfs.NewMem(), 0)
	r.lead(2, 3) // not committed, so the ends of these appends need no read
	require.NoError(t, r.log.Seal())
	damageSegment(t, r.log, r.log.segments()[0])
	r.lead(2, 1)
	_, _, err := r.Range(1, 3, 1<<20)
	require.ErrorAs(t, err, new(*CorruptError))
}

func TestEstimateGoesByTheAverageFrameOfOneSegment(t *testing.T) {
	r, _ := followedLeader(t, 0)
	_, frame := r.rangeSize(1, 1, 1)
	for name, c := range map[string]struct {
		from, last    uint64
		limit, frames int64
	}{
		"the limit":          {2, 4, 3 * frame, 3},
		"at least one frame": {2, 2, 1, 1},
		"the segment's end":  {4, 5, 1 << 20, 2},
		"the active segment": {12, 15, 1 << 20, 4},
		"after the end":      {16, 16, 1 << 20, 0},
	} {
		last, size := r.Estimate(c.from, c.limit)
		require.Equal(t, c.last, last, name)
		require.Equal(t, c.frames*frame, size, name)
	}

	empty := openTestReplica(t, vfs.NewMem(), 0)
	last, size := empty.Estimate(1, 1<<20)
	require.EqualValues(t, 1, last)
	require.Zero(t, size)
	require.EqualValues(t, 1, empty.Start())
}

// walked returns the indexes that Walk visits if it is stopped at one, and the last that it covers.
func (r *testReplica) walked(from, to, stopAt uint64) (visited []uint64, last uint64) {
	r.t.Helper()
	last, _, err := r.Walk(from, to, func(f protocol.Frame) bool {
		visited = append(visited, f.Index())
		return f.Index() != stopAt
	})
	require.NoError(r.t, err)
	return visited, last
}

func TestWalkVisitsTheFramesOfItsRangeInOneSegment(t *testing.T) {
	r := openTestReplica(t, vfs.NewMem(), 0)
	for _, keys := range [][]string{{"a", "b", "a", "c", "b", "d"}, {"e", "f", "g"}} {
		for _, key := range keys {
			putKey(t, r.log, key, []byte("value"))
		}
		require.NoError(t, r.log.Seal())
	}
	r.SetCommitted(9)
	require.Equal(t, 1, compact(t, r.log, CompactOptions{}).Rewritten) // removes the indexes 1 and 2
	for name, c := range map[string]struct {
		from, to, stopAt, last uint64
		visited                []uint64
	}{
		"compacted, to its end":    {1, 9, 0, 6, []uint64{3, 4, 5, 6}},
		"compacted, in its middle": {4, 5, 0, 5, []uint64{4, 5}},
		"compacted, only a gap":    {1, 2, 0, 2, nil},
		"compacted, stopped":       {1, 9, 4, 4, []uint64{3, 4}},
		"whole":                    {7, 8, 0, 8, []uint64{7, 8}},
		"whole, stopped":           {7, 9, 7, 7, []uint64{7}},
	} {
		visited, last := r.walked(c.from, c.to, c.stopAt)
		require.Equal(t, c.visited, visited, name)
		require.Equal(t, c.last, last, name)
	}
}

func TestWalkReportsRemovedAndDamagedFrames(t *testing.T) {
	r, _ := followedLeader(t, 0)
	r.shrink()
	visit := func(protocol.Frame) bool { return true }
	for _, from := range []uint64{5, 16} {
		_, _, err := r.Walk(from, 16, visit)
		require.ErrorIs(t, err, ErrNoFrame)
	}
	compacted := r.log.segments()[0]
	_, size, err := r.Walk(6, 15, visit)
	require.NoError(t, err)
	require.Equal(t, compacted.sealed.Load().size, size)

	flip(t, r.log.fs, compacted.walName(), size-1, 0)
	_, _, err = r.Walk(6, 15, visit)
	require.ErrorAs(t, err, new(*CorruptError))
}
