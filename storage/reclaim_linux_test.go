package storage

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

func TestLinksAndReadersAreReferencesToADeletedFile(t *testing.T) {
	system.Test(t)
	dir := t.TempDir()
	disk, err := vfs.OS(dir)
	require.NoError(t, err)
	defer disk.Close()
	f, err := disk.Create("segment")
	require.NoError(t, err)
	defer f.Close()

	require.NoError(t, os.Link(filepath.Join(dir, "segment"), filepath.Join(dir, "link")))
	require.NoError(t, disk.Remove("segment"))
	require.False(t, isLastReference(f), "a hard link")

	reader, err := disk.Open("link")
	require.NoError(t, err)
	require.NoError(t, disk.Remove("link"))
	require.False(t, isLastReference(f), "a reader")

	require.NoError(t, reader.Close())
	fd, _ := f.Fd()
	require.Equal(t, isLocal(int(fd)), isLastReference(f))
}
