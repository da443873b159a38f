//go:build !skiplong

package cluster

import (
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/system"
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
}

// identityOf returns a disk with the files NODE and CLUSTER of a fixture, each also as its previous copy.
func identityOf(t *testing.T, fixture string) *vfs.Mem {
	dir := system.DependOnFixture(t, "testdata/"+fixture)
	disk := vfs.NewMem()
	for _, name := range []string{"NODE", clusterFile} {
		content, err := os.ReadFile(filepath.Join(dir, name))
		require.NoError(t, err)
		require.NoError(t, sealed.WriteFile(disk, name, content))
		require.NoError(t, sealed.WriteFile(disk, name+".prev", content))
	}
	require.NoError(t, disk.SyncDir("."))
	return disk
}

// The newest versions of CLUSTER that the releases 0.9.0 and 0.10.0 read.
const newestOf090, newestOf0100 = 6, 7

func admits(disk vfs.FS, newest int) bool {
	return sealed.EitherIsBelow(disk, clusterFile, clusterFileKind, newest+1)
}

func raiseMember(disk vfs.FS) error {
	_, f, err := readIdentity(disk)
	if err != nil {
		return err
	}
	return f.raise(disk)
}

func TestACommandDoesNotRaiseAMemberOfAnOldCluster(t *testing.T) {
	disk := identityOf(t, "level8")
	require.ErrorIs(t, RaiseDirectory(disk), errOldMember)
	require.True(t, admits(disk, newestOf090))
	require.NoError(t, RaiseDirectory(identityOf(t, "level9")))
}

func TestAMemberThatHasTheBaseLevelStartsOnAFullDisk(t *testing.T) {
	disk := identityOf(t, "level9")
	full := vfs.Fault(disk, vfs.FailFrom(1, syscall.ENOSPC, vfs.OpCreate))
	_, f, err := readIdentity(full)
	require.NoError(t, err)
	o := Options{Disk: full}
	require.NoError(t, o.raiseForStart(1, f))
	require.NoError(t, RaiseDirectory(full))
}

func TestFoundingOfEachLevelIsReadAndRaised(t *testing.T) {
	for fixture, reached := range map[string]meta.Level{"upgraded": 5, "level6": 6, "level7": 7, "level8": 8, "level9": 9, "level10": 10} {
		disk := identityOf(t, fixture)
		_, f, err := readIdentity(disk)
		require.NoError(t, err)
		require.Equal(t, reached, f.Reached)

		require.NoError(t, raiseMember(disk))
		_, f, err = readIdentity(disk)
		require.NoError(t, err)
		require.Equal(t, max(reached, meta.BaseLevel), f.Reached)
		require.GreaterOrEqual(t, f.Level, meta.BaseLevel)
		require.NoError(t, writeBootstrapState(disk, f))
		require.False(t, admits(disk, newestOf090), fixture)
		require.Equal(t, reached < 10, admits(disk, newestOf0100), fixture)
	}
}

func TestAPowerCutWhileRaisingIsMadeUpFor(t *testing.T) {
	for step, done := 1, false; !done; step++ {
		disk := identityOf(t, "level8")
		done = raiseMember(vfs.Fault(disk, vfs.FailFrom(step, errors.New("power cut")))) == nil
		for seed := range uint64(16) {
			image := disk.Crash(rand.New(rand.NewPCG(seed, 1)))
			require.False(t, done && admits(image, newestOf090), "step %d", step)
			require.NoError(t, raiseMember(image))
			require.False(t, admits(image, newestOf090), "step %d", step)
		}
	}
}
