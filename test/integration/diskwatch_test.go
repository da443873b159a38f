package integration

import (
	"log/slog"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/diskwatch"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// watched is a started Disk with one segment.
type watched struct {
	*diskwatch.Disk
	file  vfs.File
	fault atomic.Pointer[func() error] // precedes every call
	log   system.Output
}

const segment = "log/0.wal"

func watch(t *testing.T) *watched {
	w := new(watched)
	w.fail(nil)
	w.Disk = diskwatch.New(vfs.Fault(vfs.NewMem(), func(vfs.Op) error { return (*w.fault.Load())() }))
	require.NoError(t, w.MkdirAll("log"))
	var err error
	w.file, err = w.Create(segment)
	require.NoError(t, err)
	require.NoError(t, w.file.Truncate(100))
	t.Cleanup(w.Start(slog.New(slog.NewTextHandler(&w.log, nil))))
	return w
}

func (w *watched) fail(err error) { w.fault.Store(new(func() error { return err })) }

// block holds every call until the result is closed. Then they fail.
func (w *watched) block() chan struct{} {
	free := make(chan struct{})
	w.fault.Store(new(func() error {
		<-free
		return syscall.EIO
	}))
	return free
}

func (w *watched) read() error { return errorOf(w.file.ReadAt(make([]byte, 10), 0)) }

func errorOf[T any](_ T, err error) error { return err }

// Guarantee: a failing disk is reported, and loses no acknowledged message.
func TestCallsAreReportedInTime(t *testing.T) {
	for name, call := range map[string]func(*watched) error{
		"Open":      func(w *watched) error { return errorOf(w.Open(segment)) },
		"OpenWrite": func(w *watched) error { return errorOf(w.OpenWrite(segment)) },
		"Create":    func(w *watched) error { return errorOf(w.Create("new")) },
		"MkdirAll":  func(w *watched) error { return w.MkdirAll("new") },
		"Rename":    func(w *watched) error { return w.Rename(segment, "new") },
		"Remove":    func(w *watched) error { return w.Remove(segment) },
		"RemoveAll": func(w *watched) error { return w.RemoveAll("log") },
		"ReadDir":   func(w *watched) error { return errorOf(w.ReadDir("log")) },
		"Stat":      func(w *watched) error { return errorOf(w.Stat("log")) },
		"SyncDir":   func(w *watched) error { return w.SyncDir("log") },
		"ReadAt":    (*watched).read,
		"WriteAt":   func(w *watched) error { return errorOf(w.file.WriteAt([]byte{1}, 0)) },
		"WritevAt":  func(w *watched) error { return errorOf(w.file.WritevAt([][]byte{{1}}, 0)) },
		"Sync":      func(w *watched) error { return w.file.Sync() },
		"Truncate":  func(w *watched) error { return w.file.Truncate(0) },
		"Allocate":  func(w *watched) error { return w.file.Allocate(0, 1) },
		"Close":     func(w *watched) error { return w.file.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				w := watch(t)
				free, result := w.block(), make(chan error)
				go func() { result <- call(w) }()
				testenv.Sleep(7 * time.Second)
				require.Equal(t, 7*time.Second, w.Status().Oldest.Age)
				require.Equal(t, 1, strings.Count(w.log.String(), "a disk call is blocked"))
				close(free)
				require.ErrorIs(t, <-result, syscall.EIO)
				w.fail(nil)
				require.Equal(t, syscall.EIO, w.Status().Recent.Errno)
				testenv.Sleep(time.Second)
				require.Contains(t, w.log.String(), "a disk call failed")
				testenv.Sleep(30 * time.Second)
				require.Equal(t, diskwatch.Status{Failures: 1}, w.Status())
				require.Zero(t, strings.Count(w.log.String(), "cannot be read"), "one failure is no damage")
			})
		})
	}
}

func TestAnswersOfAWorkingDiskAreNoDamage(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		w := watch(t)
		for _, err := range []error{syscall.ENOENT, syscall.EEXIST, syscall.ENOTEMPTY, syscall.ENOSPC, syscall.ENOSYS, syscall.ENOTDIR} {
			w.fail(err)
			require.ErrorIs(t, w.read(), err)
		}
		w.fail(syscall.EPERM)
		require.Error(t, w.file.DropCache())
		require.Zero(t, w.Status())
		w.fail(syscall.EMFILE)
		require.False(t, diskwatch.IsReadError(errorOf(w.Open(segment))))
	})
}

func TestSegmentIsUnreadableUntilItIsReadOrGone(t *testing.T) {
	for _, end := range []func(*watched) error{
		func(w *watched) error { return w.Rename("log", "aside") },
		func(w *watched) error { return w.Remove(segment) },
		func(w *watched) error {
			defer testenv.Sleep(30 * time.Second)
			return w.file.Truncate(0)
		},
		func(*watched) error {
			testenv.Sleep(30 * time.Second)
			return nil
		},
	} {
		testenv.Run(t, func(t *testing.T) {
			w := watch(t)
			w.fail(syscall.EIO)
			require.NoError(t, diskwatch.Check(w.file, 0, 10), "a sound file is not read twice")
			require.Error(t, w.read())
			require.ErrorIs(t, diskwatch.Check(w.file, 0, 10), syscall.EIO)
			testenv.Sleep(5 * time.Minute)
			require.ErrorIs(t, w.Unreadable("log"), syscall.EIO)
			w.fail(nil)
			require.NoError(t, end(w))
			require.NoError(t, w.Unreadable("log"))
		})
	}
}

func TestProbeWithoutADescriptorDecidesNothing(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		w := watch(t)
		w.fail(syscall.EIO)
		require.Error(t, w.read())
		w.fail(syscall.EMFILE)
		testenv.Sleep(time.Minute)
		require.NoError(t, w.Unreadable("log"))
		for _, err := range []error{syscall.EIO, syscall.EMFILE} {
			w.fail(err)
			testenv.Sleep(time.Minute)
			require.ErrorIs(t, w.Unreadable("log"), syscall.EIO)
		}
	})
}

func TestNoReadFollowsABlockedOne(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		w := watch(t)
		defer close(w.block())
		go w.read()
		testenv.Sleep(7 * time.Second)
		require.ErrorContains(t, diskwatch.Check(w.file, 9, 10), "blocked for 7s")
		require.NoError(t, diskwatch.Check(w.file, 10, 10))
	})
}

func TestTimingACallAllocatesNothing(t *testing.T) {
	f, err := diskwatch.New(vfs.NewMem()).Create("0.wal")
	require.NoError(t, err)
	require.Zero(t, testing.AllocsPerRun(1000, func() { err = diskwatch.Begin(f, diskwatch.Read, 0, 1).End(diskwatch.Check(f, 0, 1)) }))
	require.NoError(t, err)
}

func BenchmarkTimingACall(b *testing.B) {
	f, err := diskwatch.New(vfs.NewMem()).Create("0.wal")
	for b.Loop() {
		err = diskwatch.Begin(f, diskwatch.Read, 0, 1).End(err)
	}
	require.NoError(b, err)
}
