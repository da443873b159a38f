package storage

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

// A group commit is told with all frames that it made durable, and each frame once.
func TestFlushReportsTheFramesThatItMadeDurable(t *testing.T) {
	var mu sync.Mutex
	var frames []uint64
	var now atomic.Int64
	s, err := tryStore(t, vfs.NewMem(), StoreOptions{Now: func() int64 { return now.Add(1000) }, WriteBehindInterval: time.Hour,
		OnFlush: func(n uint64, took int64) {
			mu.Lock()
			defer mu.Unlock()
			require.Positive(t, took)
			frames = append(frames, n)
		}})
	require.NoError(t, err)
	l, _, err := s.OpenLog(testDir, LogOptions{})
	require.NoError(t, err)
	appendRun(t, l, runOf(t, 3, 2, 100, 1))
	appendRun(t, l, runOf(t, 4, 1, 100, 2))
	require.Positive(t, s.Stats().Unsynced)
	require.NoError(t, l.Sync(context.Background()))
	mu.Lock()
	require.Equal(t, []uint64{7}, frames)
	mu.Unlock()
	st := s.Stats()
	require.Zero(t, st.Unsynced)
	require.Zero(t, st.SyncRunning)
	require.Equal(t, uint64(1), st.Syncs)
	require.NoError(t, l.Sync(context.Background()), "there is nothing to flush")
	require.Len(t, frames, 1)
	require.NoError(t, l.Close())
	require.NoError(t, s.Close())
}

// stuckDisk is a disk whose syncs of logs do not return before they are let go.
type stuckDisk struct {
	*vfs.Mem
	armed       atomic.Bool // the next sync is the one that is stuck
	begun, free chan struct{}
	freeLater   chan struct{} // if it is set, later syncs of the same file wait until it is closed
}

type stuckFile struct {
	vfs.File
	disk     *stuckDisk
	wasStuck atomic.Bool
}

func (d *stuckDisk) wrap(f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return &stuckFile{File: f, disk: d}, nil
}

func (d *stuckDisk) Create(name string) (vfs.File, error)    { return d.wrap(d.Mem.Create(name)) }
func (d *stuckDisk) OpenWrite(name string) (vfs.File, error) { return d.wrap(d.Mem.OpenWrite(name)) }

func (f *stuckFile) Sync() error {
	if f.wasStuck.Load() && f.disk.freeLater != nil {
		<-f.disk.freeLater
	}
	if f.disk.armed.Swap(false) {
		f.wasStuck.Store(true)
		close(f.disk.begun)
		<-f.disk.free
	}
	return f.File.Sync()
}

func TestAppendsContinueWhileACheckpointFlushesTheLog(t *testing.T) {
	disk := &stuckDisk{Mem: vfs.NewMem(), begun: make(chan struct{}), free: make(chan struct{})}
	disk.freeLater = make(chan struct{}) // the worker that reports the first flush also starts a second one
	s, err := tryStore(t, disk, StoreOptions{Now: func() int64 { return 1 }, WriteBehindInterval: time.Hour})
	require.NoError(t, err)
	l, _, err := s.OpenLog(testDir, LogOptions{})
	require.NoError(t, err)
	first, err := l.Append([]Entry{{Run: runOf(t, 1, 1, 100, 1)}}, false)
	require.NoError(t, err)
	done := make(chan error, 1)
	disk.armed.Store(true)
	go func() { done <- l.SaveCheckpoint(first.Index, []byte("state")) }()
	<-disk.begun
	_, err = l.Append([]Entry{{Run: runOf(t, 1, 1, 100, 2)}}, false)
	require.NoError(t, err)
	close(disk.free)
	err = <-done
	durable := l.Durable()
	close(disk.freeLater)
	require.NoError(t, err)
	require.Equal(t, first, durable, "the flush began before the second append")
	require.NoError(t, l.Close())
	require.NoError(t, s.Close())
}

func TestFlushThatHangsShowsInStats(t *testing.T) {
	disk := &stuckDisk{Mem: vfs.NewMem(), begun: make(chan struct{}), free: make(chan struct{})}
	var now atomic.Int64
	now.Store(1)
	s, err := tryStore(t, disk, StoreOptions{Now: now.Load, WriteBehindInterval: time.Hour})
	require.NoError(t, err)
	l, _, err := s.OpenLog(testDir, LogOptions{})
	require.NoError(t, err)
	run := runOf(t, 1, 1, 100, 1)
	_, err = l.Append([]Entry{{Run: run}}, false)
	require.NoError(t, err)
	done := make(chan error, 1)
	disk.armed.Store(true)
	go func() { done <- l.Sync(context.Background()) }()
	<-disk.begun
	now.Add(int64(7 * time.Second))
	require.Equal(t, int64(7*time.Second), s.Stats().SyncRunning)
	close(disk.free)
	require.NoError(t, <-done)
	require.Zero(t, s.Stats().SyncRunning)
	require.NoError(t, l.Close())
	require.NoError(t, s.Close())
}

func TestFlushHappensWithoutARequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, err := tryStore(t, vfs.NewMem(), StoreOptions{Now: newClock().now})
		require.NoError(t, err)
		l, _, err := s.OpenLog(testDir, LogOptions{})
		require.NoError(t, err)
		for i := range uint64(3) {
			appendRun(t, l, runOf(t, 1, 1, 10, i))
			require.Eventually(t, func() bool { return l.Durable() == l.Written() }, time.Minute, time.Millisecond)
		}
	})
}
