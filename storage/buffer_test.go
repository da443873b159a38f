package storage

import (
	"bytes"
	"io"
	"math/rand/v2"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestReadsGetBufferedBytesThatCannotBeWritten(t *testing.T) {
	const written, buffered = 5000, 2*pageBytes + 100
	want := make([]byte, written+buffered)
	_, _ = rand.NewChaCha8([32]byte{}).Read(want)
	disk := vfs.Fault(vfs.NewMem(), func(op vfs.Op) error {
		if op.Kind == vfs.OpWritev {
			return syscall.EIO
		}
		return nil
	})
	file, err := disk.Create("segment")
	require.NoError(t, err)
	_, err = file.WriteAt(want[:written], 0)
	require.NoError(t, err)
	f := newBufferedFile(file, new(Store))
	require.True(t, f.add([][]byte{want[written:]}, written, buffered))

	for _, pos := range []int{0, written - 1, written, written + pageBytes + 1} {
		got, err := io.ReadAll(io.NewSectionReader(f, int64(pos), 1<<20))
		require.NoError(t, err)
		require.True(t, bytes.Equal(want[pos:], got), "from %d", pos)
	}
	require.ErrorIs(t, f.Sync(), syscall.EIO)
}

func TestReadersOfJournaledAppendsLeaveThemInTheBuffer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBusyStore(t, 4, StoreOptions{})
		b.drainBuffers()
		var written []string
		b.on(func(op vfs.Op) error {
			if op.Kind == vfs.OpWritev {
				written = append(written, op.Name)
			}
			return nil
		})
		for _, l := range b.logs {
			_, err := l.Stage([]Entry{{Run: runOf(t, 1, 1, 2*pageBytes, l.Written().Offset)}}, false)
			require.NoError(t, err)
		}
		for _, l := range b.logs {
			readAll(t, l, l.Start(), 1<<20)
		}
		require.Equal(t, []string{"JOURNAL.1"}, written)
		b.on(func(vfs.Op) error { return nil })
		b.requireAll(b.disk.CrashClean()) // what a reader has seen survives kill -9
	})
}

func TestImageHasTheAppendsInTheWriteBuffer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBusyStore(t, 2, StoreOptions{})
		replica, _, err := b.OpenReplica("p", LogOptions{}, func() {})
		require.NoError(t, err)
		r := &testReplica{replica, t, b.disk}
		r.lead(1, 1)
		synctest.Wait() // only preallocated space is buffered
		b.drainBuffers()
		r.lead(1, 2)
		require.Positive(t, b.pages.used())

		image, err := r.Image(10)
		require.NoError(t, err)
		defer image.Close()
		image.Cut()
		files, err := image.Files(1)
		require.NoError(t, err)
		got, err := io.ReadAll(io.NewSectionReader(files[0].File, 0, files[0].Size))
		require.NoError(t, err)
		require.Equal(t, r.bytesOf(1, 3, 1<<20), got)
	})
}

func TestStagedAppendsThatTheJournalLacksSurviveAKill(t *testing.T) {
	for _, journaled := range [][]bool{{false}, {true, false}, {false, true}} {
		synctest.Test(t, func(t *testing.T) {
			b := newBusyStore(t, 2, StoreOptions{})
			l := b.logs[0]
			b.drainBuffers()
			for _, use := range journaled {
				b.journal.switches.Store(0)
				if use {
					b.journal.switches.Store(journalAfter)
				}
				_, err := l.Stage([]Entry{{Run: runOf(t, 1, 1, 100, l.Written().Offset)}}, false)
				require.NoError(t, err)
				require.Equal(t, use, l.inJournal)
			}
			require.Positive(t, b.pages.used())
			require.NoError(t, l.WriteStaged())
			b.requireAll(b.disk.CrashClean())
		})
	}
}
