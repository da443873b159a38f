package storage

import (
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestFileCacheClosesTheLeastRecentlyUsedSegment(t *testing.T) {
	s, err := tryStore(t, newStoredLog(t, true).Mem, StoreOptions{Now: newClock().now, OpenFiles: 2, WriteBehindInterval: time.Hour})
	require.NoError(t, err)
	l, _, err := s.OpenLog(testDir, LogOptions{})
	require.NoError(t, err)
	openAfter := func(used ...int) (open []int) {
		for _, i := range used {
			acquired(t, l.segments()[i]).release()
		}
		for i, segment := range l.segments() {
			if segment.descriptors != nil {
				open = append(open, i)
			}
		}
		return open
	}
	require.Equal(t, []int{0, 2}, openAfter(0, 1, 0, 2))
	require.Equal(t, []int{1, 2}, openAfter(1))
	require.Equal(t, []int{1, 2}, openAfter(slices.Repeat([]int{1}, 200)...))
	require.Less(t, len(s.files.queue), 100)
	require.Equal(t, []int{0, 1}, openAfter(0))

	_, err = l.Trim(4, math.MaxUint64, false)
	require.NoError(t, err)
	require.Equal(t, []int{0, 1}, openAfter(0, 1), "a removed segment leaves its place to another")
	require.NoError(t, l.Close())
	require.Empty(t, s.files.queue)
}

func TestBlockWithABadHeaderIsReadAgain(t *testing.T) {
	disk := vfs.NewMem()
	l, _ := quietLog(t, disk, LogOptions{})
	all := fill(t, l, rand.New(rand.NewPCG(1, 1)), slices.Repeat([]kind{plain, scheduled}, 10))
	var pos int64
	for _, m := range all[:12] {
		pos += int64(len(m.frame))
	}
	flip(t, disk, walOf(t, disk, 0), pos, 0)
	segment := acquired(t, l.active)
	defer segment.release()
	walk := func() error {
		h := headerWalker{file: segment.file, limit: segment.end.size, block: frameKey{segment.descriptors, 0}}
		defer h.release()
		for h.next() {
		}
		return h.err
	}
	require.Error(t, walk())
	flip(t, disk, walOf(t, disk, 0), pos, 0)
	require.NoError(t, walk())
}

func TestReplayRebuildsAnIndexWhosePagesAreGone(t *testing.T) {
	dir := t.TempDir()
	disk, err := vfs.OS(dir)
	require.NoError(t, err)
	l, _ := quietLog(t, disk, LogOptions{})
	all := fill(t, l, rand.New(rand.NewPCG(1, 1)), []kind{plain, commit, plain, laned})
	name := filepath.Join(dir, indexNameOf(l.active.path()))
	require.NoError(t, l.Seal())
	require.NoError(t, os.Truncate(name, 0))
	for range 2 {
		requireReplayed(t, all, 0, replayed(t, l, 0))
		require.EqualValues(t, 1, l.store.Stats().IndexRebuilds)
		require.EqualValues(t, 1, l.store.Stats().Errors)
	}
	require.NoError(t, l.Close())
}

func TestFrameReaderReturnsWholeFramesAfterReadingParts(t *testing.T) {
	l := newBatchLog(t, 1)
	r := l.FrameReader()
	defer r.Close()
	for _, readPart := range []func() error{
		func() error { _, err := r.Excerpt(500); return err },
		func() error { _, _, err := r.Head(500); return err },
	} {
		require.NoError(t, readPart())
		f, err := r.Offset(500)
		require.NoError(t, err)
		requireExcerpt(t, f, 0, batchRecords)
	}
}

func TestFrameReaderDropsItsExcerptWhenTheFrameIsRemoved(t *testing.T) {
	for name, remove := range map[string]func(*Log) error{
		"truncation": func(l *Log) error { return l.TruncateFrom(1) },
		"trim": func(l *Log) error {
			_, err := l.Trim(batchRecords, math.MaxUint64, false)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			l := newBatchLog(t, 1)
			require.NoError(t, l.Seal())
			r := l.FrameReader()
			defer r.Close()
			for range 2 { // the first read makes the map
				_, err := r.Excerpt(500)
				require.NoError(t, err)
			}
			require.NoError(t, remove(l.Log))
			_, err := r.Excerpt(500)
			var outside *RangeError
			require.ErrorAs(t, err, &outside)
		})
	}
}

func TestFrameReaderReportsMisplacedFramesOfACompactedSegment(t *testing.T) {
	s := &storedLog{Mem: vfs.NewMem(), t: t}
	l, _ := quietLog(t, s.Mem, LogOptions{})
	for _, key := range []string{"a", "a", "b", "c", "d"} {
		putKey(t, l, key, []byte("value"))
	}
	require.NoError(t, l.Seal())
	compact(t, l, CompactOptions{})
	require.Len(t, readAll(t, l, 0, 1<<20), 4)
	first, err := l.ReadFrame(2, nil)
	require.NoError(t, err)
	s.wals[0] = l.segments()[0].path()
	s.overwrite(0, placeOfFrame(t, l, 3), first)
	_, err = l.ReadFrame(4, nil)
	requireCorrupt(t, err, 3, 4)
	f, err := l.ReadFrame(5, nil)
	require.NoError(t, err)
	require.EqualValues(t, 4, f.Header().Offset())
}

func TestNextStopsBeforeTheFrameAtStop(t *testing.T) {
	s, l := verifiedLog(t)
	c, err := l.Seek(2)
	require.NoError(t, err)
	for _, frames := range []int64{2, 3, 0} {
		section, err := l.Next(&c, 7, 1<<20)
		require.NoError(t, err)
		require.Equal(t, frames*s.frame, section.Size)
		section.Release()
		section.Release() // has no effect
	}
	require.EqualValues(t, 7, c.Offset)
	section, err := l.Next(&c, protocol.NoStop, 1)
	require.NoError(t, err)
	require.Equal(t, 3*s.frame, section.Pos())
	section.Release()
}
