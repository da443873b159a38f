package vfs

import (
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestOverlappingFlushesReportTheirOwnResults(t *testing.T) {
	file, err := os.Create(filepath.Join(t.TempDir(), "segment"))
	require.NoError(t, err)
	defer file.Close()
	good, bad := &osFile{fd: int(file.Fd())}, &osFile{fd: -1}
	require.ErrorIs(t, bad.datasync(), syscall.EBADF)

	runningFlushes.Add(1) // every flush overlaps this one
	var group sync.WaitGroup
	for range 8 {
		group.Go(func() {
			for range 10 {
				assert.NoError(t, good.datasync())
				assert.ErrorIs(t, bad.datasync(), syscall.EBADF)
				runtime.GC() // scans the stacks of the other flushes
			}
		})
	}
	group.Wait()
	require.Zero(t, runningFlushes.Add(-1))
}
