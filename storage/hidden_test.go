package storage

import (
	"context"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// frames returns copies of the frames of a section and releases it.
func framesOf(t testing.TB, s Section) (list []protocol.Frame) {
	t.Helper()
	b := make([]byte, s.Size)
	_, err := s.File().ReadAt(b, s.Pos())
	require.NoError(t, err)
	s.Release()
	for len(b) > 0 {
		n, err := protocol.CheckStored(b, protocol.MaxDataFrame)
		require.NoError(t, err)
		list = append(list, protocol.Frame(b[:n]))
		b = b[n:]
	}
	return list
}

// stream is a reader that checks what it is given.
type stream struct {
	l     *Log
	c     Cursor
	index uint64 // of the last frame
	got   []uint64
}

func streamAt(t testing.TB, l *Log, offset uint64) *stream {
	t.Helper()
	c, err := l.Seek(offset)
	require.NoError(t, err)
	return &stream{l: l, c: c}
}

// read reads up to the visible end or stop and notes the indexes of the message frames.
func (s *stream) read(t testing.TB, stop uint64, limit int64) {
	t.Helper()
	for {
		sec, err := s.l.Next(&s.c, stop, limit)
		require.NoError(t, err)
		if sec.Size == 0 {
			return
		}
		for _, f := range framesOf(t, sec) {
			require.Greater(t, f.Index(), s.index)
			s.index = f.Index()
			require.NotEqual(t, protocol.ControlSchedule, f.Opcode(), "%v", f)
			require.False(t, f.Opcode() != 0 && len(f) >= index.HiddenBytes, "%v", f)
			require.LessOrEqual(t, f.Header().Offset(), s.c.Offset)
			if f.Opcode() == 0 {
				require.Less(t, f.Header().Offset(), stop)
				s.got = append(s.got, f.Index())
			}
		}
	}
}

// messages are the indexes of the message frames that cover offsets of [from, stop).
func messages(all []made, from, stop uint64) (list []uint64) {
	for _, m := range all {
		if base, end := m.frame.Span(); base < end && end > from && base < stop {
			list = append(list, m.frame.Index())
		}
	}
	return list
}

func requireStream(t testing.TB, l *Log, all []made, from, stop uint64, limit int64) {
	t.Helper()
	s := streamAt(t, l, from)
	s.read(t, stop, limit)
	require.Equal(t, messages(all, from, stop), s.got, "from %d to %d, limit %d", from, stop, limit)
	if stop == protocol.NoStop {
		require.Equal(t, l.Visible().Offset, s.c.Offset)
		require.GreaterOrEqual(t, s.c.pos, s.c.seg.limit(l.view().visible), "the reader is not at the end")
	}
}

func many(k kind, n int) []kind { return slices.Repeat([]kind{k}, n) }

// layouts are where hidden records can lie.
func layouts() map[string][]kind {
	rng := rand.New(rand.NewPCG(3, 3))
	return map[string][]kind{
		"at the start":              slices.Concat(many(scheduled, 1), many(plain, 300)),
		"many at the start":         slices.Concat(many(scheduled, 400), many(plain, 300)),
		"at the end":                slices.Concat(many(plain, 300), many(scheduled, 1)),
		"many at the end":           slices.Concat(many(plain, 300), many(scheduled, 400)),
		"one between":               slices.Concat(many(plain, 150), many(bigControl, 1), many(plain, 150)),
		"many between":              slices.Concat(many(plain, 150), many(scheduled, 900), many(plain, 150)),
		"big ones between":          slices.Concat(many(plain, 150), many(bigFuture, 20), many(plain, 150)),
		"every second":              slices.Repeat([]kind{plain, scheduled}, 400),
		"with small ones between":   slices.Concat(many(opaque, 50), slices.Repeat([]kind{commit, scheduled, scheduled, commit}, 300), many(opaque, 50), many(commit, 5)),
		"nothing else":              many(scheduled, 700),
		"one alone":                 many(bigFuture, 1),
		"few in many blocks":        slices.Concat(many(plain, 900), many(scheduled, 1), many(plain, 900), many(bigControl, 2), many(plain, 900)),
		"beside keys of two blocks": slices.Repeat([]kind{opaqueKey, scheduled, plain, commit, opaqueKey, plain, scheduled}, 12),
		"anywhere":                  kindsOf(rng, 1500, allKinds),
		"seldom":                    kindsOf(rng, 3000, [9]int{plain: 300, commit: 2, scheduled: 1}),
		"mostly":                    kindsOf(rng, 1500, [9]int{plain: 1, commit: 3, scheduled: 60, bigFuture: 1}),
	}
}

func TestHiddenRecordsAreSkippedAndAllMessagesAreRead(t *testing.T) {
	soak.Exhaustive(t)
	for what, kinds := range layouts() {
		for _, segmentBytes := range []int64{40 << 10, 1 << 20} {
			t.Run(what, func(t *testing.T) {
				rng := rand.New(rand.NewPCG(7, uint64(segmentBytes)))
				c := newClock()
				m := vfs.NewMem()
				o := LogOptions{SegmentBytes: segmentBytes}
				s, l, _ := testLog(t, m, c, o)
				all := fill(t, l, rng, kinds)
				requireAllStreams(t, l, all, rng)
				recovered := kill(t, m)
				require.NoError(t, l.Close())
				require.NoError(t, s.Close())
				for _, img := range []*vfs.Mem{recovered, kill(t, m), m} { // the last one keeps its indexes
					if img != m {
						for name := range indexesOf(t, img) {
							require.NoError(t, img.Remove(path.Join(testDir, name)))
						}
					}
					s, l, _ := testLog(t, img, c, o)
					requireStream(t, l, all, 0, protocol.NoStop, 1<<20)
					requireStream(t, l, all, 0, protocol.NoStop, 3000)
					require.NoError(t, l.Close())
					require.NoError(t, s.Close())
				}
			})
		}
	}
}

func requireAllStreams(t *testing.T, l *Log, all []made, rng *rand.Rand) {
	t.Helper()
	for _, limit := range []int64{1, 5000, 1 << 40} {
		requireStream(t, l, all, 0, protocol.NoStop, limit)
	}
	end := l.Visible().Offset
	for range soak.Size(2, 6) {
		from := rng.Uint64N(end + 1)
		requireStream(t, l, all, from, protocol.NoStop, 1+rng.Int64N(100<<10))
		requireStream(t, l, all, from, from+rng.Uint64N(end-from+1), 1+rng.Int64N(100<<10))
	}
}

// TestHiddenRecordsAreSkippedInAGrowingLog reads at both ends while kinds of all sorts come and
// become durable.
func TestHiddenRecordsAreSkippedInAGrowingLog(t *testing.T) {
	for _, durable := range []bool{false, true} {
		for seed := range uint64(4) {
			rng := rand.New(rand.NewPCG(seed, 8))
			_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{SegmentBytes: 50 << 10, Durable: durable})
			readers := []*stream{streamAt(t, l, 0), streamAt(t, l, 0), streamAt(t, l, 0)}
			weights := [9]int{plain: 1 + rng.IntN(20), opaque: 1, commit: rng.IntN(5), scheduled: 1 + rng.IntN(20), bigFuture: rng.IntN(2)}
			var all []made
			for round := range 100 {
				all = append(all, fill(t, l, rng, kindsOf(rng, 1+rng.IntN(20), weights))...)
				if rng.IntN(3) == 0 {
					require.NoError(t, l.Sync(context.Background()))
				}
				for i, r := range readers[:2] {
					if i == 0 || round%20 == 0 {
						r.read(t, protocol.NoStop, 1+rng.Int64N(30<<10))
					}
				}
			}
			require.NoError(t, l.Sync(context.Background()))
			for _, r := range readers {
				r.read(t, protocol.NoStop, 1+rng.Int64N(30<<10))
				require.Equal(t, messages(all, 0, protocol.NoStop), r.got)
			}
		}
	}
}

