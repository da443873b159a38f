package storage

import (
	"io/fs"
	"math/rand/v2"
	"path"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

const testChunkBytes = 1 << 10

// chunkedState returns a state that takes several chunks of testChunkBytes.
func chunkedState(seed byte) []byte {
	body := make([]byte, 8*testChunkBytes)
	_, _ = rand.NewChaCha8([32]byte{seed}).Read(body) // it never fails
	return body
}

func requireCheckpoint(t *testing.T, l *Log, wantIndex uint64, wantBody []byte) {
	t.Helper()
	index, body, err := l.LoadCheckpoint()
	require.NoError(t, err)
	require.Equal(t, wantIndex, index)
	require.Equal(t, string(wantBody), string(body))
}

// namesEnding lists the files of a directory that have a suffix. The directory may be missing.
func namesEnding(t *testing.T, disk vfs.FS, dir, suffix string) (names []string) {
	t.Helper()
	files, err := disk.ReadDir(dir)
	require.NoError(t, ignoreMissing(err))
	for _, f := range files {
		if strings.HasSuffix(f.Name, suffix) {
			names = append(names, f.Name)
		}
	}
	return names
}

// hookedDisk is a disk in memory whose operations a test can fail at any time.
type hookedDisk struct {
	vfs.FS
	mem  *vfs.Mem
	hook atomic.Pointer[func(vfs.Op) error]
}

func newHookedDisk(mem *vfs.Mem) *hookedDisk {
	d := &hookedDisk{mem: mem}
	d.heal()
	d.FS = vfs.Fault(mem, func(op vfs.Op) error { return (*d.hook.Load())(op) })
	return d
}

func (d *hookedDisk) on(hook func(vfs.Op) error) { d.hook.Store(&hook) }

func (d *hookedDisk) heal() { d.on(func(vfs.Op) error { return nil }) }

// fail fails the operations of one kind on the names that contain part.
func (d *hookedDisk) fail(kind vfs.OpKind, part string) {
	d.on(func(op vfs.Op) error {
		if op.Kind == kind && strings.Contains(op.Name, part) {
			return syscall.EIO
		}
		return nil
	})
}

// checkpointedLog returns the disk of a log of six segments of one frame, with checkpoints at the indexes 2 and 4.
func checkpointedLog(t *testing.T) *vfs.Mem {
	disk := vfs.NewMem()
	_, l, _ := testLog(t, disk, newClock(), LogOptions{})
	putSealed(t, l, "a", "b", "c", "d", "e", "f")
	require.NoError(t, l.SaveCheckpoint(2, []byte("two")))
	require.NoError(t, l.SaveCheckpoint(4, []byte("four")))
	return disk.CrashClean()
}

func TestCheckpointsSinceTheStartReplaceThoseThatRecoveryFound(t *testing.T) {
	disk := checkpointedLog(t)
	_, l, _ := testLog(t, disk, newClock(), LogOptions{})
	require.NoError(t, l.SaveCheckpoint(6, []byte("first attempt")))
	require.NoError(t, l.SaveCheckpoint(6, []byte("six")))
	requireCheckpoint(t, l, 6, []byte("six"))
	older, err := l.OlderCheckpoint()
	require.NoError(t, err)
	require.EqualValues(t, 4, older)
	require.Equal(t, []string{checkpointfile.Name(4), checkpointfile.Name(6)}, namesEnding(t, disk, testDir, checkpointfile.Suffix))
	require.Empty(t, namesEnding(t, disk, testDir, checkpointfile.Suffix+".prev"))
}

func TestCheckpointMakesItsFramesDurableAndCoversNoOthers(t *testing.T) {
	disk, c := vfs.NewMem(), newClock()
	_, l, _ := testLog(t, disk, c, LogOptions{})
	putKey(t, l, "a", []byte("value"))
	require.NoError(t, l.SaveCheckpoint(1, []byte("one")))
	require.EqualValues(t, 1, l.Durable().Index)
	require.Panics(t, func() { _ = l.SaveCheckpoint(2, nil) })
	require.NoError(t, l.Close())
	require.ErrorIs(t, l.SaveCheckpoint(1, nil), ErrClosed)
	require.ErrorIs(t, l.SaveChunk([]byte("chunk")), ErrClosed)
}

func TestRejectedCheckpointsGoToQuarantine(t *testing.T) {
	disk := checkpointedLog(t)
	_, l, _ := testLog(t, disk, newClock(), LogOptions{})
	require.NoError(t, l.RejectCheckpoint(4))
	requireCheckpoint(t, l, 2, []byte("two"))
	older, err := l.OlderCheckpoint()
	require.NoError(t, err)
	require.Zero(t, older)

	require.NoError(t, l.RejectCheckpoint(2))
	requireCheckpoint(t, l, 0, nil)
	require.Len(t, namesEnding(t, disk, path.Join(testDir, QuarantineDir), checkpointfile.Suffix), 2)
}

func TestCheckpointIsRejectedOnlyIfTheLogCanReplaceIt(t *testing.T) {
	for trimmed, want := range map[uint64]error{2: nil, 3: ErrNoFrame} {
		_, l, _ := testLog(t, checkpointedLog(t), newClock(), LogOptions{})
		_, err := l.Trim(trimmed, 7, false)
		require.NoError(t, err)
		require.ErrorIs(t, l.RejectCheckpoint(4), want)
		if want != nil {
			requireCheckpoint(t, l, 4, []byte("four"))
		}
	}
}

func TestUnreadableCheckpointIsNotTakenForAMissingOne(t *testing.T) {
	disk := newHookedDisk(checkpointedLog(t))
	_, l, _ := testLog(t, disk, newClock(), LogOptions{})
	disk.fail(vfs.OpOpen, checkpointfile.Name(4))
	_, _, err := l.LoadCheckpoint()
	require.ErrorIs(t, err, syscall.EIO)

	disk.heal()
	require.NoError(t, sealed.Write(l.fs, checkpointfile.Name(4), "state", 99, nil))
	_, _, err = l.LoadCheckpoint()
	require.ErrorIs(t, err, sealed.ErrNewer)
	_, _, err = openStore(t, disk.mem.CrashClean(), newClock()).OpenLog(testDir, LogOptions{})
	require.ErrorIs(t, err, sealed.ErrNewer)
}

// sharedChunk returns a log of six frames with a chunk, and the names of its two copies.
func sharedChunk(t *testing.T, data []byte) (l *Log, id uint64, copies [2]string) {
	_, l, _ = testLog(t, checkpointedLog(t), newClock(), LogOptions{})
	require.NoError(t, l.SaveChunk(data))
	id = checkpointfile.IDOf(data)
	return l, id, checkpointfile.ChunkNames(id)
}

func TestChunkLoaderRestoresALostFirstCopy(t *testing.T) {
	data := []byte("shared state")
	l, id, copies := sharedChunk(t, data)
	load := l.ChunkLoader()
	for _, lost := range copies {
		require.NoError(t, l.fs.Remove(lost))
		got, err := load(id)
		require.NoError(t, err)
		require.Equal(t, data, got)
	}
	require.NoError(t, l.fs.Remove(copies[0]))
	_, err := load(id)
	require.ErrorIs(t, err, checkpointfile.ErrChunkLost)
}

func TestCheckpointNeedsBothCopiesOfItsChunks(t *testing.T) {
	l, id, copies := sharedChunk(t, []byte("shared state"))
	require.NoError(t, l.fs.Remove(copies[1]))
	require.NoError(t, l.SaveChunkedCheckpoint(5, []byte("five"), []uint64{id}, testChunkBytes))
	require.Equal(t, copies[:], namesEnding(t, l.fs, ".", ".chunk"))

	err := l.SaveChunkedCheckpoint(6, []byte("six"), []uint64{id, id + 1}, testChunkBytes)
	require.ErrorIs(t, err, checkpointfile.ErrChunkLost)
	requireCheckpoint(t, l, 5, []byte("five"))
}

func TestChunksStayAsLongAsEitherCheckpointNeedsThem(t *testing.T) {
	l, id, copies := sharedChunk(t, []byte("shared state"))
	require.NoError(t, l.SaveChunkedCheckpoint(4, nil, []uint64{id}, testChunkBytes))
	require.NoError(t, l.SaveChunk([]byte("unused")))
	require.NoError(t, sealed.WriteFile(l.fs, checkpointfile.PartialChunk, []byte("interrupted")))
	require.NoError(t, l.SaveCheckpoint(5, nil))
	require.Equal(t, copies[:], namesEnding(t, l.fs, ".", ".chunk"))
	_, err := l.fs.Stat(checkpointfile.PartialChunk)
	require.ErrorIs(t, err, fs.ErrNotExist)

	require.NoError(t, l.SaveCheckpoint(6, nil))
	require.Empty(t, namesEnding(t, l.fs, ".", ".chunk"))
}

func TestChunkedCheckpointIsWholeAfterAnyPowerCut(t *testing.T) {
	r := openTestReplica(t, vfs.NewMem(), 0)
	r.lead(2, 1)
	r.SetCommitted(1)
	body := chunkedState(1)
	images := r.crashImages(func() { require.NoError(t, r.log.SaveChunkedCheckpoint(1, body, nil, testChunkBytes)) })
	for i, image := range images {
		loaded, err := checkpointfile.Load(vfs.Folder(image, "p"), "p", checkpointfile.Name(1))
		if i == len(images)-1 || len(namesEnding(t, image, "p", checkpointfile.Suffix)) > 0 {
			require.NoError(t, err)
			require.Equal(t, body, loaded)
		}
	}
}
