package storage

import (
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestRecoverySkipsUnwrittenSpaceButNothingAfterIt(t *testing.T) {
	const size = 16 << 20
	o := newOldLog(t, "killed")
	for _, last := range []string{"", "x"} {
		disk, err := vfs.OS(t.TempDir())
		require.NoError(t, err)
		copyTree(t, o.disk, disk, ".")
		edit(t, disk, o.wal, func(f vfs.File) {
			require.NoError(t, f.Truncate(size))
			fd, _ := f.Fd()
			if hole, err := syscall.Seek(int(fd), 0, seekHole); err != nil || hole == size {
				t.Skip("the file system reports no holes")
			}
			_, err := f.WriteAt([]byte(last), size/2)
			require.NoError(t, err)
		})
		l, report, read := o.open(t, disk)
		require.EqualValues(t, oldMessages, l.Written().Offset)
		require.Equal(t, last != "", report.TornBytes > 0)
		require.Equal(t, last != "", read.Load() > size/4)
	}
}
