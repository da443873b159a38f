package backup

import (
	"bytes"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage"
)

func TestOnlyAnArchiveOnTheBrokersDiskIsFlushedInSteps(t *testing.T) {
	dir := t.TempDir()
	f, err := os.Create(filepath.Join(dir, "archive"))
	require.NoError(t, err)
	defer f.Close()
	require.IsType(t, &storage.SpreadWriter{}, spreadIfShared(f, dir))
	require.Same(t, f, spreadIfShared(f, "/dev"), "another file system")
	require.Same(t, f, spreadIfShared(f, ""), "a cluster")
}

// slowFile records its size at each flush.
type slowFile struct {
	bytes.Buffer
	flushed []int
	busy    time.Duration
	err     error
}

func (f *slowFile) Sync() error {
	time.Sleep(time.Millisecond)
	f.busy += time.Millisecond
	f.flushed = append(f.flushed, f.Len())
	return f.err
}

func TestFlushesInStepsPauseAndReportErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, began := &slowFile{}, time.Now()
		w := storage.SpreadWriter{File: f, Now: func() int64 { return time.Now().UnixNano() }}
		half := make([]byte, 512<<10)
		for range 5 {
			_, err := w.Write(half)
			require.NoError(t, err)
		}
		require.Equal(t, []int{1 << 20, 2 << 20}, f.flushed)
		require.Equal(t, 2*f.busy, time.Since(began))

		f.err = syscall.EIO
		_, err := w.Write(half)
		require.ErrorIs(t, err, syscall.EIO)
	})
}
