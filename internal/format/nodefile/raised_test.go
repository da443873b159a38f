package nodefile_test

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/format/nodefile"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestRaisedFormatIsInBothCopiesAndSurvivesRestarts(t *testing.T) {
	disk := vfs.NewMem()
	require.NoError(t, nodefile.Write(disk, nodefile.Node{ID: member.ID}))
	refused := func() {
		t.Helper()
		for _, name := range []string{"NODE", "NODE.prev"} {
			_, _, err := sealed.Read(disk, name, nodefile.Kind, 3)
			require.ErrorIs(t, err, sealed.ErrNewer)
		}
	}
	store, err := storage.OpenStore(disk, storage.StoreOptions{Now: func() int64 { return 1 }})
	require.NoError(t, err)
	require.NoError(t, store.RaiseFormat())
	refused()
	require.NoError(t, store.Close())
	openAndClose(t, disk)
	refused()

	fixture, err := os.ReadFile("testdata/NODE-4")
	require.NoError(t, err)
	written, err := sealed.ReadFile(disk, nodefile.Name)
	require.NoError(t, err)
	require.Equal(t, string(fixture), string(written))
}
