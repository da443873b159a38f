package storage

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

const testMemory = 2 << 20

func logInMemory(t *testing.T) *Log {
	memory, err := vfs.Volatile(testMemory)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, memory.Close()) })
	s, err := tryStore(t, memory, StoreOptions{Now: newClock().now, HoldReserve: true, WriteBehindInterval: time.Hour})
	require.NoError(t, err)
	l, _, err := s.OpenLog(testDir, LogOptions{})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, l.Close()) })
	return l
}

func TestStoreInMemoryFillsUpToItsReserveAndRecovers(t *testing.T) {
	for name, write := range map[string]func(*Log, []Entry, bool) (End, error){"Append": (*Log).Append, "Stage": (*Log).Stage} {
		t.Run(name, func(t *testing.T) {
			l := logInMemory(t)
			entries := []Entry{{Run: runOf(t, 1, 1, 30<<10, 0)}}
			var err error
			for err == nil {
				_, err = write(l, entries, false)
			}
			require.ErrorIs(t, err, ErrNoMemory)
			require.ErrorIs(t, err, ErrNoSpace)
			size, segments := l.Size()
			require.InDelta(t, testMemory*5/8, size, testMemory/8, "a quarter is reserved")
			require.LessOrEqual(t, size/int64(segments), int64(testMemory/32))
			_, err = appendControl(l, protocol.AppendControl(nil, protocol.ControlNoop, nil, nil), false)
			require.NoError(t, err)

			_, err = l.Retain(0, 1, math.MaxUint64)
			require.NoError(t, err)
			require.False(t, l.store.Full(), "without waiting for the next check")
			_, err = write(l, entries, false)
			require.NoError(t, err)
		})
	}
}

func TestStoreInMemoryRefusesAnAppendThatWouldTakeTheReserve(t *testing.T) {
	l := logInMemory(t)
	run := runOf(t, 1, 1, testMemory*3/10, 0)
	_, err := l.Append([]Entry{{Run: run}, {Run: run}, {Run: run}}, false)
	require.ErrorIs(t, err, ErrNoMemory)
	require.Zero(t, l.Written())
	appendRun(t, l, run)
}

func TestStoreInMemoryHasNoJournalReserveFileOrPreallocation(t *testing.T) {
	s := logInMemory(t).store
	_, err := s.FS().Stat(reserveName)
	require.Error(t, err)
	require.Negative(t, s.opts.JournalBytes)
	require.Zero(t, s.spare())
}
