package platform

import (
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMakeAllRepeatsASyncThatFailed(t *testing.T) {
	for _, failing := range []string{".", "a"} {
		root := t.TempDir()
		dir, failing := filepath.Join(root, "a", "b"), filepath.Join(root, failing)
		require.ErrorIs(t, makeAll(dir, func(dir string) error {
			if dir == failing {
				return syscall.EIO
			}
			return nil
		}), syscall.EIO)

		var synced []string
		require.NoError(t, makeAll(dir, func(dir string) error {
			synced = append(synced, dir)
			return nil
		}))
		require.Contains(t, synced, failing)
		require.DirExists(t, dir)
	}
}

func TestMakeAllAcceptsADirectoryWhoseParentIsOutOfReach(t *testing.T) {
	for _, refusal := range []error{syscall.EACCES, syscall.EROFS} {
		require.NoError(t, makeAll(t.TempDir(), func(string) error { return refusal }))
	}
}
