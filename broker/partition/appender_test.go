package partition

import (
	"log/slog"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestOffsetCommitsAloneCauseACheckpoint(t *testing.T) {
	p := openPartition(t)
	p.rt.CheckpointBytes = 64 // one is due after 4 KiB
	_, err := p.Append([]storage.Entry{batchOf(t, protocol.Prelude{})}, true)
	require.NoError(t, err)
	for i := range uint64(20) {
		require.NoError(t, p.groups.Commit(t.Context(), strings.Repeat("g", protocol.MaxGroup), i%2))
	}
	p.rt.MaintainUrgent(t.Context())
	index, _, err := p.Log().LoadCheckpoint()
	require.NoError(t, err)
	require.Equal(t, p.Log().Written().Index, index)
}

func TestADelayedPublishWithoutSpaceIsLogged(t *testing.T) {
	var full atomic.Bool
	p := openPartitionOn(t, vfs.Fault(vfs.NewMem(), func(op vfs.Op) error {
		if full.Load() && (op.Kind == vfs.OpWrite || op.Kind == vfs.OpWritev) {
			return syscall.ENOSPC
		}
		return nil
	}))
	var logged strings.Builder
	p.rt.Log = slog.New(slog.NewTextHandler(&logged, nil))
	p.rt.Held = func() (partitions, bytes uint64) { return 1, 42 }
	schedule := func() error {
		_, _, err := p.Schedule(batchOf(t, protocol.Prelude{Flags: protocol.FlagDeliverAt, DeliverAt: uint64(time.Hour)}).Run, false)
		return err
	}

	full.Store(true)
	err := schedule()
	full.Store(false)
	require.ErrorIs(t, err, storage.ErrNoSpace)
	require.Regexp(t, "append refused.*retention_held_bytes=42", logged.String())
	require.EqualValues(t, 1, p.rt.Counts.AppendErrors.Load())

	require.NoError(t, schedule())
	require.Contains(t, logged.String(), "appends succeed again")
}
