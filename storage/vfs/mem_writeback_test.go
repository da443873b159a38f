package vfs

import (
	"bytes"
	"slices"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// dirtyFile creates the file "f" with three sectors of ones that are not synced.
func dirtyFile(t *testing.T, fsys FS) File {
	f, err := fsys.Create("f")
	require.NoError(t, err)
	_, err = f.WriteAt(bytes.Repeat([]byte{1}, 3*sectorSize), 0)
	require.NoError(t, err)
	return f
}

func failingWriteback(m *Mem) FS {
	return Fault(m, FailFrom(1, FailedWriteback{}, OpStartWriteback))
}

func TestSyncReportsAFailedWriteback(t *testing.T) {
	f := dirtyFile(t, failingWriteback(NewMem()))
	require.NoError(t, f.StartWriteback(sectorSize, sectorSize))
	require.NoError(t, f.StartWriteback(sectorSize, sectorSize), "it must leave the earlier error to the flush")
	require.ErrorIs(t, f.Sync(), syscall.EIO)

	require.NoError(t, f.Sync(), "the error is reported once")
	require.NoError(t, f.DropCache())
	ones := bytes.Repeat([]byte{1}, sectorSize)
	require.Equal(t, slices.Concat(ones, make([]byte, sectorSize), ones), read(t, f, 0, 3*sectorSize))
}

func TestWritebackOfCleanPagesCannotFail(t *testing.T) {
	f := dirtyFile(t, failingWriteback(NewMem()))
	require.NoError(t, f.Sync())
	require.NoError(t, f.StartWriteback(0, 0))
	require.NoError(t, f.Sync())
}

func TestWritebackThatWaitsConsumesTheError(t *testing.T) {
	for _, flags := range []writebackFlags{waitBefore, waitAfter, startWrite | waitAfter} {
		f := dirtyFile(t, NewMem()).(*memFile)
		require.NoError(t, f.writeback(0, 0, startWrite, syscall.ENOSPC))
		require.ErrorIs(t, f.writeback(0, 0, flags, nil), syscall.ENOSPC)
		require.NoError(t, f.Sync())
		require.NoError(t, f.DropCache())
		require.Equal(t, []byte{0}, read(t, f, 0, 1), "the flush has succeeded without the data")
	}
}

func TestWhichHandlesLearnOfAFailedWriteback(t *testing.T) {
	m := NewMem()
	f := dirtyFile(t, failingWriteback(m))
	open := func(fsys FS) File {
		other, err := fsys.OpenWrite("f")
		require.NoError(t, err)
		return other
	}
	earlier := open(m)
	require.NoError(t, f.StartWriteback(0, 0))
	require.ErrorIs(t, open(m.CrashClean()).Sync(), syscall.EIO, "the next process, since nobody was told")
	require.ErrorIs(t, f.Sync(), syscall.EIO)
	require.ErrorIs(t, earlier.Sync(), syscall.EIO)
	require.NoError(t, open(m).Sync())
}
