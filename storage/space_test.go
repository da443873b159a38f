package storage

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestFullDiskIsNotAssumedIfTheSizeIsUnknown(t *testing.T) {
	m := vfs.NewMem()
	m.SetSpace(0, 0)
	s, l, _ := testLog(t, m, newClock(), LogOptions{SegmentBytes: 12 << 10})
	require.False(t, s.Stats().Full)
	for range 40 {
		dated(t, l, 0, "key", make([]byte, 700))
	}
	r, err := l.Compact(t.Context(), CompactOptions{})
	require.NoError(t, err)
	require.Positive(t, r.Rewritten)
	require.Equal(t, int64(assumedSpare), s.spare())

	m.SetSpace(0, 1<<30)
	s.checkSpace()
	_, err = l.Append([]Entry{{Run: runOf(t, 1, 1, 10, 1)}}, false)
	require.ErrorIs(t, err, ErrNoSpace, "no free block on a disk with a size")
}
