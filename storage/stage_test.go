package storage

import (
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// stageOne stages one message of about size bytes.
func stageOne(t *testing.T, l *Log, size int) {
	t.Helper()
	_, err := l.Stage([]Entry{{Run: runOf(t, 1, 1, size, l.Written().Offset)}}, false)
	require.NoError(t, err)
}

func TestAppendAfterAStagedOneWritesBoth(t *testing.T) {
	inBusyStore(t, 1, func(t *testing.T, b *busyStore) {
		stageOne(t, b.logs[0], 10)
		require.EqualValues(t, pageBytes, b.Stats().Buffered)
		b.failOn(vfs.OpWritev, walSuffix, syscall.EIO)
		require.ErrorIs(t, tryAppend(t, b.logs[0], 10), ErrRefused)
		b.failNothing()
		require.NoError(t, tryAppend(t, b.logs[0], 10))
		require.Zero(t, b.Stats().Buffered)
		b.requireAll(b.disk.CrashClean())
	})
}

func TestStagingBeyondAFullBufferLosesNothing(t *testing.T) {
	for _, failure := range []error{nil, syscall.EIO} {
		inBusyStore(t, 1, func(t *testing.T, b *busyStore) {
			const size = bufferBytes/4 - 200
			l := b.logs[0]
			for !l.active.space.Covers(l.writtenMark().pos + 2*bufferBytes) {
				b.round(size, false)
			}
			for range 4 {
				stageOne(t, l, size)
			}
			require.EqualValues(t, bufferBytes, b.Stats().Buffered)
			b.failOn(vfs.OpWritev, walSuffix, failure)
			_, err := l.Stage([]Entry{{Run: runOf(t, 1, 1, size, 0)}}, false)
			require.ErrorIs(t, err, failure)
			b.failNothing()
			require.NoError(t, l.WriteStaged())
			b.requireAll(b.disk.CrashClean())
		})
	}
}

func TestStagedAppendThatCannotBeWrittenStopsTheLog(t *testing.T) {
	for _, closedFirst := range []bool{false, true} {
		inBusyStore(t, 1, func(t *testing.T, b *busyStore) {
			l := b.logs[0]
			stageOne(t, l, 10)
			b.failOn(vfs.OpWritev, walSuffix, syscall.EIO)
			if closedFirst {
				require.ErrorIs(t, l.Close(), ErrFailed)
				require.Zero(t, b.Stats().Buffered)
			}
			require.ErrorIs(t, l.WriteStaged(), ErrFailed)
			_, err := l.State()
			require.ErrorIs(t, err, ErrFailed)
		})
	}
}

// bufferedTestFile returns a file on a real disk with "buffered" in its buffer. Its writes fail while *failure is set.
func bufferedTestFile(t *testing.T, failure *error) (f *bufferedFile, stored func() string) {
	disk, err := vfs.OS(t.TempDir())
	require.NoError(t, err)
	file, err := disk.Create("f")
	require.NoError(t, err)
	f = newBufferedFile(failingWrites{file, failure}, new(Store))
	t.Cleanup(func() {
		_ = f.Close() // a frozen file reports the bytes that it drops
		require.NoError(t, disk.Close())
	})
	require.True(t, f.add([][]byte{[]byte("buffered")}, 0, len("buffered")))
	return f, func() string {
		b, err := sealed.ReadFile(disk, "f")
		require.NoError(t, err)
		return string(b)
	}
}

// failingWrites is a file that keeps its descriptor while its writes fail.
type failingWrites struct {
	vfs.File
	failure *error
}

func (f failingWrites) WritevAt(bufs [][]byte, pos int64) (int, error) {
	if *f.failure != nil {
		return 0, *f.failure
	}
	return f.File.WritevAt(bufs, pos)
}

func TestSendfileGetsNoDescriptorBeforeTheBufferIsWritten(t *testing.T) {
	failure := error(syscall.EIO)
	f, stored := bufferedTestFile(t, &failure)
	_, ok := f.Fd()
	require.False(t, ok)
	failure = nil
	_, ok = f.Fd()
	require.True(t, ok)
	require.Equal(t, "buffered", stored())
}

func TestTruncationAppliesToBufferedBytes(t *testing.T) {
	f, stored := bufferedTestFile(t, new(error))
	require.NoError(t, f.Truncate(3))
	require.NoError(t, f.drain())
	require.Equal(t, "buf", stored())
}

func TestFrozenBufferIsReadableButNeverWritten(t *testing.T) {
	failure := error(syscall.EIO)
	f, stored := bufferedTestFile(t, &failure)
	require.ErrorIs(t, f.freeze(), syscall.EIO)
	failure = nil
	got := make([]byte, len("buffered"))
	_, err := f.ReadAt(got, 0)
	require.NoError(t, err)
	require.Equal(t, "buffered", string(got))
	require.ErrorIs(t, f.drain(), ErrClosed)
	require.Empty(t, stored())
}
