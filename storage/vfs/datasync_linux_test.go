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

func TestOnlyFlushesBeyondTheLimitReleaseTheirProcessor(t *testing.T) {
	var calls []string
	f := flusher{maxHolding: 2}
	f.holding = func(fd uintptr) syscall.Errno {
		calls = append(calls, "holding")
		require.LessOrEqual(t, len(calls), 2)
		require.NoError(t, f.flush(fd)) // overlaps this one
		return 0
	}
	f.releasing = func(uintptr) syscall.Errno {
		calls = append(calls, "releasing")
		return 0
	}
	require.NoError(t, f.flush(0))
	require.Equal(t, []string{"holding", "holding", "releasing"}, calls)
	require.Zero(t, f.running.Load())
}

func TestOverlappingFlushesReportTheirOwnResults(t *testing.T) {
	const badDescriptor = ^uintptr(0)
	file, err := os.Create(filepath.Join(t.TempDir(), "segment"))
	require.NoError(t, err)
	defer file.Close()
	require.ErrorIs(t, flushes.flush(badDescriptor), syscall.EBADF)

	alwaysReleasing := flusher{releasing: flushes.releasing}
	var group sync.WaitGroup
	for range 8 {
		group.Go(func() {
			for range 10 {
				_, err := file.WriteString("x")
				assert.NoError(t, err)
				assert.NoError(t, alwaysReleasing.flush(file.Fd()))
				assert.ErrorIs(t, alwaysReleasing.flush(badDescriptor), syscall.EBADF)
				runtime.GC() // may scan the stacks of the other flushes
			}
		})
	}
	group.Wait()
}
