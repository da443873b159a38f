package storage_test

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestALargeCheckpointIsSplitAndOnlyItsChangesAreWritten(t *testing.T) {
	const chunkBytes = 4 << 10
	var written, largest int64
	disk := vfs.Fault(vfs.NewMem(), func(op vfs.Op) error {
		if op.Kind == vfs.OpWritev && strings.HasSuffix(op.Name, ".tmp") {
			written, largest = written+op.Size, max(largest, op.Size)
		}
		return nil
	})
	store, err := storage.OpenStore(disk, storage.StoreOptions{Now: func() int64 { return 1 }})
	require.NoError(t, err)
	defer func() { require.NoError(t, store.Close()) }()
	log, _, err := store.OpenLog("p", storage.LogOptions{})
	require.NoError(t, err)
	defer func() { require.NoError(t, log.Close()) }()
	save := func(body []byte) {
		noop := protocol.AppendControl(nil, protocol.ControlNoop, nil, nil)
		end, err := log.Append([]storage.Entry{{Run: protocol.Run{Bytes: noop, Frames: 1}}}, false)
		require.NoError(t, err)
		written = 0
		require.NoError(t, log.SaveChunkedCheckpoint(end.Index, body, nil, chunkBytes))
		_, loaded, err := log.LoadCheckpoint()
		require.NoError(t, err)
		require.True(t, slices.Equal(body, loaded))
	}

	body := make([]byte, 100*chunkBytes)
	_, err = rand.NewChaCha8([32]byte{}).Read(body)
	require.NoError(t, err)
	save(body)
	require.Less(t, largest, int64(2*chunkBytes))
	save(slices.Insert(body, 10_000, 1, 2, 3))
	require.Less(t, written, int64(len(body)/10), "an insertion moves the rest of the body")

	save([]byte("small"))
	save([]byte("small"))
	files, err := disk.ReadDir("p")
	require.NoError(t, err)
	require.False(t, slices.ContainsFunc(files, func(f vfs.Entry) bool { return strings.HasSuffix(f.Name, ".chunk") }))
}
