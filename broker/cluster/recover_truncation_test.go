//go:build !skiplong

package cluster

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestSurveyEndsACopyWhereItsInterruptedTruncationDoes(t *testing.T) {
	disk := vfs.NewMem()
	store, err := storage.OpenStore(disk, storage.StoreOptions{Now: func() int64 { return 1 }})
	require.NoError(t, err)
	l, _, err := store.OpenLog("log", storage.LogOptions{})
	require.NoError(t, err)
	var cut int64
	for range 3 {
		cut, _ = l.Size()
		var b protocol.Batch
		require.NoError(t, b.Add(nil, []byte("value"), nil))
		run, err := protocol.CheckRun(b.Seal(), protocol.DefaultMessageBytes)
		require.NoError(t, err)
		_, err = l.Append([]storage.Entry{{Run: run}}, true)
		require.NoError(t, err)
	}
	require.NoError(t, l.Sync(t.Context()))
	log := vfs.Folder(disk.CrashClean(), "log")
	require.NoError(t, l.Close())
	require.NoError(t, store.Close())

	var m manifest.Manifest
	body, _, err := sealed.Read(log, manifest.Name, manifest.Kind, manifest.Version)
	require.NoError(t, err)
	require.NoError(t, m.Decode(body))
	m.CutTo = &cut
	body, err = json.Marshal(&m)
	require.NoError(t, err)
	require.NoError(t, log.Remove(manifest.Name))
	require.NoError(t, sealed.WriteFile(log, manifest.Name, sealed.Encode(manifest.Kind, storage.Version, body)))

	var c logCopy
	require.NoError(t, c.read(log))
	require.Empty(t, c.damage)
	require.EqualValues(t, 2, c.end.Index)

	require.NoError(t, log.Rename(manifest.Name, manifest.Name+".prev"))
	c = logCopy{}
	require.NoError(t, c.read(log))
	require.EqualValues(t, 3, c.end.Index, "the truncation in a previous manifest may have been completed long ago")
}
