package storage

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestGapErrorGivesTheNextOffset(t *testing.T) {
	m := vfs.NewMem()
	c := newClock()
	s, l, _ := testLog(t, m, c, LogOptions{SegmentBytes: 64 << 10})
	k := newKeyedLog(1, 20)
	k.fill(t, l, 800)
	require.Zero(t, l.Gaps())
	compact(t, l, CompactOptions{})
	gaps, gapsEnd := 0, l.Gaps()
	require.Positive(t, gapsEnd)
	r := l.FrameReader()
	for at := l.Start(); at < l.Written().Offset; {
		f, err := r.Offset(at)
		if err == nil {
			_, at = f.Span()
			continue
		}
		var gap *GapError
		require.ErrorAs(t, err, &gap)
		require.ErrorIs(t, err, ErrNoFrame)
		require.Equal(t, at, gap.Offset)
		require.Greater(t, gap.Next, at)
		f, err = r.Read(gap.Index)
		require.NoError(t, err)
		require.Equal(t, gap.Next, f.Header().Offset())
		require.LessOrEqual(t, gap.Next, gapsEnd)
		at = gap.Next
		gaps++
	}
	r.Close()
	require.Positive(t, gaps)
	require.NoError(t, l.Close())
	require.NoError(t, s.Close())
	_, l, _ = testLog(t, m, c, LogOptions{SegmentBytes: 64 << 10})
	require.Equal(t, gapsEnd, l.Gaps())
}

func TestCompactionDirtyBytesExcludePinnedSegments(t *testing.T) {
	_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{SegmentBytes: 64 << 10})
	k := newKeyedLog(1, 20)
	k.fill(t, l, 800)
	list := l.segments()
	dirty, sealed := l.Dirty(list[1].firstIndex)
	require.Equal(t, list[0].sealed.Load().size, dirty)
	require.Equal(t, dirty, sealed)
	dirty, _ = l.Dirty(list[1].firstIndex - 1)
	require.Zero(t, dirty)
}

func TestTombstonesAreRipeWhenTheirGraceIsOver(t *testing.T) {
	l, now, passed := aged(t, vfs.NewMem(), LogOptions{SegmentBytes: 20 << 10})
	for n := range 100 {
		var b protocol.Batch
		require.NoError(t, b.Add([]byte{byte(n)}, nil, nil))
		require.NoError(t, b.Add([]byte("filler"), make([]byte, 500), nil))
		appendRun(t, l, protocol.Run{Bytes: b.Seal(), Records: 2})
	}
	require.False(t, l.Ripe(now.Load(), time.Hour, ^uint64(0)), "nothing is clean yet")
	compact(t, l, CompactOptions{})
	require.False(t, l.Ripe(now.Load(), time.Hour, ^uint64(0)))
	pass(now, passed, 2*time.Hour)
	require.True(t, l.Ripe(now.Load(), time.Hour, ^uint64(0)))
	require.False(t, l.Ripe(now.Load(), time.Hour, 3), "they are pinned")
	compact(t, l, CompactOptions{DeleteRetention: time.Hour})
	require.False(t, l.Ripe(now.Load(), time.Hour, ^uint64(0)), "they are gone")
}

// TestGapIsReportedByTheNextSection has compaction take every message of a segment that ends in
// a hidden record: nobody is handed anything of it, and what follows, in a segment without gaps of
// its own, has some in front.
func TestGapIsReportedByTheNextSection(t *testing.T) {
	_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{SegmentBytes: 64 << 10})
	add := func(key string) {
		var b protocol.Batch
		require.NoError(t, b.Add([]byte(key), make([]byte, 900), nil))
		appendRun(t, l, protocol.Run{Bytes: b.Seal(), Records: 1})
	}
	for range 3 { // segments that end so
		for range 10 {
			add("same")
		}
		hidden := protocol.AppendControl(nil, protocol.ControlLease, nil, make([]byte, 54<<10))
		_, err := l.AppendMixed([]Entry{{Run: protocol.Run{Bytes: hidden}}}, false)
		require.NoError(t, err)
	}
	for n := range 200 {
		add(fmt.Sprint(n))
	}
	add("same")
	for range 70 {
		add("last")
	}
	compact(t, l, CompactOptions{})
	seen := 0
	for _, limit := range []int64{1, 4 << 10, 1 << 20} {
		for from := l.Start(); from < l.Written().Offset; from++ {
			c, err := l.Seek(from)
			require.NoError(t, err)
			for next, steps := from, 0; steps < 50; steps++ {
				s, err := l.Next(&c, protocol.NoStop, limit)
				require.NoError(t, err)
				if s.Size == 0 {
					break
				}
				gaps := s.Gaps()
				for _, f := range framesOf(t, s) {
					base, end := f.Span()
					require.True(t, base <= next || gaps, "from %d: %d follows %d, and the section tells of no gap", from, base, next)
					if base > next {
						seen++
					}
					next = max(next, end)
				}
			}
		}
	}
	require.Positive(t, seen)
}

func TestGapIsReportedWithTheNextMessageAfterASegmentOfControlRecords(t *testing.T) {
	c := newClock()
	_, l, _ := testLog(t, vfs.NewMem(), c, LogOptions{SegmentBytes: 64 << 10, SegmentAge: time.Second})
	k := newKeyedLog(1, 20)
	noop := func() {
		_, err := appendControl(l, protocol.AppendControl(nil, protocol.ControlNoop, nil, nil), true)
		require.NoError(t, err)
	}
	k.fill(t, l, 50)
	noop()
	c.ns.Add(int64(time.Minute)) // the next append begins a segment
	noop()
	c.ns.Add(int64(time.Minute))
	k.fill(t, l, 200)
	list := l.segments()
	compact(t, l, CompactOptions{Pin: list[1].firstIndex})

	cursor, err := l.Seek(l.Start())
	require.NoError(t, err)
	for cursor.Offset <= list[2].base {
		s, err := l.Next(&cursor, protocol.NoStop, 1<<20)
		require.NoError(t, err)
		require.True(t, s.Gaps(), "before offset %d", cursor.Offset)
		s.Release()
	}
}
