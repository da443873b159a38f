package storage

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

const batchRecords = 1000

// batchLog is a log of large frames on a disk that counts the bytes read.
type batchLog struct {
	*Log
	mem  *vfs.Mem
	read atomic.Int64
}

func batchValue(offset uint64) string {
	return fmt.Sprint(offset, strings.Repeat("x", int(offset%200)))
}

func newBatchLog(t *testing.T, frames int) *batchLog {
	l := &batchLog{mem: vfs.NewMem()}
	_, l.Log, _ = testLog(t, vfs.Fault(l.mem, func(op vfs.Op) error {
		if op.Kind == vfs.OpRead {
			l.read.Add(op.Size)
		}
		return nil
	}), newClock(), LogOptions{})
	for frame := range uint64(frames) {
		b := protocol.Batch{Prelude: protocol.Prelude{Flags: protocol.FlagExpireAt | protocol.FlagProducer, ExpireAt: 100 + frame,
			ProducerID: 1, FirstSequence: uint32(frame * batchRecords)}}
		for i := range uint64(batchRecords) {
			require.NoError(t, b.Add([]byte("key"), []byte(batchValue(frame*batchRecords+i)), nil))
		}
		run, err := protocol.CheckRun(b.Seal(), 1<<20)
		require.NoError(t, err)
		appendRun(t, l.Log, run)
	}
	require.NoError(t, l.Sync(context.Background()))
	return l
}

// requireExcerpt checks that f is a valid frame with the right stamp, prelude and records, among them [from, to).
func requireExcerpt(t *testing.T, f protocol.Frame, from, to uint64) {
	t.Helper()
	n, err := protocol.CheckStored(f, protocol.MaxDataFrame)
	require.NoError(t, err)
	require.Len(t, f, n)
	base, end := f.Span()
	require.True(t, base <= from && to <= end, "[%d, %d) does not hold [%d, %d)", base, end, from, to)
	require.Equal(t, from/batchRecords+1, f.Index())
	require.Equal(t, 100+from/batchRecords, f.Prelude().ExpireAt)
	require.EqualValues(t, base, f.Prelude().FirstSequence)
	for it := protocol.Records(f); it.Next(); base++ {
		if got := string(it.Record.Value); got != batchValue(base) {
			t.Fatalf("offset %d holds %q", base, got)
		}
	}
	require.Equal(t, end, base)
}

func (l *batchLog) excerpt(t *testing.T, from, to uint64) (protocol.Frame, error) {
	c, err := l.Seek(from)
	require.NoError(t, err)
	s, err := l.Next(&c, protocol.NoStop, 1)
	require.NoError(t, err)
	defer s.Release()
	return s.Excerpt(from, to, make([]byte, s.Size))
}

func TestExcerptOfALargeFrameCostsASmallRead(t *testing.T) {
	const frames, reads = 5, 200
	l, random := newBatchLog(t, frames), rand.New(rand.NewPCG(1, 1))
	r := l.FrameReader()
	defer r.Close()
	for frame := range uint64(frames) {
		_, err := r.Excerpt(frame * batchRecords)
		require.NoError(t, err)
	}
	l.read.Store(0)
	for range reads {
		offset := random.Uint64N(frames * batchRecords)
		f, err := r.Excerpt(offset)
		require.NoError(t, err)
		requireExcerpt(t, f, offset, offset+1)
		f, err = l.excerpt(t, offset, offset+1)
		require.NoError(t, err)
		requireExcerpt(t, f, offset, offset+1)
	}
	require.Less(t, l.read.Load()/reads, int64(4<<10))

	for range reads {
		from := random.Uint64N(batchRecords)
		to := from + 1 + random.Uint64N(batchRecords-from)
		f, err := l.excerpt(t, from, to)
		require.NoError(t, err)
		requireExcerpt(t, f, from, to)
	}
}

func TestMappedFrameIsLocatedWithoutARead(t *testing.T) {
	const offset = batchRecords + 7
	l := newBatchLog(t, 3)
	locate := func() (start, end Cursor) {
		start, err := l.Seek(offset)
		require.NoError(t, err)
		end = start
		s, err := l.Next(&end, protocol.NoStop, 1)
		require.NoError(t, err)
		s.Release()
		return start, end
	}
	wantStart, wantEnd := locate()
	_, err := l.excerpt(t, offset, offset+1)
	require.NoError(t, err)
	l.read.Store(0)
	start, end := locate()
	require.Equal(t, wantStart, start)
	require.Equal(t, wantEnd, end)
	require.Zero(t, l.read.Load())

	seg := acquired(t, start.seg)
	defer seg.release()
	_, _, ok := seg.mappedEnd(start.pos, start.Offset, end.pos-1)
	require.False(t, ok, "the reader cannot see all of the frame")
	_, _, ok = seg.mappedEnd(start.pos, start.Offset-1, end.pos)
	require.False(t, ok, "compaction left a gap before the frame")
}

