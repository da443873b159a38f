package storage

import (
	"math"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/ends"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// tryAppend appends one message of about size bytes.
func tryAppend(t *testing.T, l *Log, size int) error {
	_, err := l.Append([]Entry{{Run: runOf(t, 1, 1, size, 0)}}, false)
	return err
}

func TestClosedLogRefusesEveryChange(t *testing.T) {
	l, _ := newStoredLog(t, true).open()
	require.NoError(t, l.Close())
	require.ErrorIs(t, tryAppend(t, l, 10), ErrClosed)
	require.ErrorIs(t, l.Sync(t.Context()), ErrClosed)
	require.ErrorIs(t, l.Seal(), ErrClosed)
	require.ErrorIs(t, l.TruncateFrom(12), ErrClosed)
	require.ErrorIs(t, l.Close(), ErrClosed)
	_, err := l.Seek(0)
	require.ErrorIs(t, err, ErrClosed)
}

func TestAppendStampsTheSegmentStartAndTheDurableIndex(t *testing.T) {
	l, _ := quietLog(t, vfs.NewMem(), LogOptions{})
	durably(t, l, 2)
	appendRun(t, l, runOf(t, 2, 1, 10, 0))
	require.NoError(t, l.Seal())
	appendRun(t, l, runOf(t, 2, 1, 10, 0))
	for i, settled := range []uint64{0, 1, 2, 2, 4, 4} {
		f, err := l.ReadFrame(uint64(i+1), nil)
		require.NoError(t, err)
		require.Equal(t, settled, f.Settled())
		require.Equal(t, i%4 == 0, f.StampFlags()&protocol.StampSegmentStart != 0)
	}
}

func TestLastBeginIsTheNewestTransactionStart(t *testing.T) {
	l, _ := quietLog(t, vfs.NewMem(), LogOptions{})
	for _, c := range []struct {
		op   protocol.ControlOpcode
		want uint64
	}{{protocol.ControlNoop, 0}, {protocol.ControlTxnBegin, 2}, {protocol.ControlNoop, 2}, {protocol.ControlTxnBegin, 4}} {
		_, err := appendControl(l, protocol.AppendControl(nil, c.op, nil, nil), false)
		require.NoError(t, err)
		require.Equal(t, c.want, l.LastBegin())
	}
}

func TestSizeAroundSplitsTheLogAtTheSegmentOfAnOffset(t *testing.T) {
	s := newStoredLog(t, true)
	l, _ := s.open()
	durably(t, l, 1)
	for offset, frames := range map[uint64][2]int64{0: {4, 9}, 3: {4, 9}, 4: {4, 5}, 8: {5, 0}, 13: {5, 0}} {
		segment, later := l.SizeAround(offset)
		require.Equal(t, frames, [2]int64{segment / s.frame, later / s.frame}, "offset %d", offset)
	}
}

func TestSegmentIsSealedBeforeItsOffsetsOverflowTheIndex(t *testing.T) {
	l, _ := quietLog(t, vfs.NewMem(), LogOptions{})
	durably(t, l, 1)
	require.NoError(t, l.Prepare(Growth{Records: math.MaxUint32 - 1}))
	require.Zero(t, l.Sealed())
	require.NoError(t, l.Prepare(Growth{Records: math.MaxUint32}))
	require.EqualValues(t, 1, l.Sealed())
}

func TestShortWriteIsRemovedOrStopsTheLog(t *testing.T) {
	for truncation, want := range map[error]error{nil: ErrRefused, syscall.EIO: ErrFailed} {
		inBusyStore(t, 1, func(t *testing.T, b *busyStore) {
			l := b.logs[0]
			end := l.Written()
			b.on(func(op vfs.Op) error {
				switch op.Kind {
				case vfs.OpWritev:
					return vfs.ShortWrite{N: int(op.Size) - 1, Err: syscall.EIO}
				case vfs.OpTruncate:
					return truncation
				}
				return nil
			})
			_, err := l.Append([]Entry{{Run: runOf(t, 2, 1, 10, 0)}}, false)
			require.ErrorIs(t, err, want)
			require.Equal(t, end, l.Written())
			b.failNothing()
			if truncation != nil {
				require.ErrorIs(t, tryAppend(t, l, 10), ErrFailed)
				return
			}
			afterPowerCuts(b.disk, func(image *vfs.Mem) { b.requireAll(image) })
			require.NoError(t, tryAppend(t, l, 10))
		})
	}
}

func TestSealingAndClosingReleasePreallocatedSpace(t *testing.T) {
	for _, finish := range []func(*Log) error{(*Log).Seal, (*Log).Close} {
		inBusyStore(t, 1, func(t *testing.T, b *busyStore) {
			l := b.logs[0]
			name, size := l.active.path(), l.writtenMark().pos
			before, err := b.disk.Stat(name)
			require.NoError(t, err)
			require.Greater(t, before.Size, size)
			require.NoError(t, finish(l))
			after, err := b.disk.Stat(name)
			require.NoError(t, err)
			require.Equal(t, size, after.Size)
		})
	}
}

func TestFailureToRecordAnEndIsReportedOncePerSeries(t *testing.T) {
	inBusyStore(t, 1, func(t *testing.T, b *busyStore) {
		for series := range uint64(2) {
			b.failOn(vfs.OpWrite, ends.Name, syscall.EIO)
			b.round(10, true)
			b.round(10, true)
			b.requireDurable()
			require.Equal(t, series+1, b.Stats().Errors)
			b.failNothing()
			b.round(10, true)
			recorded, err := recordedEnd(b.disk, sharedDir(0))
			require.NoError(t, err)
			require.Equal(t, b.logs[0].Durable(), recorded)
		}
		require.NoError(t, b.logs[0].Close())
		recorded, err := recordedEnd(b.disk, sharedDir(0))
		require.NoError(t, err)
		require.Zero(t, recorded, "a clean close frees the slot")
	})
}

func TestStoreWorksWithoutEndsOnAFullDisk(t *testing.T) {
	l, _ := quietLog(t, vfs.Fault(vfs.NewMem(), func(op vfs.Op) error {
		if op.Kind == vfs.OpCreate && op.Name == ends.Name {
			return syscall.ENOSPC
		}
		return nil
	}), LogOptions{})
	appendRun(t, l, runOf(t, 3, 1, 10, 0))
	require.NoError(t, l.TruncateFrom(3))
	require.Len(t, readAll(t, l, 0, 1<<20), 2)
	require.NoError(t, l.Close())
	require.EqualValues(t, 1, l.store.Stats().Errors)
	require.NoError(t, l.store.Close())
}

func TestFailedScanPointIsReportedOnceAndStopsNothing(t *testing.T) {
	for failure, reports := range map[error]uint64{syscall.EIO: 1, syscall.ENOSPC: 0} {
		synctest.Test(t, func(t *testing.T) {
			b := newBusyStore(t, 1, StoreOptions{ScanPointBytes: 32 << 10, WriteBehindInterval: 25 * time.Millisecond})
			b.failOn(vfs.OpCreate, scanPointName, failure)
			for range 3 {
				b.round(20<<10, true)
			}
			elapse(3 * time.Second)
			require.Equal(t, reports, b.Stats().Errors)

			b.failNothing()
			b.round(40<<10, true)
			elapse(time.Second)
			afterPowerCuts(b.disk, func(image *vfs.Mem) {
				s, err := tryStore(t, image, b.opts)
				require.NoError(t, err)
				_, report, err := s.OpenLog(sharedDir(0), LogOptions{})
				require.NoError(t, err)
				require.LessOrEqual(t, report.ScannedFrames, int64(2))
			})
		})
	}
}

func TestAppendInABurstDoesNotWaitForTheJournalsCreation(t *testing.T) {
	inBusyStore(t, 1, func(t *testing.T, b *busyStore) {
		other, _, err := b.OpenLog(sharedDir(1), LogOptions{})
		require.NoError(t, err)
		b.logs = append(b.logs, other)
		b.round(10, true)
		b.startBursts()
		begun, release := b.holdFlushes()
		for range journalAfter {
			b.round(10, false)
		}
		require.Positive(t, begun.Load())
		release()
		b.round(10, true)
		require.Positive(t, b.Stats().JournalWrites)
		b.requireAll(b.powerCut())
	})
}

func TestCreationOfTheJournalIsRetriedAfterAnInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBusyStore(t, 1, StoreOptions{WriteBehindInterval: time.Second})
		other, _, err := b.OpenLog(sharedDir(1), LogOptions{})
		require.NoError(t, err)
		b.logs = append(b.logs, other)
		b.fail(vfs.OpCreate)
		for range journalAfter {
			b.round(10, true)
		}
		b.requireDurable()
		require.EqualValues(t, 1, b.Stats().Errors)
		b.failNothing()
		elapse(checkpointAfter)
		b.round(10, true)
		require.Positive(t, b.Stats().JournalWrites)
	})
}
