package storage

import (
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/diskwatch"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestRangeRefusesFramesWhoseReadHasFailed(t *testing.T) {
	var failing atomic.Bool
	disk := diskwatch.New(vfs.Fault(vfs.NewMem(), func(op vfs.Op) error {
		if failing.Load() && op.Kind == vfs.OpRead {
			return syscall.EIO
		}
		return nil
	}))
	replica, _, err := openStore(t, disk, newClock()).OpenReplica("p", LogOptions{}, func() {})
	require.NoError(t, err)
	r := testReplica{Replica: replica, t: t}
	r.lead(1, 3)
	failing.Store(true)
	section, _, err := r.Range(1, 3, 1<<20)
	require.NoError(t, err)
	_, err = section.File().ReadAt(make([]byte, section.Size), section.Pos())
	section.Release()
	require.ErrorIs(t, err, syscall.EIO)

	_, _, err = r.Range(1, 3, 1<<20)
	require.ErrorIs(t, err, syscall.EIO)
	failing.Store(false)
	require.NotEmpty(t, r.bytesOf(1, 3, 1<<20))
}