func TestFrameReaderHeadReadsNoBody(t *testing.T) {
	l := newBatchLog(t, 5)
	r := l.FrameReader()
	defer r.Close()
	l.read.Store(0)
	for frame := range uint64(5) {
		end, prelude, err := r.Head(frame*batchRecords + 7)
		require.NoError(t, err)
		require.Equal(t, (frame+1)*batchRecords, end)
		require.Equal(t, 100+frame, prelude.ExpireAt)
	}
	require.LessOrEqual(t, l.read.Load(), int64(5*headBytes))
}

func TestExcerptReportsDamageThatHappensAfterTheFrameWasVerified(t *testing.T) {
	l := newBatchLog(t, 2)
	_, err := l.excerpt(t, 0, 1)
	require.NoError(t, err)
	flip(t, l.mem, walOf(t, l.mem, 0), 100, 1)

	var corrupt *CorruptError
	_, err = l.excerpt(t, 0, 1)
	require.ErrorAs(t, err, &corrupt)
	r := l.FrameReader()
	defer r.Close()
	_, err = r.Excerpt(0)
	require.ErrorAs(t, err, &corrupt)
}

func TestFrameMapsStayWithinTheirBudget(t *testing.T) {
	f, err := newBatchLog(t, 1).ReadFrame(1, nil)
	require.NoError(t, err)
	var maps frameMaps
	files := &descriptors{owner: &segment{log: new(Log)}}
	n := int64(frameMapBudget/newFrameMap(frameKey{}, f).memory() + 10)
	for pos := range n {
		maps.add(frameKey{files: files, pos: pos}, f)
	}
	require.LessOrEqual(t, maps.memory, frameMapBudget)
	require.Len(t, maps.byKey, int(n-10))
	require.Nil(t, maps.get(frameKey{files: files, pos: 0}))
	require.NotNil(t, maps.get(frameKey{files: files, pos: n - 1}))
}

// A map points to its log, and through the log's callbacks to all that its owner holds.
func TestFrameMapsAreDroppedWhenTheLogCloses(t *testing.T) {
	l := newBatchLog(t, 2)
	maps := &l.store.frameMaps
	_, err := l.excerpt(t, 0, 1)
	require.NoError(t, err)
	require.Len(t, maps.byKey, 1)

	c, err := l.Seek(batchRecords)
	require.NoError(t, err)
	late, err := l.Next(&c, protocol.NoStop, 1)
	require.NoError(t, err)
	defer late.Release()
	require.NoError(t, l.Close())
	_, err = late.Excerpt(batchRecords, batchRecords+1, make([]byte, late.Size))
	require.NoError(t, err)
	require.Empty(t, maps.byKey)
	require.Empty(t, maps.oldest)
	require.Zero(t, maps.memory)
}

func TestOnlyANarrowExcerptLeavesAMap(t *testing.T) {
	l := newBatchLog(t, 1)
	f, err := l.excerpt(t, 10, batchRecords-10)
	require.NoError(t, err)
	requireExcerpt(t, f, 10, batchRecords-10)
	require.Empty(t, l.store.frameMaps.byKey)

	_, err = l.excerpt(t, 10, 20)
	require.NoError(t, err)
	require.Len(t, l.store.frameMaps.byKey, 1)
}

func TestResetReaderReusesItsBufferForAnotherLog(t *testing.T) {
	var r FrameReader
	defer r.Close()
	r.Reset(newBatchLog(t, 3).Log)
	first, err := r.Offset(2 * batchRecords)
	require.NoError(t, err)
	require.Greater(t, len(first), frameWindow)

	r.Reset(nil)
	r.Reset(newBatchLog(t, 1).Log)
	second, err := r.Offset(0)
	require.NoError(t, err)
	requireExcerpt(t, second, 0, batchRecords)
	require.Same(t, &first[0], &second[0])
	_, err = r.Offset(batchRecords)
	require.ErrorAs(t, err, new(*RangeError))
}
