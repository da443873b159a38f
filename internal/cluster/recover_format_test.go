package cluster

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/testenv/system"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestFoundingOfARecoveredClusterIsRead(t *testing.T) {
	disk, err := vfs.OS(system.DependOnFixture(t, "testdata/recovered"))
	require.NoError(t, err)
	defer disk.Close()
	self, f, err := readIdentity(disk)
	require.NoError(t, err)
	require.EqualValues(t, uint64(0xac93275e7c3ec1ad), f.peerID())
	require.Equal(t, []uint64{0x8df9a6b061854b49}, f.superseded())
	p := meta.New(f.Genesis).Topic("t").Partitions[0]
	require.EqualValues(t, 1, p.Epoch)
	require.Equal(t, self, p.Replicas[0].Node)
	require.Greater(t, meta.FirstTerm(p.Replicas[0].ID), uint32(1024))

	_, _, err = storage.ReadSealed(disk, clusterFile, clusterFileKind, 1)
	require.ErrorIs(t, err, storage.ErrNewer, "an older version would connect to the former members")
}

func TestFoundingAfterTheUpgradeFrom050IsRead(t *testing.T) {
	disk, err := vfs.OS(system.DependOnFixture(t, "testdata/upgraded"))
	require.NoError(t, err)
	defer disk.Close()
	_, f, err := readIdentity(disk)
	require.NoError(t, err)
	require.Equal(t, meta.LevelOpenTransactions, f.Reached)

	_, _, err = storage.ReadSealed(disk, clusterFile, clusterFileKind, 2)
	require.ErrorIs(t, err, storage.ErrNewer, "release 0.5.0 would deliver aborted messages")
}

func TestFoundingOfLevel9IsReadAndKeepsRelease090Out(t *testing.T) {
	requireFoundingKeepsOut(t, "testdata/level9", 9, 6)
}

func TestFoundingOfLevel8IsReadAndKeepsRelease080Out(t *testing.T) {
	requireFoundingKeepsOut(t, "testdata/level8", 8, 5)
}

func TestFoundingOfLevel7IsReadAndKeepsRelease070Out(t *testing.T) {
	requireFoundingKeepsOut(t, "testdata/level7", meta.LevelMerging, 4)
}

// requireFoundingKeepsOut requires that a fixture has reached a level, and that CLUSTER exceeds a format from that level on.
func requireFoundingKeepsOut(t *testing.T, fixture string, reached meta.Level, olderFormat int) {
	disk, err := vfs.OS(system.DependOnFixture(t, fixture))
	require.NoError(t, err)
	defer disk.Close()
	_, f, err := readIdentity(disk)
	require.NoError(t, err)
	require.Equal(t, reached, f.Reached)

	for level, want := range map[meta.Level]error{reached - 1: nil, reached: storage.ErrNewer} {
		written := vfs.NewMem()
		f.Reached = level
		require.NoError(t, writeBootstrapState(written, f))
		_, _, err = storage.ReadSealed(written, clusterFile, clusterFileKind, olderFormat)
		require.ErrorIs(t, err, want)
	}
}

func TestFoundingOfLevel6IsReadAndKeepsRelease060Out(t *testing.T) {
	disk, err := vfs.OS(system.DependOnFixture(t, "testdata/level6"))
	require.NoError(t, err)
	defer disk.Close()
	_, f, err := readIdentity(disk)
	require.NoError(t, err)
	require.Equal(t, meta.LevelStepPlacement, f.Reached)

	for level, want := range map[meta.Level]error{5: nil, 6: storage.ErrNewer} {
		written := vfs.NewMem()
		f.Reached = level
		require.NoError(t, writeBootstrapState(written, f))
		_, _, err = storage.ReadSealed(written, clusterFile, clusterFileKind, 3)
		require.ErrorIs(t, err, want)
	}
}
