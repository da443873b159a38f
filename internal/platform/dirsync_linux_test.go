package platform

import (
	"os"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOnlyAMissingDirectoryFsyncIsTolerated(t *testing.T) {
	dir, err := os.Open("/proc")
	require.NoError(t, err)
	require.ErrorIs(t, dir.Sync(), syscall.EINVAL, "procfs has no fsync")
	require.NoError(t, SyncDir(dir))
	require.NoError(t, dir.Close())
	require.ErrorIs(t, SyncDir(dir), os.ErrClosed)
}
