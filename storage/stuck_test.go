package storage

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// stuckLog is a log that begins with a frame, of 32,000 records without a key and one of the key "k", which is so large
// that it has no sparse form.
func stuckLog(t *testing.T) (*clock, *Log) {
	c := newClock()
	_, l, _ := testLog(t, vfs.NewMem(), c, LogOptions{SegmentBytes: 256 << 20})
	const n = 32_000
	var b protocol.Batch
	require.NoError(t, b.Add([]byte("k"), []byte("v"), nil))
	value := make([]byte, protocol.MaxDataFrame/n-8)
	for range n {
		require.NoError(t, b.Add(nil, value, nil))
	}
	f := b.Seal()
	require.LessOrEqual(t, len(f), protocol.MaxDataFrame)
	require.Greater(t, len(f)+4*n, protocol.MaxDataFrame)
	_, err := l.Append([]Entry{{Run: protocol.Run{Bytes: f, Records: n + 1}}}, false)
	require.NoError(t, err)
	return c, l
}

func appendKey(t *testing.T, l *Log, key string, value []byte) {
	t.Helper()
	var b protocol.Batch
	require.NoError(t, b.Add([]byte(key), value, nil))
	_, err := l.Append([]Entry{{Run: protocol.Run{Bytes: b.Seal(), Records: 1}}}, false)
	require.NoError(t, err)
}

// deleted tells whether the newest record of "k" says so.
func deleted(t *testing.T, l *Log) (yes bool) {
	for _, f := range rawFrames(t, l) {
		for it := protocol.Records(f); it.Next(); {
			if bytes.Equal(it.Record.Key, []byte("k")) {
				yes = it.Record.Value == nil
			}
		}
	}
	return yes
}

func TestTombstoneIsKeptAfterAFrameWithoutASparseForm(t *testing.T) {
	soak.Exhaustive(t)
	for name, keys := range map[string]int{"one round": 0, "the tombstone's segment becomes clean in a later round": 200} {
		t.Run(name, func(t *testing.T) {
			c, l := stuckLog(t)
			if keys == 0 {
				require.NoError(t, l.Seal())
			}
			appendKey(t, l, "k", nil)
			for i := range keys {
				appendKey(t, l, fmt.Sprint("other ", i), []byte("x"))
			}
			require.NoError(t, l.Seal())
			appendKey(t, l, "y", []byte("y"))
			require.NoError(t, l.Seal())
			appendKey(t, l, "z", []byte("z"))
			o := CompactOptions{DeleteRetention: time.Hour, MapBytes: 1}
			r := compact(t, l, o)
			require.True(t, r.Blind)
			require.Zero(t, r.Rewritten, "to the same bytes")
			require.Zero(t, r.Damaged)
			for range 2 {
				appendKey(t, l, "x", []byte("x"))
				require.NoError(t, l.Seal())
				appendKey(t, l, "w", []byte("w"))
				c.ns.Add(int64(2 * time.Hour))
				require.True(t, deleted(t, l))
				compact(t, l, o)
				require.True(t, deleted(t, l), "the tombstone goes, and the value is the latest again")
			}
		})
	}
}
