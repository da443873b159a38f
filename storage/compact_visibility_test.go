package storage

import (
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
		if compacting != nil && op.Kind == vfs.OpRename {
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
