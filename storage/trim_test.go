package storage

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestTrimRemovesWholeSegmentsBeforeAnOffset(t *testing.T) {
	m := vfs.NewMem()
	l, _, _ := aged(t, m, LogOptions{SegmentBytes: 64 << 10, Durable: true})
	for i := range 60 {
		appendRun(t, l, runOf(t, 2, 5, 500, uint64(i)))
	}
	require.NoError(t, l.Sync(context.Background()))
	list := l.segments()
	require.Greater(t, len(list), 3)
	before, _ := l.Size()
	middle := list[2].base + 3
	seen, err := l.Trim(middle, ^uint64(0), true)
	require.NoError(t, err)
	require.Equal(t, Trimmed{Start: list[2].base, Segments: 2, Bytes: list[0].sealed.Load().size + list[1].sealed.Load().size, Index: list[1].sealed.Load().Index}, seen)
	require.Zero(t, l.Start(), "a look changes nothing")
	kept, err := l.Trim(middle, list[1].firstIndex, false)
	require.NoError(t, err)
	require.Equal(t, list[1].base, kept.Start, "what is pinned stays")
	done, err := l.Trim(middle, ^uint64(0), false)
	require.NoError(t, err)
	require.Equal(t, list[2].base, done.Start)
	require.Equal(t, done.Start, l.Start())
	require.Equal(t, seen.Bytes, kept.Bytes+done.Bytes)
	after, _ := l.Size()
	require.Equal(t, before-seen.Bytes, after)
	none, err := l.Trim(middle, ^uint64(0), false)
	require.NoError(t, err)
	require.Equal(t, Trimmed{Start: done.Start}, none)
}

func TestTrimToTheEndLeavesNothing(t *testing.T) {
	m := vfs.NewMem()
	c := newClock()
	s, l, _ := testLog(t, m, c, LogOptions{SegmentBytes: 64 << 10, Durable: true})
	empty, err := l.Trim(0, ^uint64(0), false)
	require.NoError(t, err)
	require.Equal(t, Trimmed{}, empty)
	for i := range 30 {
		appendRun(t, l, runOf(t, 2, 5, 500, uint64(i)))
	}
	require.NoError(t, l.Sync(context.Background()))
	end := l.Written()
	size, _ := l.Size()
	pinned, err := l.Trim(end.Offset, end.Index, true)
	require.NoError(t, err)
	require.Less(t, pinned.Start, end.Offset)
	seen, err := l.Trim(end.Offset, ^uint64(0), true)
	require.NoError(t, err)
	require.NoError(t, l.Seal())
	require.NoError(t, l.Seal(), "there is nothing in it")
	done, err := l.Trim(end.Offset, ^uint64(0), false)
	require.NoError(t, err)
	require.Equal(t, end.Offset, done.Start)
	require.Equal(t, seen, done)
	require.Equal(t, size, done.Bytes)
	require.Equal(t, end.Offset, l.Start())
	require.Empty(t, readAll(t, l, l.Start(), 1<<20))
	require.Equal(t, end.Offset, appendRun(t, l, runOf(t, 1, 1, 10, 1)), "offsets go on")
	require.NoError(t, l.Close())
	require.NoError(t, s.Close())
	_, l, _ = testLog(t, m, c, LogOptions{SegmentBytes: 64 << 10, Durable: true})
	require.Equal(t, end.Offset, l.Start())
}

func TestTrimAlsoRemovesArchivedSegments(t *testing.T) {
	m := vfs.NewMem()
	_, l, _ := testLog(t, m, newClock(), archiving)
	k := newKeyedLog(3, 15)
	k.fill(t, l, 300)
	compact(t, l, CompactOptions{})
	size, _ := l.Size()
	_, err := l.Retain(0, size/2, ^uint64(0))
	require.NoError(t, err)
	list := l.inArchive()
	middle := list[len(list)/2].base
	look, err := l.Trim(middle, ^uint64(0), true)
	require.NoError(t, err)
	require.Zero(t, l.History().Start())
	done, err := l.Trim(middle, ^uint64(0), false)
	require.NoError(t, err)
	require.Equal(t, look, done)
	require.GreaterOrEqual(t, done.Segments, len(list)/2)
	require.Equal(t, middle, l.History().Start())
	require.Equal(t, middle, done.Start-done.ArchiveReach)
	_, n := l.Archived()
	require.Equal(t, len(list)-len(list)/2, n)
	before := l.Start()
	rest, err := l.Trim(l.Written().Offset, ^uint64(0), true)
	require.NoError(t, err)
	require.Greater(t, list[len(list)-1].sealed.Load().Offset, before, "the archive overlaps the log")
	require.Equal(t, before-middle, rest.ArchivedOffsets)
	noOrphans(t, m, l, "")
}
