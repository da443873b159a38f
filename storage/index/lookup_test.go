package index

import (
	"io/fs"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

var threeEntries = []Entry{
	{Offset: 100, Index: 10, Pos: 0, TS: 1000},
	{Offset: 110, Index: 12, Pos: BlockBytes, TS: 2000, Flags: Marked},
	{Offset: 120, Index: 14, Pos: 2 * BlockBytes, TS: 3000, Flags: Producer},
}

const threeBlocks = 3 * BlockBytes

// written returns the place of an index file with the entries.
func written(t *testing.T, entries []Entry) Place {
	p := Place{FS: vfs.NewMem(), Name: "x", ID: 7, Base: 100, First: 10}
	x, err := p.Create()
	require.NoError(t, err)
	for _, e := range entries {
		x.Add(e)
	}
	require.NoError(t, x.Close())
	return p
}

func opened(t *testing.T, p Place) *Index {
	x, err := p.Open(threeBlocks, true)
	require.NoError(t, err)
	return x
}

func TestLookupsFindTheirBlock(t *testing.T) {
	x := opened(t, written(t, threeEntries))
	for column, second := range map[Column]uint64{ByOffset: 110, ByIndex: 12, ByPos: BlockBytes, ByTime: 2000} {
		for value, want := range map[uint64]int{second - 1: 0, second: 1, math.MaxUint64: 2} {
			e, at, err := x.Floor(column, value)
			require.NoError(t, err)
			require.Equal(t, want, at)
			require.Equal(t, threeEntries[want], e)
		}
	}
	_, at, err := x.Floor(ByOffset, 99)
	require.NoError(t, err)
	require.Equal(t, -1, at)
	_, err = x.At(3)
	require.ErrorIs(t, err, ErrOdd)

	require.True(t, x.Has(Marked) && x.Has(Producer) && !x.Has(Hidden))
	for _, c := range []struct {
		flag          uint32
		from, to, end int64 // end 0 = no such block
	}{
		{Marked, 0, threeBlocks, 2 * BlockBytes},
		{Marked, BlockBytes + 1, threeBlocks, 2 * BlockBytes},
		{Marked, 0, BlockBytes, 0},
		{Marked, 2 * BlockBytes, threeBlocks, 0},
		{Producer, 0, threeBlocks, math.MaxInt64},
	} {
		_, end, ok, err := x.Flagged(c.flag, c.from, c.to)
		require.NoError(t, err)
		require.Equal(t, c.end, end)
		require.Equal(t, c.end > 0, ok)
	}
}

func TestOpenRefusesAnIndexThatIsOutOfOrderOrOfAnotherSegment(t *testing.T) {
	for name, change := range map[string]func(*Entry){
		"position": func(e *Entry) { e.Pos = BlockBytes },
		"offset":   func(e *Entry) { e.Offset = 109 },
		"time":     func(e *Entry) { e.TS = 1999 },
		"index":    func(e *Entry) { e.Index = 12 },
		"size":     func(e *Entry) { e.Pos = threeBlocks },
	} {
		last := threeEntries[2]
		change(&last)
		_, err := written(t, append(threeEntries[:2:2], last)).Open(threeBlocks, false)
		require.ErrorIs(t, err, ErrOdd, name)
	}
	for _, change := range []func(*Place){func(p *Place) { p.ID++ }, func(p *Place) { p.Base++ }, func(p *Place) { p.First++ }} {
		p := written(t, threeEntries)
		change(&p)
		_, err := p.Open(threeBlocks, false)
		require.ErrorIs(t, err, ErrOdd)
	}
}

func TestCutEntriesDoNotReturnFromTheFile(t *testing.T) {
	p := written(t, threeEntries)
	x := opened(t, p)
	require.NoError(t, x.Cut(1))
	require.NoError(t, x.Write())
	require.Equal(t, 1, opened(t, p).Len())
}

func TestFrozenIndexLeavesItsFileAlone(t *testing.T) {
	p := written(t, threeEntries)
	x := opened(t, p)
	require.NoError(t, x.Cut(1))
	x.Freeze()
	require.NoError(t, x.Close())
	require.Equal(t, 3, opened(t, p).Len())
}

func TestReplacedIndexHasTheNewEntriesAndDurablyLosesItsFile(t *testing.T) {
	p := written(t, threeEntries[:1])
	require.NoError(t, p.FS.SyncAll())
	x, b := opened(t, p), NewBuilder(p)
	for _, e := range threeEntries {
		require.NoError(t, b.Frame(e))
	}
	require.ErrorIs(t, x.Same(b.Built()), ErrOdd)
	x.Replace(b.Built())
	require.NoError(t, x.Reserve(1000))
	require.Equal(t, threeEntries, p.Decode(x.Bytes()))
	require.True(t, x.Has(Marked))
	require.NoError(t, x.Sync())
	for seed := range uint64(8) {
		_, err := p.FS.(*vfs.Mem).Crash(rand.New(rand.NewPCG(seed, 1))).Stat(p.Name)
		require.ErrorIs(t, err, fs.ErrNotExist)
	}
}

func TestBlockFlagsOfEachLayoutAndControlRecord(t *testing.T) {
	var message protocol.Header
	message.SetRecordCount(1)
	for layout, want := range map[protocol.Layout]uint32{protocol.LayoutLZ4: LZ4, protocol.LayoutLZ4Sparse: LZ4, protocol.LayoutKafka: Kafka} {
		require.Equal(t, want, Flags(&message, []byte{byte(layout), 0}))
	}
	for op, want := range map[protocol.ControlOpcode]uint32{
		protocol.ControlNoop:           Marked,
		protocol.ControlSchedule:       Marked | Hidden,
		protocol.ControlTxn:            Marked | Hidden,
		protocol.ControlOffsetMetadata: Marked | Hidden,
		protocol.ControlTxnBegin:       Marked | Hidden,
		protocol.ControlTxnPending:     Marked | Hidden,
	} {
		f := protocol.Frame(protocol.AppendControl(nil, op, nil, nil))
		require.Equal(t, want, Flags(f.Header(), PreludeOf(f)), "%v", op)
	}
}

func TestGuardPassesOnOtherPanics(t *testing.T) {
	require.PanicsWithValue(t, "bug", func() { _ = Guard(func() { panic("bug") }) })
}