func TestHiddenRecordsAreSkippedAtTheEndOfTheLog(t *testing.T) {
	_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{SegmentBytes: 100 << 10})
	rng := rand.New(rand.NewPCG(1, 1))
	fill(t, l, rng, many(plain, 3))
	s := streamAt(t, l, 3)
	for range 500 {
		fill(t, l, rng, []kind{scheduled, scheduled})
		sec, err := l.Next(&s.c, protocol.NoStop, 1<<20)
		require.NoError(t, err)
		require.Zero(t, sec.Size)
		require.Equal(t, l.writtenMark().pos, s.c.pos, "what was passed over is not passed over again")
	}
	_, segments := l.Size()
	require.Greater(t, segments, 1)
	all := fill(t, l, rng, []kind{plain})
	s.read(t, protocol.NoStop, 1<<20)
	require.Equal(t, messages(all, 0, protocol.NoStop), s.got)
}

// countReads counts reads of log files and their bytes.
func countReads(fsys vfs.FS) (counted vfs.FS, calls, size *atomic.Int64) {
	calls, size = new(atomic.Int64), new(atomic.Int64)
	return vfs.Fault(fsys, func(op vfs.Op) error {
		if op.Kind == vfs.OpRead && strings.HasSuffix(op.Name, walSuffix) {
			calls.Add(1)
			size.Add(op.Size)
		}
		return nil
	}), calls, size
}

