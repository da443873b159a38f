package storage

import (
	"path"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestSegmentLimitMakesSegmentsLargerAndWarns(t *testing.T) {
	c := newClock()
	var said []string
	s, err := tryStore(t, vfs.NewMem(), StoreOptions{Now: c.now, OnError: func(err error) { said = append(said, err.Error()) }})
	require.NoError(t, err)
	l, _, err := s.OpenLog(testDir, LogOptions{SegmentBytes: 4 << 10, SegmentAge: time.Hour})
	require.NoError(t, err)
	require.Equal(t, maxSegments, l.maxSegments)
	l.maxSegments = 5
	for i := range 50 {
		require.Equal(t, uint64(i), appendRun(t, l, runOf(t, 1, 1, 3<<10, 1)))
		c.ns.Add(int64(2 * time.Hour))
		_, err := l.Retain(0, 0, ^uint64(0)) // seals what is old
		require.NoError(t, err)
	}
	bytes, n := l.Size()
	require.Equal(t, 5, n)
	require.Greater(t, bytes, int64(50*3<<10))
	require.Len(t, said, 1, "once for the segment")
	require.Contains(t, said[0], "has 5 segments, and segment_bytes and segment_age apply only up to 5")
	_, err = l.Trim(3, ^uint64(0), false)
	require.NoError(t, err)
	appendRun(t, l, runOf(t, 1, 1, 3<<10, 1))
	_, after := l.Size()
	require.Equal(t, 3, after, "there is room for segments again")
	require.NoError(t, l.Close())
	require.NoError(t, s.Close())
}

// The segments that a start finds without a manifest are adopted in the order of their ids.
func TestRecoveryFindsManySegmentsWithoutAManifest(t *testing.T) {
	m, c := vfs.NewMem(), newClock()
	s, l, _ := testLog(t, m, c, LogOptions{SegmentBytes: 1 << 10})
	for range 300 {
		appendRun(t, l, runOf(t, 1, 1, 1000, 1))
	}
	end := l.Written()
	require.NoError(t, l.Close())
	require.NoError(t, s.Close())
	for _, name := range []string{manifestName, manifestName + ".prev"} {
		require.NoError(t, m.Remove(path.Join(testDir, name)))
	}
	_, l, r := testLog(t, m, c, LogOptions{SegmentBytes: 1 << 10})
	require.False(t, r.ReadOnly, r.Reason)
	require.Equal(t, end, l.Written())
	_, n := l.Size()
	require.Equal(t, 300, n)
}
