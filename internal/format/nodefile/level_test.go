package nodefile_test

import (
	"errors"
	"math/rand/v2"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/format/nodefile"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// The newest formats that the releases 0.5.0 to 0.9.0 read.
const newestOf050, newestOf060, newestOf070, newestOf080, newestOf090 = 4, 5, 6, 7, 8

func openAtLevel(disk vfs.FS, level uint32) (*storage.Store, error) {
	return storage.OpenStore(disk, storage.StoreOptions{Now: func() int64 { return 1 }, Level: level})
}

func TestALevelRaisesTheFormatOfBothCopies(t *testing.T) {
	requireRaisedFormat(t, 5, newestOf050, "testdata/NODE-5")
	requireRaisedFormat(t, 6, newestOf060, "testdata/NODE-6")
	requireRaisedFormat(t, 7, newestOf070, "testdata/NODE-7")
	requireRaisedFormat(t, 8, newestOf080, "testdata/NODE-8")
	requireRaisedFormat(t, 9, newestOf090, "testdata/NODE-9")
}

func requireRaisedFormat(t *testing.T, raised uint32, olderFormat int, fixtureName string) {
	disk := vfs.NewMem()
	require.NoError(t, nodefile.Write(disk, nodefile.Node{ID: 5821712678030283974}))
	for step, level := range []uint32{raised - 1, raised, raised - 1} { // a hold, the upgrade, and a hold that comes too late
		store, err := openAtLevel(disk, level)
		require.NoError(t, err)
		for _, name := range []string{"NODE", "NODE.prev"} {
			_, _, err := sealed.Read(disk, name, nodefile.Kind, olderFormat)
			require.Equal(t, step > 0, errors.Is(err, sealed.ErrNewer), "step %d: %v", step, err)
		}
		require.NoError(t, store.Close())
	}
	fixture, err := os.ReadFile(fixtureName)
	require.NoError(t, err)
	written, err := sealed.ReadFile(disk, nodefile.Name)
	require.NoError(t, err)
	require.Equal(t, string(fixture), string(written))
}

func TestAfterAPowerCutTheFormatMatchesTheLevel(t *testing.T) {
	for step, done := 1, false; !done; step++ {
		disk := vfs.NewMem()
		require.NoError(t, nodefile.Enroll(disk, nodefile.Node{ID: member.ID, Level: 4}))
		store, err := openAtLevel(vfs.Fault(disk, vfs.FailFrom(step, errors.New("power cut"))), 5)
		done = err == nil
		for seed := range uint64(16) {
			image := disk.Crash(rand.New(rand.NewPCG(seed, 1)))
			node, err := nodefile.Read(image)
			require.NoError(t, err)
			require.Equal(t, member.ID, node.ID)
			_, _, err = sealed.ReadEither(image, nodefile.Name, nodefile.Kind, newestOf050)
			require.Equal(t, node.Level == 5, errors.Is(err, sealed.ErrNewer))
			require.True(t, node.Level == 5 || !done)
		}
		if done {
			_ = store.Close() // the disk has failed
		}
	}
}
