package latest

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestAbortedFramesSupersedeNothingAndAreRemoved(t *testing.T) {
	none := protocol.Prelude{}
	frames := []protocol.Frame{
		frameOf(t, 0, 1, none, "a=1", "b=1"),
		frameOf(t, 2, 2, none, "a=2", "b"),
		frameOf(t, 4, 3, none, "a=3", "=x"),
	}
	for name, c := range map[string]struct {
		end, last uint64
		want      []string
		tally     Tally
	}{
		"in the middle":     {9, 9, []string{"#1 0:a=1 1:b=1"}, Tally{Records: 4, Frames: 2}},
		"end of a segment":  {9, 3, []string{"#1 0:a=1 1:b=1", "#3"}, Tally{Records: 4, Frames: 1}},
		"end of the window": {6, 9, []string{"#1 0:a=1 1:b=1", "#3"}, Tally{Records: 4, Frames: 1}},
	} {
		j, err := NewJudge(nil)
		require.NoError(t, err)
		j.Aborted = func(offset uint64) bool { return offset >= 2 }
		j.Begin(Range{End: c.end, Index: 9}, 1<<20)
		for _, f := range frames {
			require.True(t, j.Learn(f))
		}
		j.Segment(c.last, false)
		require.Equal(t, c.want, left(t, j, frames), name)
		require.Equal(t, c.tally, j.Tally, name)
	}
}

func TestPlaceholderOfAnAbortedFrameKeepsItsPlaceAndStays(t *testing.T) {
	for _, codec := range []protocol.Prelude{{}, {Codec: 1}} {
		j, err := NewJudge(nil)
		require.NoError(t, err)
		j.Aborted = func(uint64) bool { return true }
		j.Begin(Range{End: 6, Index: 3}, 1<<20)
		j.Segment(3, false)
		f := frameOf(t, 4, 3, codec, "a=1", "b=1")
		require.Equal(t, Thin, j.Look(f))
		out, err := j.AppendThin(nil, f, Tally{})
		require.NoError(t, err)

		place := protocol.Frame(out)
		_, end := place.Span()
		require.EqualValues(t, 6, end)
		require.EqualValues(t, 3, place.Index())
		require.Zero(t, place.Live())
		require.Equal(t, Whole, j.Look(place))
	}
}

func TestPlaceholderTakesTheLastOffsetOfItsRangeIfThereIsOne(t *testing.T) {
	end := protocol.Stamp{Timestamp: 5, Offset: 10, Index: 7, Term: 2}
	for from, want := range map[uint64]struct {
		base   uint64
		opcode protocol.ControlOpcode
	}{3: {9, protocol.ControlNone}, 10: {10, protocol.ControlNoop}} {
		f, err := Placeholder(from, end)
		require.NoError(t, err)
		size, err := protocol.CheckStored(f, protocol.MaxDataFrame)
		require.NoError(t, err)
		require.Len(t, f, size)
		base, after := f.Span()
		require.Equal(t, want.base, base)
		require.Equal(t, want.opcode, f.Opcode())
		require.Equal(t, end, protocol.Stamp{Timestamp: f.Header().Timestamp(), Offset: after, Index: f.Index(), Term: f.Term()})
		require.Zero(t, f.Live())
	}
}

func TestWindowMayEndInsideALargeBatch(t *testing.T) {
	var records []string
	for i := range 300 {
		records = append(records, fmt.Sprint("key", i, "=value"))
	}
	j, err := NewJudge(nil)
	require.NoError(t, err)
	j.Begin(Range{End: 300, Index: 1}, 1)
	require.False(t, j.Learn(frameOf(t, 0, 1, protocol.Prelude{}, records...)))
	require.EqualValues(t, j.Keys(), j.To())
	require.Less(t, j.Keys(), 300)
}
