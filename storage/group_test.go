package storage

import (
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestLogThatFailsDuringAFlushKeepsItsDurableEnd(t *testing.T) {
	withAndWithoutJournal(t, func(t *testing.T, b *busyStore) {
		l := b.logs[0]
		durable := l.Durable()
		_, release := b.holdFlushes()
		b.round(10, true)
		require.ErrorIs(t, l.fail(syscall.EIO), ErrFailed)
		release()
		require.Equal(t, durable, l.Durable())
	})
}

func TestJournalCheckpointReportsTheEndsThatItMakesDurable(t *testing.T) {
	inBusyStore(t, 2, func(t *testing.T, b *busyStore) {
		var reported End
		b.logs[0].SetOptions(LogOptions{OnDurable: func(end End) { reported = end }})
		b.round(10, false)
		require.NoError(t, b.journal.checkpoint())
		require.Equal(t, b.logs[0].Written(), reported)
		require.EqualValues(t, 1, b.Stats().JournalCheckpoints)
	})
}

func TestStalledJournalIsReportedOnceAndEveryLogIsStillFlushed(t *testing.T) {
	inBusyStore(t, 2, func(t *testing.T, b *busyStore) {
		b.fail(vfs.OpWritev)
		for range 3 {
			b.round(10, true)
			b.requireDurable()
		}
		require.EqualValues(t, 1, b.Stats().Errors)
	})
}

func TestJournalWritesItsRecordsBeforeTheyPileUp(t *testing.T) {
	inBusyStore(t, 2, func(t *testing.T, b *busyStore) {
		before := b.Stats()
		run := runOf(t, 1, 1, smallAppend-200, 0)
		for i := range 64 {
			appendRun(t, b.logs[i%2], run)
		}
		synctest.Wait()
		require.Greater(t, b.Stats().JournalWrites, before.JournalWrites)
		require.Equal(t, before.JournalSyncs, b.Stats().JournalSyncs)
	})
}

func TestFailedLogCannotBeReopenedWhileTheJournalHasItsRecords(t *testing.T) {
	inBusyStore(t, 2, func(t *testing.T, b *busyStore) {
		require.NoError(t, b.logs[1].Close())
		_, _, err := b.OpenLog(sharedDir(1), LogOptions{})
		require.NoError(t, err)

		b.failOn(vfs.OpSync, walSuffix, syscall.EIO)
		require.ErrorIs(t, b.logs[0].Close(), ErrFailed)
		b.failNothing()
		_, _, err = b.OpenLog(sharedDir(0), LogOptions{})
		require.ErrorIs(t, err, ErrFailed)
	})
}
