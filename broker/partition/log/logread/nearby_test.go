package logread_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/log/logindex"
	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// timeOf is when logOf appends the message at an offset.
func timeOf(offset int) int64 { return int64(offset+1) * 1e9 }

// logOf returns a log with one message of each size.
func logOf(t *testing.T, sizes ...int) *storage.Log {
	var now atomic.Int64
	store, err := storage.OpenStore(vfs.NewMem(), storage.StoreOptions{Now: now.Load})
	require.NoError(t, err)
	log, _, err := store.OpenLog("p", storage.LogOptions{})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, errors.Join(log.Close(), store.Close())) })
	for offset, size := range sizes {
		now.Store(timeOf(offset))
		var batch protocol.Batch
		require.NoError(t, batch.Add(nil, make([]byte, size), nil))
		_, err := log.Append([]storage.Entry{{Run: protocol.Run{Bytes: batch.Seal(), Frames: 1, Records: 1}}}, false)
		require.NoError(t, err)
	}
	return log
}

func TestASearchWidensUntilItHasAMatch(t *testing.T) {
	log := logOf(t, make([]int, 12)...)
	var records, frames []uint64
	require.NoError(t, logread.ScanRecordsNear(t.Context(), log, timeOf(6), func(r *protocol.Record) bool {
		records = append(records, r.Offset)
		return r.Offset == 2
	}))
	require.Equal(t, []uint64{5, 6, 4, 7, 2, 3, 8, 9}, records, "the step with the match is completed")

	require.NoError(t, logread.ScanFramesNear(t.Context(), log, timeOf(6), logread.SearchBytes, func(f protocol.Frame) bool {
		frames = append(frames, f.Header().Offset())
		return f.Header().Offset() == 2
	}))
	require.Equal(t, []uint64{5, 6, 4, 7, 2}, frames)
}

func TestEachSideOfASearchHasHalfOfItsLimit(t *testing.T) {
	const large = logread.SearchBytes / 4
	log := logOf(t, 0, 0, large, large, 0, 0, 0, 0, 0, 0)
	want := []uint64{3, 4, 2, 5, 6, 7, 8, 9}
	var records, frames []uint64
	require.NoError(t, logread.ScanRecordsNear(t.Context(), log, timeOf(4), func(r *protocol.Record) bool {
		records = append(records, r.Offset)
		return false
	}))
	require.Equal(t, want, records)

	require.NoError(t, logread.ScanFramesNear(t.Context(), log, timeOf(4), logread.SearchBytes, func(f protocol.Frame) bool {
		frames = append(frames, f.Header().Offset())
		return false
	}))
	require.Equal(t, want, frames)
}

func TestASearchReadsNothingMoreOnceItsContextEnds(t *testing.T) {
	const messages, readsBeforeEnd = 100, 20
	log := logOf(t, make([]int, messages)...)
	for name, search := range map[string]func(context.Context, func(*protocol.Record) bool) error{
		"near": func(ctx context.Context, match func(*protocol.Record) bool) error {
			return logread.ScanRecordsNear(ctx, log, timeOf(messages/2), match)
		},
		"newest": func(ctx context.Context, match func(*protocol.Record) bool) error {
			return logread.ScanNewestRecords(ctx, log, logread.Range{To: messages}, match)
		},
	} {
		ctx, cancel := context.WithCancel(t.Context())
		reads := 0
		err := search(ctx, func(*protocol.Record) bool {
			if reads++; reads == readsBeforeEnd {
				cancel()
			}
			return false
		})
		cancel()
		require.ErrorIs(t, err, context.Canceled, name)
		require.Equal(t, readsBeforeEnd, reads, name)
	}
}

func TestAScanOfRangesDoesNotBeginOnceItsContextHasEnded(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	all := logindex.Range{First: 1, Last: 1}
	_, err := logread.ScanRanges(ctx, logOf(t, 0), []logindex.Range{all}, all, func(protocol.Frame) (bool, error) { return true, nil })
	require.ErrorIs(t, err, context.Canceled)
}
