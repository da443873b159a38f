package vfs

import (
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOSIgnoresRefusedHints(t *testing.T) {
	for _, errno := range []syscall.Errno{syscall.EINVAL, syscall.EPERM, syscall.ESPIPE} {
		require.NoError(t, hint(errno))
	}
	require.ErrorIs(t, hint(syscall.ENOSPC), syscall.ENOSPC)
}

func TestOSCopiedMappingIsPrivate(t *testing.T) {
	fsys, _ := openOS(t)
	f := create(t, fsys, "f", "0123456789")
	m, err := f.(*osFile).copyMapping(8)
	require.NoError(t, err)
	m.Bytes()[0] = 'x'
	require.Equal(t, "x1234567", string(m.Bytes()))
	require.Equal(t, "0123456789", content(t, fsys, "f"))
	require.NoError(t, m.Close())
}
