package storage

import (
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

// inIdlingStore runs test with one log whose activity is sampled every second.
func inIdlingStore(t *testing.T, test func(*testing.T, *busyStore, *Log)) {
	synctest.Test(t, func(t *testing.T) {
		b := newBusyStore(t, 1, StoreOptions{WriteBehindInterval: time.Second})
		test(t, b, b.logs[0])
	})
}

// opensClean reports whether a start after a power cut would open the first log without a scan.
func (b *busyStore) opensClean() bool {
	b.t.Helper()
	s := openStore(b.t, b.powerCut(), newClock())
	defer stop(s)
	l, report, err := s.OpenLog(sharedDir(0), LogOptions{})
	require.NoError(b.t, err)
	require.Equal(b.t, b.logs[0].Durable(), l.Written())
	return report.Clean
}

func TestIdleThresholdGrowsForALogThatIsReopenedAndFallsBack(t *testing.T) {
	inIdlingStore(t, func(t *testing.T, b *busyStore, _ *Log) {
		requireIdleAfter := func(threshold time.Duration) {
			t.Helper()
			b.round(10, true)
			elapse(threshold)
			require.False(t, b.opensClean())
			elapse(2 * time.Second)
			require.True(t, b.opensClean())
		}
		for _, threshold := range []time.Duration{idleAfter, 4 * idleAfter, 16 * idleAfter, maxIdleAfter, maxIdleAfter} {
			requireIdleAfter(threshold)
		}
		elapse(maxIdleAfter)
		requireIdleAfter(idleAfter)
	})
}

func TestIdleLogKeepsItsFilesWhileItIsRead(t *testing.T) {
	inIdlingStore(t, func(t *testing.T, b *busyStore, l *Log) {
		for range 4 {
			readAll(t, l, 0, 1<<20)
			elapse(idleAfter / 2)
			require.EqualValues(t, 1, b.Stats().OpenSegments)
		}
		require.True(t, b.opensClean())
		elapse(idleAfter)
		require.Zero(t, b.Stats().OpenSegments)
	})
}

func TestAppendJustBeforeALogIsMadeIdleKeepsItActive(t *testing.T) {
	inBusyStore(t, 1, func(t *testing.T, b *busyStore) {
		l := b.logs[0]
		require.False(t, l.isIdle(time.Second))
		require.True(t, l.isIdle(time.Second+idleAfter))
		b.round(10, true)
		l.makeIdle(time.Second + idleAfter)
		require.False(t, b.opensClean())
	})
}

func TestLogThatCannotRecordItsIdleEndStaysUsable(t *testing.T) {
	for failure, reports := range map[error]uint64{syscall.EIO: 1, syscall.ENOSPC: 0} {
		inIdlingStore(t, func(t *testing.T, b *busyStore, l *Log) {
			b.failOn(vfs.OpCreate, manifestName, failure)
			elapse(idleAfter * 3 / 2)
			require.Equal(t, reports, b.Stats().Errors)
			b.failNothing()
			b.round(10, true)
			b.requireAll(b.powerCut())
			elapse(5 * idleAfter)
			require.True(t, b.opensClean())
		})
	}
}

func TestFailedFlushOfAnIdleLogStopsIt(t *testing.T) {
	for failure, want := range map[error]error{syscall.EIO: ErrFailed, syscall.EMFILE: nil} {
		inIdlingStore(t, func(t *testing.T, b *busyStore, l *Log) {
			b.failOn(vfs.OpTruncate, walSuffix, failure)
			elapse(idleAfter * 3 / 2)
			b.failNothing()
			require.False(t, b.opensClean())
			require.ErrorIs(t, tryAppend(t, l, 10), want)
		})
	}
}

func TestLogThatCannotBecomeIdleWaitsBeforeItTriesAgain(t *testing.T) {
	inIdlingStore(t, func(t *testing.T, b *busyStore, _ *Log) {
		b.failOn(vfs.OpTruncate, walSuffix, syscall.EMFILE)
		elapse(idleAfter * 3 / 2)
		require.EqualValues(t, 1, b.Stats().Errors)
		b.failNothing()
		elapse(idleAfter)
		require.True(t, b.opensClean())
	})
}

func TestRecoveredLogBecomesCleanWithoutAnAppend(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stored := newStoredLog(t, false)
		s, err := tryStore(t, stored.Mem, StoreOptions{Now: newClock().now, WriteBehindInterval: time.Second})
		require.NoError(t, err)
		_, _, err = s.OpenLog(testDir, LogOptions{})
		require.NoError(t, err)
		elapse(2 * idleAfter)
		_, report := quietLog(t, stored.CrashClean(), LogOptions{})
		require.True(t, report.Clean)
	})
}
