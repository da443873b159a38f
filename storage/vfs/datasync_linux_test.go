package vfs

import (
	"os"
	"path/filepath"
	"reflect"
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

func TestFlushesHoldHalfOfTheProcessors(t *testing.T) {
	for processors, want := range map[int]int32{1: 1, 2: 1, 3: 1, 8: 4} {
		require.Equal(t, want, newFlusher(processors).maxHolding)
	}
	// The two calls differ only in their timing.
	require.Equal(t, reflect.ValueOf(fdatasyncHolding).Pointer(), reflect.ValueOf(flushes.holding).Pointer())
	require.Equal(t, reflect.ValueOf(fdatasyncReleasing).Pointer(), reflect.ValueOf(flushes.releasing).Pointer())
}

func TestInterruptedFlushIsRepeated(t *testing.T) {
	results := []syscall.Errno{syscall.EINTR, syscall.EIO}
	f := newFlusher(1)
	f.holding = func(uintptr) (errno syscall.Errno) {
		errno, results = results[0], results[1:]
		return errno
	}
	require.ErrorIs(t, f.flush(0), syscall.EIO)
	require.Zero(t, f.running.Load())
}

func TestOverlappingFlushesReportTheirOwnResults(t *testing.T) {
	const badDescriptor = ^uintptr(0)
	file, err := os.Create(filepath.Join(t.TempDir(), "segment"))
	require.NoError(t, err)
	defer file.Close()
	require.ErrorIs(t, (&osFile{fd: -1}).Sync(), syscall.EBADF)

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
