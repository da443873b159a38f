package scan

import (
	"bytes"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// frames returns the frames with these indexes. Each has two records, and says that the index before it was durable.
func frames(t *testing.T, indexes ...uint64) (all []byte) {
	for _, index := range indexes {
		var b protocol.Batch
		require.NoError(t, b.Add(nil, []byte("first"), nil))
		require.NoError(t, b.Add(nil, []byte("second"), nil))
		f := b.Seal()
		stamp := protocol.Stamp{Timestamp: 100 + index, Offset: 2 * (index - 1), Index: index, Term: 1, SettledLag: 1}
		stamp.Apply(f)
		all = append(all, f...)
	}
	return all
}

// garbage is as long as a frame.
func garbage(t *testing.T) []byte { return bytes.Repeat([]byte{0xFF}, len(frames(t, 1))) }

func scanOf(t *testing.T, parts ...[]byte) *Scan {
	f, err := vfs.NewMem().Create("segment")
	require.NoError(t, err)
	size, err := f.WriteAt(slices.Concat(parts...), 0)
	require.NoError(t, err)
	return New(f, int64(size), 0, 1)
}

func TestScanEndsAtPreallocatedZeros(t *testing.T) {
	data := frames(t, 1, 2, 3)
	s := scanOf(t, data, make([]byte, 1000))
	require.NoError(t, s.Run())
	require.Empty(t, s.Holes)
	require.Equal(t, Mark{Offset: 6, Index: 3, Pos: int64(len(data)), TS: 103}, s.Last)
	require.Equal(t, []int64{int64(len(data)), 3, 6}, []int64{s.Pos, s.Frames, s.Records})
	require.Equal(t, []uint64{101, 2}, []uint64{s.First, s.Committed})
}

func TestScanFindsWhereTheLogContinuesAfterEachHole(t *testing.T) {
	damagedBody := frames(t, 2)
	damagedBody[len(damagedBody)/2]++
	size := int64(len(damagedBody))
	type hole struct {
		pos, end int64 // in frames
		next     uint64
		tail     bool
	}
	for name, c := range map[string]struct {
		parts  [][]byte
		holes  []hole
		frames int64
		claims uint64
	}{
		"damaged body":     {parts: [][]byte{frames(t, 1), damagedBody, frames(t, 3), garbage(t)}, holes: []hole{{1, 2, 4, false}, {3, 4, 0, true}}, frames: 2},
		"damaged headers":  {parts: [][]byte{frames(t, 1), garbage(t), frames(t, 3), garbage(t), frames(t, 5, 6)}, holes: []hole{{1, 2, 4, false}, {3, 4, 8, false}}, frames: 4},
		"torn tail":        {parts: [][]byte{frames(t, 1), garbage(t), make([]byte, 100)}, holes: []hole{{1, 2, 0, true}}, frames: 1},
		"stale frame":      {parts: [][]byte{frames(t, 1, 2, 1)}, holes: []hole{{2, 3, 0, true}}, frames: 2},
		"frame in a body":  {parts: [][]byte{frames(t, 1), garbage(t), frames(t, 9), garbage(t), frames(t, 3, 4)}, holes: []hole{{1, 4, 4, false}}, frames: 3},
		"uncertain frames": {parts: [][]byte{frames(t, 1), garbage(t), frames(t, 3, 4), garbage(t)}, holes: []hole{{1, 5, 0, true}}, frames: 1, claims: 3},
	} {
		t.Run(name, func(t *testing.T) {
			s := scanOf(t, c.parts...)
			require.NoError(t, s.Run())
			var got []hole
			for _, h := range s.Holes {
				require.Error(t, h.Why)
				require.Equal(t, h.Pos, h.Before.Pos)
				got = append(got, hole{h.Pos / size, h.End / size, h.Next, h.Tail})
			}
			require.Equal(t, c.holes, got)
			require.Equal(t, c.frames, s.Frames)
			require.Equal(t, c.claims, s.Claims)
			require.False(t, s.GaveUp)
		})
	}
}

func TestScanGivesUpWhenItsBudgetEnds(t *testing.T) {
	s := scanOf(t, frames(t, 1), garbage(t), frames(t, 3, 4, 5, 6))
	s.Budget = int64(len(frames(t, 1, 2)))
	require.NoError(t, s.Run())
	require.True(t, s.GaveUp)
	require.Negative(t, s.Budget)
	require.EqualValues(t, 1, s.Last.Index)
}

func TestScanAcceptsGapsOnlyInACompactedSegment(t *testing.T) {
	data := frames(t, 2, 5, 9)
	s := scanOf(t, data)
	require.NoError(t, s.Run())
	require.NotEmpty(t, s.Holes)

	s = scanOf(t, data)
	s.AllowGaps(18, 9)
	require.NoError(t, s.Run())
	require.Empty(t, s.Holes)
	require.EqualValues(t, 6, s.Records)

	s = scanOf(t, data)
	s.AllowGaps(10, 5)
	require.NoError(t, s.Run())
	require.EqualValues(t, 5, s.Last.Index, "no frame lies beyond the segment's end")
}
