package storage

import (
	"bytes"
	"io"
	"math/rand/v2"
	"syscall"
	"testing"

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
	f := newBufferedFile(file, &pagePool{})
	require.True(t, f.add([][]byte{want[written:]}, written, buffered))

	for _, pos := range []int{0, written - 1, written, written + pageBytes + 1} {
		got, err := io.ReadAll(io.NewSectionReader(f, int64(pos), 1<<20))
		require.NoError(t, err)
		require.True(t, bytes.Equal(want[pos:], got), "from %d", pos)
	}
	require.ErrorIs(t, f.Sync(), syscall.EIO)
}
