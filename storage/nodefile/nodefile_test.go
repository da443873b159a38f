package nodefile_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/nodefile"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

var member = nodefile.Node{ID: 0x1122334455667788, Clean: true, Cluster: 0x0123456789abcdef}

func openAndClose(t *testing.T, disk vfs.FS) {
	store, err := storage.OpenStore(disk, storage.StoreOptions{Now: func() int64 { return 1 }})
	require.NoError(t, err)
	require.NoError(t, store.Close())
}

func TestAMemberOfFormat2KeepsItsIdentityOverARun(t *testing.T) {
	disk := diskWith(t, "NODE-2")
	openAndClose(t, disk)
	n, err := nodefile.Read(disk)
	require.NoError(t, err)
	want := member
	want.Level = 9
	require.Equal(t, want, n)
}

func TestAMemberWithADamagedFileIsStillRefused(t *testing.T) {
	disk := vfs.NewMem()
	openAndClose(t, disk)
	require.NoError(t, nodefile.RefuseMember(disk, ""))

	require.NoError(t, nodefile.Enroll(disk, member))
	require.NoError(t, disk.Remove(nodefile.Name))
	require.NoError(t, sealed.WriteFile(disk, nodefile.Name, []byte("damaged")))
	require.ErrorIs(t, nodefile.RefuseMember(disk, ""), nodefile.ErrMember)
}
