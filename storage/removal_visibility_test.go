package storage

import (
	"math"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

// Readers get a compacted segment only once the manifest lists it. Otherwise its removed records would return after a
// crash.
func TestNoRecordThatReadersMissReturnsAfterACrashInACompaction(t *testing.T) {
	type moment struct {
		readable int // records
		image    *vfs.Mem
	}
	var moments []moment
	var compacting *Log
	disk, clock, options := vfs.NewMem(), newClock(), LogOptions{SegmentBytes: 64 << 10}
	fsys := vfs.Fault(disk, func(op vfs.Op) error {
		if op.Kind == vfs.OpRename && compacting != nil {
			moments = append(moments, moment{len(recordsOf(t, rawFrames(t, compacting))), kill(t, disk)})
		}
		return nil
	})
	_, l, _ := testLog(t, fsys, clock, options)
	newKeyedLog(1, 60).fill(t, l, 300)
	require.NoError(t, l.Sync(t.Context()))
	compacting = l
	require.Positive(t, compact(t, l, CompactOptions{}).Rewritten)
	compacting = nil

	require.NotEmpty(t, moments)
	for i, m := range moments {
		_, recovered, _ := testLog(t, m.image, clock, options)
		require.LessOrEqual(t, len(recordsOf(t, rawFrames(t, recovered))), m.readable, "a crash before rename %d", i)
	}
}

func TestReadersKeepArchivedSegmentsUntilTheirRemovalIsDurable(t *testing.T) {
	var starts []uint64 // that readers saw while ARCHIVE was written
	var removing *Log
	fsys := vfs.Fault(vfs.NewMem(), func(op vfs.Op) error {
		if op.Kind == vfs.OpRename && removing != nil {
			starts = append(starts, removing.History().Start())
		}
		return nil
	})
	_, l, _ := testLog(t, fsys, newClock(), LogOptions{SegmentBytes: 4 << 10, Archive: true, ArchiveBytes: 4 << 10})
	for range 6 {
		appendRun(t, l, runOf(t, 1, 1, 3<<10, 1))
	}
	_, err := l.Retain(0, 4<<10, math.MaxUint64)
	require.NoError(t, err)
	removing = l
	_, err = l.RetainArchive()
	require.NoError(t, err)
	removing = nil

	require.Positive(t, l.History().Start())
	require.Zero(t, slices.Max(starts))
}
