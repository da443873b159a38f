package vfs

import (
	"io/fs"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func openVolatile(t *testing.T, size int64) FS {
	fsys, err := Volatile(size)
	require.NoError(t, err)
	t.Cleanup(func() { fsys.Close() })
	return fsys
}

func TestVolatileIsFullAtItsSizeAndGetsPagesBack(t *testing.T) {
	fsys := openVolatile(t, 4*memPage)
	requireFree := func(pages uint64) {
		t.Helper()
		free, total, err := fsys.Space()
		require.NoError(t, err)
		require.Equal(t, [2]uint64{pages * memPage, 4 * memPage}, [2]uint64{free, total})
	}
	a := create(t, fsys, "a", strings.Repeat("a", 2*memPage+1))
	requireFree(1)
	n, err := a.WriteAt(make([]byte, 2*memPage+1), 2*memPage)
	require.True(t, NoSpace(err), err)
	require.Zero(t, n)
	require.True(t, NoSpace(a.Allocate(0, 4*memPage+1)))
	require.Equal(t, strings.Repeat("a", 2*memPage+1), content(t, fsys, "a"))

	require.NoError(t, a.Truncate(1))
	requireFree(3)
	require.NoError(t, a.Truncate(3*memPage))
	require.Equal(t, "a"+strings.Repeat("\x00", 3*memPage-1), content(t, fsys, "a"), "reused pages are cleared")

	b := create(t, fsys, "b", "b")
	require.NoError(t, fsys.Rename("b", "a"))
	requireFree(0) // the replaced file is still open
	require.Equal(t, "a", string(read(t, a, 0, 1)))
	require.NoError(t, a.Close())
	requireFree(3)
	require.NoError(t, b.Close())
	require.NoError(t, fsys.RemoveAll("a"))
	requireFree(4)
}

func TestVolatileFilesFailAfterClose(t *testing.T) {
	fsys := openVolatile(t, memPage)
	f := create(t, fsys, "a", "a")
	require.NoError(t, fsys.Close())
	_, err := f.ReadAt(make([]byte, 1), 0)
	require.ErrorIs(t, err, fs.ErrClosed)
}
