package nodefile_test

import (
	"errors"
	"math/rand/v2"
	"os"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/nodefile"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// The newest formats that the releases 0.9.0 and 0.10.0 read.
const newestOf090, newestOf0100 = 8, 9

func openAtLevel(disk vfs.FS, level uint32) (*storage.Store, error) {
	return storage.OpenStore(disk, storage.StoreOptions{Now: func() int64 { return 1 }, Level: level})
}

func fixture(t *testing.T, name string) []byte {
	content, err := os.ReadFile("testdata/" + name)
	require.NoError(t, err)
	return content
}

// diskWith returns a directory that has a fixture as NODE and as its previous copy.
func diskWith(t *testing.T, name string) *vfs.Mem {
	disk := vfs.NewMem()
	require.NoError(t, sealed.WriteFile(disk, "NODE", fixture(t, name)))
	require.NoError(t, sealed.WriteFile(disk, "NODE.prev", fixture(t, name)))
	require.NoError(t, disk.SyncDir("."))
	return disk
}

// admits reports whether a release that reads up to a format can read either copy of NODE.
func admits(disk vfs.FS, newest int) bool {
	return sealed.EitherIsBelow(disk, nodefile.Name, nodefile.Kind, newest+1)
}

func requireNode(t *testing.T, disk vfs.FS, fixtureName string) {
	t.Helper()
	written, err := sealed.ReadFile(disk, nodefile.Name)
	require.NoError(t, err)
	require.Equal(t, string(fixture(t, fixtureName)), string(written))
}

func TestEveryOlderFormatIsRaisedInBothCopies(t *testing.T) {
	for _, name := range []string{"NODE-4", "NODE-5", "NODE-6", "NODE-7", "NODE-8"} {
		disk := diskWith(t, name)
		want, err := nodefile.Read(disk)
		require.NoError(t, err)
		want.Level = 9

		require.NoError(t, nodefile.Raise(disk))
		got, err := nodefile.Read(disk)
		require.NoError(t, err)
		require.Equal(t, want, got)
		require.False(t, admits(disk, newestOf090), name)
		require.True(t, admits(disk, newestOf0100), name)
	}
}

func TestRaiseWritesNothingWhereItIsNotNeeded(t *testing.T) {
	for _, disk := range []vfs.FS{vfs.NewMem(), diskWith(t, "NODE-2"), diskWith(t, "NODE-9"), diskWith(t, "NODE-10")} {
		var ops vfs.Counter
		require.NoError(t, nodefile.Raise(vfs.Fault(disk, ops.Decide)))
		require.Zero(t, ops.N(vfs.OpCreate))
	}
}

func TestRaiseFromThePreviousCopyRecordsNoCleanStop(t *testing.T) {
	disk := diskWith(t, "NODE-8")
	require.NoError(t, disk.Remove(nodefile.Name))
	require.NoError(t, sealed.WriteFile(disk, nodefile.Name, []byte("damaged")))
	require.NoError(t, nodefile.Raise(disk))
	store, err := openAtLevel(disk, 9)
	require.NoError(t, err)
	require.False(t, store.WasClean())
	require.NoError(t, store.Close())
}

func TestOnlyLevel10KeepsRelease0100Out(t *testing.T) {
	disk := diskWith(t, "NODE-8")
	for _, step := range []struct {
		level uint32
		want  string
	}{{9, "NODE-9"}, {10, "NODE-10"}, {9, "NODE-10"}} { // a hold, the upgrade, and a hold that comes too late
		store, err := openAtLevel(disk, step.level)
		require.NoError(t, err)
		require.Equal(t, step.want == "NODE-9", admits(disk, newestOf0100))
		require.NoError(t, store.Close())
		requireNode(t, disk, step.want)
	}
}

func TestAFullDiskRefusesOnlyAStartThatMustRaise(t *testing.T) {
	full := func(op vfs.Op) error {
		if op.Kind == vfs.OpWritev {
			return syscall.ENOSPC
		}
		return nil
	}
	disk := diskWith(t, "NODE-8")
	_, err := openAtLevel(vfs.Fault(disk, full), 10)
	require.ErrorContains(t, err, "free some space")
	requireNode(t, disk, "NODE-8")

	openAndClose(t, disk)
	store, err := openAtLevel(vfs.Fault(disk, full), 10)
	require.NoError(t, err)
	_ = store.Close() // the disk is full
	requireNode(t, disk, "NODE-9")
}

func TestAPowerCutLeavesNothingNewWhereAnOlderReleaseCanStart(t *testing.T) {
	want, err := nodefile.Read(diskWith(t, "NODE-8"))
	require.NoError(t, err)
	for step, done := 1, false; !done; step++ {
		disk := diskWith(t, "NODE-8")
		store, err := openAtLevel(vfs.Fault(disk, vfs.FailFrom(step, errors.New("power cut"))), 10)
		done = err == nil
		for seed := range uint64(16) {
			image := disk.Crash(rand.New(rand.NewPCG(seed, 1)))
			if admits(image, newestOf090) {
				require.False(t, done)
				entries, err := image.ReadDir(".")
				require.NoError(t, err)
				for _, e := range entries {
					require.Regexp(t, "^(NODE|LOCK)", e.Name)
				}
			}
			require.NoError(t, nodefile.Raise(image))
			require.False(t, admits(image, newestOf090))
			node, err := nodefile.Read(image)
			require.NoError(t, err)
			require.Equal(t, want.ID, node.ID)
		}
		if done {
			_ = store.Close() // the disk has failed
		}
	}
}
