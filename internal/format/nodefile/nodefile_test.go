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

var member = nodefile.Node{ID: 0x1122334455667788, Clean: true, Cluster: 0x0123456789abcdef}

func openAndClose(t *testing.T, disk vfs.FS) {
	store, err := storage.OpenStore(disk, storage.StoreOptions{Now: func() int64 { return 1 }})
	require.NoError(t, err)
	require.NoError(t, store.Close())
}

func TestFormat2FixtureKeepsItsBytesOverARun(t *testing.T) {
	fixture, err := os.ReadFile("testdata/NODE-2")
	require.NoError(t, err)
	disk := vfs.NewMem()
	require.NoError(t, sealed.WriteFile(disk, nodefile.Name, fixture))
	openAndClose(t, disk)
	n, err := nodefile.Read(disk)
	require.NoError(t, err)
	require.Equal(t, member, n)
	written, err := sealed.ReadFile(disk, nodefile.Name)
	require.NoError(t, err)
	require.Equal(t, string(fixture), string(written))
}

func TestOnlyMembersAreRefusedByReadersOfFormat1(t *testing.T) {
	disk := vfs.NewMem()
	openAndClose(t, disk)
	_, _, err := sealed.Read(disk, nodefile.Name, nodefile.Kind, 1)
	require.NoError(t, err)
	require.NoError(t, nodefile.RefuseMember(disk, ""))

	require.NoError(t, nodefile.Enroll(disk, member))
	for _, name := range []string{"NODE", "NODE.prev"} {
		_, _, err = sealed.Read(disk, name, nodefile.Kind, 1)
		require.ErrorIs(t, err, sealed.ErrNewer)
	}
	require.NoError(t, disk.Remove(nodefile.Name))
	require.NoError(t, sealed.WriteFile(disk, nodefile.Name, []byte("damaged")))
	require.ErrorIs(t, nodefile.RefuseMember(disk, ""), nodefile.ErrMember)
}
