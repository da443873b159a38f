package replica

import (
	"errors"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage"
)

func TestDamageAndFullDisksNeedNoRestart(t *testing.T) {
	require.False(t, needsRestart(lostError("its directory is missing")))
	require.False(t, needsRestart(storage.ErrNoSpace))
	require.False(t, needsRestart(syscall.EDQUOT))
	require.True(t, needsRestart(storage.ErrRefused))
	require.True(t, needsRestart(errors.Join(storage.ErrFailed, syscall.ENOSPC)))
}
