package backupstore

import (
	"context"
	"encoding/binary"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/concurrent"
)

// discard is a Store that keeps nothing.
type discard struct{ Store }

func (discard) Create(context.Context, string, []byte) error { return nil }

// limited allows bytesPerSecond on each connection, with a round trip of 20 ms.
func limited(store Store, bytesPerSecond time.Duration) *remote {
	return &remote{Store: store, before: func(ctx context.Context, bytes int) error {
		return concurrent.Sleep(ctx, 20*time.Millisecond+time.Duration(bytes)*time.Second/bytesPerSecond)
	}}
}

// writeLog appends pieces that all differ to the file "log", and commits.
func writeLog(ctx context.Context, w *Writer, pieces, size int) error {
	data := make([]byte, size)
	for range pieces {
		before := w.File("log").Size
		binary.BigEndian.PutUint64(data, uint64(before))
		if err := w.Write(ctx, "log", File{Name: "log", Size: before + int64(size)}, data); err != nil {
			return err
		}
	}
	return w.Commit(ctx, nil, ID{})
}

func TestUploadsFillTheirBudgetAndGrowOnAFastStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := limited(discard{}, 1e6)
		require.NoError(t, writeLog(t.Context(), NewWriter(slow, 1), 72, 1<<20))
		require.Equal(t, 16, slow.peak)
		require.Equal(t, 72/4+1, slow.requests)

		fast := limited(discard{}, 50e6)
		w := NewWriter(fast, 1)
		require.NoError(t, writeLog(t.Context(), w, 8, 1<<20))
		require.Len(t, w.tip.Objects, 2)
		require.NoError(t, writeLog(t.Context(), w, 8, 1<<20))
		require.Len(t, w.tip.Objects, 1)
		fast.before = slow.before
		require.NoError(t, writeLog(t.Context(), w, 8, 1<<20))
		require.NoError(t, writeLog(t.Context(), w, 8, 1<<20))
		require.Len(t, w.tip.Objects, 2)
	})
}

func TestFailedUploadsAreRepeatedBeforeTheirRecord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var requests atomic.Int64
		objects := newMemory()
		store := &remote{Store: objects, before: func(ctx context.Context, _ int) error {
			n := requests.Add(1)
			if n%7 == 0 {
				return errBusy
			}
			return concurrent.Sleep(ctx, time.Duration(n%5)*time.Second) // they end out of order
		}}
		ctx, w := WithObjectBytes(t.Context(), 8), NewWriter(store, 1)
		const pieces = 300
		for writeLog(ctx, w, pieces-int(w.File("log").Size/8), 8) != nil {
			require.Zero(t, store.active)
		}
		got, err := readAt(t, objects, time.Time{})
		require.NoError(t, err)
		require.Len(t, got, pieces*8)
		for pos := 0; pos < len(got); pos += 8 {
			require.EqualValues(t, pos, binary.BigEndian.Uint64(got[pos:]))
		}
	})
}

func TestDownloadFillsItsBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		objects := newMemory()
		require.NoError(t, writeLog(WithObjectBytes(t.Context(), 8), NewWriter(objects, 1), 100, 8))
		store := limited(objects, 1e6)
		v, err := Find(t.Context(), store, Query{Usable: func(Point) bool { return true }, Wanted: func(string) bool { return true }})
		require.NoError(t, err)
		var download Download
		download.Add(v.Files["log"], make(buffer, 800))
		require.NoError(t, download.Run(t.Context(), func(int64) {}))
		require.Equal(t, mostRequests, store.peak)
	})
}

// With 1 MB/s on a connection, 16 uploads followed by 48 downloads move about 10 MB/s.
func TestReadingBackFillsItsBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := limited(newMemory(), 1e6)
		w := NewWriter(store, 1)
		for range 2 {
			require.NoError(t, writeLog(t.Context(), w, 24, 1<<20))
		}
		require.NoError(t, NewVerifier(w).ReadNew(t.Context()))
		require.Equal(t, 48, store.peak)
	})
}
