package checkpointfile

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestDecodeReturnsNoPartOfABodyThatHasChunks(t *testing.T) {
	disk := vfs.NewMem()
	file := File{Leading: []ChunkID{1}, Rest: []byte("the rest")}
	require.NoError(t, file.Write(disk, "p", Name(7)))
	stored, err := disk.Open(Name(7))
	require.NoError(t, err)
	size, err := stored.Size()
	require.NoError(t, err)
	all := make([]byte, size)
	_, err = stored.ReadAt(all, 0)
	require.NoError(t, err)
	require.NoError(t, stored.Close())

	body, err := Decode("p", Name(7), all)
	require.ErrorContains(t, err, "stored in chunks")
	require.Empty(t, body)
}
