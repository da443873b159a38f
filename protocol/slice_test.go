package protocol_test

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// stored is a frame of n records as it lies in a log.
func stored(t testing.TB, n int, p protocol.Prelude) protocol.Frame {
	t.Helper()
	b := protocol.Batch{Prelude: p}
	for i := range n {
		headers, err := protocol.Headers(nil).Append("n", []byte(fmt.Sprint(i)))
		require.NoError(t, err)
		key, value := []byte(fmt.Sprintf("k%d", i)), []byte(fmt.Sprintf("value %d", i))
		if i%5 == 4 {
			key, value, headers = nil, nil, nil
		}
		require.NoError(t, b.Add(key, value, headers))
	}
	f := append(protocol.Frame(nil), b.Seal()...)
	stamp := protocol.Stamp{Timestamp: 77, Offset: 1000, Index: 42, Term: 3, Flags: protocol.StampSegmentStart, SettledLag: 5}
	stamp.Apply(f)
	return f
}

// listOf is the records of a frame as text.
func listOf(t testing.TB, f protocol.Frame) (list []string) {
	t.Helper()
	it := protocol.Records(f)
	for it.Next() {
		r := &it.Record
		list = append(list, fmt.Sprintf("%d %d %v %v %q %q %q", r.Offset, r.Timestamp, r.Key == nil, r.Value == nil, r.Key, r.Headers, r.Value))
	}
	require.NoError(t, it.Err())
	return list
}

func TestSlicesWithoutAProducerIDKeepTheirSequence(t *testing.T) {
	for _, sequence := range []uint32{0, 5} {
		prelude := protocol.Prelude{Flags: protocol.FlagProducer, FirstSequence: sequence}
		s, _ := protocol.NewSlicer(stored(t, 20, prelude))
		slice, err := s.AppendTo(nil, 3, 2)
		require.NoError(t, err)
		require.Equal(t, prelude, protocol.Frame(slice).Prelude())
	}
}

func TestSlicesHoldExactlyTheRecordsAskedForAsTheyLieInTheFrame(t *testing.T) {
	prelude := protocol.Prelude{Flags: protocol.FlagProducer | protocol.FlagExpireAt | protocol.FlagLane | protocol.FlagTicket,
		ProducerID: 9, ProducerEpoch: 8, FirstSequence: 70, ExpireAt: 99, Lane: protocol.LaneLow, Ticket: 31}
	f := stored(t, 20, prelude)
	all := listOf(t, f)
	for first := range 20 {
		for n := 1; first+n <= 20; n++ {
			s, ok := protocol.NewSlicer(f)
			require.True(t, ok)
			b, err := s.AppendTo([]byte("before"), uint32(first), uint32(n))
			require.NoError(t, err)
			require.Equal(t, "before", string(b[:6]))
			slice := protocol.Frame(b[6:])
			size, err := protocol.CheckStored(slice, protocol.MaxDataFrame)
			require.NoError(t, err)
			require.Len(t, slice, size)
			require.LessOrEqual(t, size, len(f))
			require.Equal(t, all[first:first+n], listOf(t, slice))
			want := prelude
			want.FirstSequence += uint32(first)
			require.Equal(t, want, slice.Prelude())
			require.Equal(t, []any{f.Index(), f.Term(), f.StampFlags(), f.SettledLag()},
				[]any{slice.Index(), slice.Term(), slice.StampFlags(), slice.SettledLag()})
		}
	}
}

func TestOneSlicerCutsManyStretchesInOrder(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	f := stored(t, 200, protocol.Prelude{})
	all := listOf(t, f)
	for range 100 {
		s, _ := protocol.NewSlicer(f)
		var out []byte
		var want, got []string
		for at := 0; at < 200; {
			first := at + rng.IntN(10)
			n := 1 + rng.IntN(10)
			if first+n > 200 {
				break
			}
			var err error
			out, err = s.AppendTo(out, uint32(first), uint32(n))
			require.NoError(t, err)
			want = append(want, all[first:first+n]...)
			at = first + n
		}
		for len(out) > 0 {
			n, err := protocol.CheckStored(out, protocol.MaxDataFrame)
			require.NoError(t, err)
			got = append(got, listOf(t, protocol.Frame(out[:n]))...)
			out = out[n:]
		}
		require.Equal(t, want, got)
	}
}

func TestWhatCannotBeSlicedIsToldSo(t *testing.T) {
	opaque, err := protocol.AppendOpaque(nil, []byte("k"), []byte("some records"), 3)
	require.NoError(t, err)
	for name, f := range map[string]protocol.Frame{
		"opaque":  opaque,
		"control": protocol.AppendControl(nil, protocol.ControlLease, nil, nil),
		"codec":   stored(t, 2, protocol.Prelude{Codec: 1}),
		"sparse":  stored(t, 2, protocol.Prelude{Layout: protocol.LayoutSparse}),
	} {
		_, ok := protocol.NewSlicer(f)
		require.False(t, ok, name)
	}
}

func TestSlicerRefusesRecordsThatDoNotFollowTheFormat(t *testing.T) {
	f := stored(t, 3, protocol.Prelude{})
	f[protocol.HeaderSize+protocol.PreludeSize] = 0x7F // the first key is longer than the frame
	f.Seal()
	for _, first := range []uint32{0, 1} {
		s, ok := protocol.NewSlicer(f)
		require.True(t, ok)
		b, err := s.AppendTo([]byte("x"), first, 1)
		require.ErrorIs(t, err, protocol.BadFrame)
		require.Equal(t, "x", string(b))
	}
	s, _ := protocol.NewSlicer(stored(t, 3, protocol.Prelude{}))
	require.Panics(t, func() { _, err := s.AppendTo(nil, 2, 2); require.NoError(t, err) })
}

func TestSlicingAllocatesNothing(t *testing.T) {
	f := stored(t, 100, protocol.Prelude{Flags: protocol.FlagLane, Lane: protocol.LaneHigh})
	dst := make([]byte, 0, 2*len(f))
	require.Zero(t, testing.AllocsPerRun(100, func() {
		s, _ := protocol.NewSlicer(f)
		b, err := s.AppendTo(dst, 10, 5)
		if err == nil {
			_, err = s.AppendTo(b, 30, 50)
		}
		if err != nil {
			t.Fatal(err)
		}
	}))
}