func TestHiddenRecordsAreSkippedWithFewReads(t *testing.T) {
	fsys, calls, _ := countReads(vfs.NewMem())
	_, l, _ := testLog(t, fsys, newClock(), LogOptions{SegmentBytes: 64 << 20})
	rng := rand.New(rand.NewPCG(1, 1))
	fill(t, l, rng, many(plain, 10))
	first := fill(t, l, rng, many(scheduled, 1))[0].frame
	fill(t, l, rng, many(scheduled, 10_000))
	last := fill(t, l, rng, []kind{plain})
	s := streamAt(t, l, 0)
	s.read(t, 10, 1<<20)
	calls.Store(0)
	sec, err := l.Next(&s.c, protocol.NoStop, 1<<20)
	require.NoError(t, err)
	got := framesOf(t, sec)
	require.Equal(t, last[0].frame.Index(), got[0].Index())
	require.LessOrEqual(t, calls.Load(), int64(3), "one of them to look at the section")

	calls.Store(0)
	off, err := l.SeekTime(int64(first.Header().Timestamp()))
	require.NoError(t, err)
	require.Equal(t, uint64(10), off)
	off, err = l.SeekTime(int64(last[0].frame.Header().Timestamp()) - 1)
	require.NoError(t, err)
	require.Equal(t, uint64(10), off)
	off, err = l.SeekTime(int64(last[0].frame.Header().Timestamp()) + 1)
	require.NoError(t, err)
	require.Equal(t, uint64(11), off)
	require.LessOrEqual(t, calls.Load(), int64(3*3))
}

func TestSeekTimeWorksAroundHiddenRecords(t *testing.T) {
	for what, kinds := range layouts() {
		rng := rand.New(rand.NewPCG(7, 7))
		_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{SegmentBytes: 100 << 10})
		all := fill(t, l, rng, kinds)
		for range 200 {
			ts := all[rng.IntN(len(all))].frame.Header().Timestamp() + rng.Uint64N(3) - 1
			want := l.Visible().Offset
			for _, m := range all {
				if base, end := m.frame.Span(); base < end && m.frame.Header().Timestamp() >= ts {
					want = base
					break
				}
			}
			got, err := l.SeekTime(int64(ts))
			require.NoError(t, err)
			require.Equal(t, want, got, what)
		}
	}
}

func TestHiddenRecordsCostNoReadsInOtherBlocks(t *testing.T) {
	fsys, calls, _ := countReads(vfs.NewMem())
	_, l, _ := testLog(t, fsys, newClock(), LogOptions{SegmentBytes: 64 << 20})
	rng := rand.New(rand.NewPCG(1, 1))
	all := fill(t, l, rng, kindsOf(rng, 5000, [9]int{plain: 10, opaque: 1, laned: 5, fired: 5, commit: 5}))
	all = append(all, fill(t, l, rng, []kind{scheduled})...)
	all = append(all, fill(t, l, rng, kindsOf(rng, 5000, [9]int{plain: 10, laned: 5, fired: 5, commit: 5}))...)
	s := streamAt(t, l, 0)
	calls.Store(0)
	sections := int64(0)
	for {
		sec, err := l.Next(&s.c, protocol.NoStop, 1<<40)
		require.NoError(t, err)
		if sec.Size == 0 {
			break
		}
		sections++
		sec.Release()
	}
	require.Equal(t, l.writtenMark().pos, s.c.pos)
	require.LessOrEqual(t, sections, int64(4))
	require.LessOrEqual(t, calls.Load(), int64(2), "only the block with the hidden record is looked at")
	requireStream(t, l, all, 0, protocol.NoStop, 1<<20)
}

func TestHiddenRecordsAreSkippedWithoutAllocation(t *testing.T) {
	l := osLog(t, LogOptions{})
	fill(t, l, rand.New(rand.NewPCG(1, 1)), slices.Repeat([]kind{plain, scheduled, plain, opaque, commit}, 300))
	c, err := l.Seek(0)
	require.NoError(t, err)
	first := c
	require.Zero(t, testing.AllocsPerRun(2000, func() {
		s, err := l.Next(&c, protocol.NoStop, 100<<10)
		if err != nil {
			t.Fatal(err)
		}
		if s.Size == 0 {
			c = first
			return
		}
		s.Release()
	}))
}
