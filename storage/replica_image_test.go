package storage

import (
	"math"
	"path"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// openImageCopy completes an image with epoch 7, writes it to a new disk, and opens the log there.
func openImageCopy(t *testing.T, image *Image) (*testReplica, Report) {
	t.Helper()
	files, err := image.Files(7)
	require.NoError(t, err)
	disk := vfs.NewMem()
	for _, f := range files {
		data := f.Data
		if f.File != nil && f.Size > 0 {
			data = make([]byte, f.Size)
			_, err := f.File.ReadAt(data, 0)
			require.NoError(t, err)
		}
		name := path.Join("p", f.Name)
		require.NoError(t, disk.MkdirAll(path.Dir(name)))
		require.NoError(t, sealed.WriteFile(disk, name, data))
	}
	require.NoError(t, image.Close())
	require.Zero(t, image.Len())
	r, report, err := openStore(t, disk, newClock()).OpenReplica("p", LogOptions{Durable: true}, func() {})
	require.NoError(t, err)
	require.False(t, report.ReadOnly, report.String())
	require.Empty(t, report.SetAside)
	return &testReplica{r, t, disk}, report
}

func (r *testReplica) image() *Image {
	r.t.Helper()
	image, err := r.Image(100)
	require.NoError(r.t, err)
	return image
}

func TestImageIsTheLogAtItsCut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, _ := archivingPair(t)
		state := chunkedState(1)
		require.NoError(t, r.log.SaveChunkedCheckpoint(25, state, nil, testChunkBytes))
		image := r.image()
		r.lead(4, 12) // in segments that the image does not hold yet
		r.SetCommitted(math.MaxUint64)
		image.Cut()
		contents, history, end, compacted := r.contents(), r.historyIndexes(), r.log.Written(), r.log.Compacted()

		r.lead(5, 1)
		r.SetCommitted(math.MaxUint64)
		require.NoError(t, r.log.SaveCheckpoint(37, nil))
		require.NoError(t, r.log.SaveCheckpoint(38, nil))
		_, err := r.log.Trim(40, math.MaxUint64, false)
		require.NoError(t, err)

		restored, report := openImageCopy(t, image)
		require.Empty(t, report.Damage)
		require.Equal(t, end, restored.log.Written())
		require.Equal(t, contents, restored.contents())
		require.Equal(t, compacted, restored.log.Compacted())
		require.EqualValues(t, 7, restored.log.Epoch())
		requireCheckpoint(t, restored.log, 25, state)
		restored.SetCommitted(math.MaxUint64)
		require.Equal(t, history, restored.historyIndexes())
		restored.lead(1, 1)
		require.EqualValues(t, 4, restored.TermAt(end.Index+1), "terms never decrease")
		synctest.Wait() // background work may hold a removed segment
		_, deleted := r.mem.OpenFiles()
		require.Empty(t, deleted)
	})
}

func TestImageMayEndWithAnEmptySegment(t *testing.T) {
	r := openTestReplica(t, vfs.NewMem(), 0)
	r.lead(2, 3)
	require.NoError(t, r.log.Seal())
	image := r.image()
	image.Cut()
	restored, _ := openImageCopy(t, image)
	require.Equal(t, r.contents(), restored.contents())
	restored.lead(2, 1)
	require.Equal(t, []uint64{3}, boundaries(restored.log))
}

func TestImageHasBufferedFrames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBusyStore(t, 2, StoreOptions{})
		r := b.openReplica(LogOptions{})
		b.logs = append(b.logs, r.log)
		for range 3 {
			b.round(10, false)
		}
		image := r.image()
		image.Cut()
		restored, _ := openImageCopy(t, image)
		require.Equal(t, r.contents(), restored.contents())
	})
}

func TestImageKeepsTheRecordOfDamage(t *testing.T) {
	r, _ := archivingPair(t)
	r.flipArchived(0)
	_, err := r.Serve(fileRequest(requestArchivedCheck, r.log.inArchive()[0].id, 0))
	require.NoError(t, err)
	damageSegment(t, r.log, r.log.segments()[0])
	image := r.image()
	image.Cut()
	restored, _ := openImageCopy(t, image)
	require.Equal(t, 1, restored.log.Damaged())
	require.NotEmpty(t, restored.log.inArchive()[0].damaged())
}

func TestImageOpensNoMoreFilesThanItsLimit(t *testing.T) {
	r, _ := archivingPair(t)
	require.NoError(t, r.log.SaveCheckpoint(25, nil))
	image := r.image()
	files := image.Len()
	require.Equal(t, 1+len(r.log.segments())+len(r.log.inArchive()), files)
	require.NoError(t, image.Close())

	_, err := r.Image(0)
	require.ErrorContains(t, err, "1 more files would be open, and only 0 more may be")
	_, err = r.Image(files - 1)
	require.ErrorContains(t, err, "more files would be open")
	image, err = r.Image(files)
	require.NoError(t, err)
	require.NoError(t, image.Close())
}

func TestImageFailsIfItsFramesMayHaveChanged(t *testing.T) {
	for name, change := range map[string]func(r *testReplica) error{
		"truncation": func(r *testReplica) error { return r.log.TruncateFrom(17) },
		"removal of a newer segment": func(r *testReplica) error {
			r.SetCommitted(math.MaxUint64)
			_, err := r.log.Trim(20, math.MaxUint64, false)
			return err
		},
		"compaction of a newer segment": func(r *testReplica) error {
			r.SetCommitted(math.MaxUint64)
			_, err := r.log.Compact(t.Context(), CompactOptions{})
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := openTestReplica(t, vfs.NewMem(), 1500)
			r.lead(2, 3)
			image := r.image()
			r.lead(2, 14)
			image.Cut()
			require.NoError(t, change(r))
			_, err := image.Files(1)
			require.ErrorIs(t, err, errGone)
			require.NoError(t, image.Close())
		})
	}
}

func TestEmptyOrClosedLogHasNoImage(t *testing.T) {
	r := openTestReplica(t, vfs.NewMem(), 0)
	image := r.image()
	image.Cut()
	_, err := image.Files(1)
	require.ErrorContains(t, err, "empty log")
	require.NoError(t, r.log.Close())
	_, err = r.Image(100)
	require.ErrorIs(t, err, ErrClosed)
}
