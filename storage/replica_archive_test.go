package storage

import (
	"context"
	"errors"
	"math"
	"path"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

var archivingOptions = LogOptions{SegmentBytes: 1500, Archive: true}

// archivingPair returns a leader whose archive has segments that retention and compaction took, and a follower that
// has restored its snapshot.
func archivingPair(t *testing.T) (leader, follower *testReplica) {
	leader, follower = openTestReplica(t, vfs.NewMem(), 1500), openTestReplica(t, vfs.NewMem(), 1500)
	leader.log.SetOptions(archivingOptions)
	follower.log.SetOptions(archivingOptions)
	leader.lead(3, 25)
	leader.SetCommitted(math.MaxUint64)
	_, err := leader.log.Retain(0, 1, 12)
	require.NoError(t, err)
	_, err = leader.log.Compact(context.Background(), CompactOptions{})
	require.NoError(t, err)
	require.Greater(t, len(leader.log.inArchive()), 3)
	_, err = follower.Stage(leader.Serve)
	require.NoError(t, err)
	require.NoError(t, follower.Restore())
	follower.follow(leader)
	follower.SetCommitted(math.MaxUint64)
	require.NoError(t, follower.log.Sync(context.Background()))
	return leader, follower
}

func (r *testReplica) historyIndexes() (indexes []uint64) {
	for _, f := range historyFrames(r.t, r.log, r.log.History().Start(), 1<<20) {
		indexes = append(indexes, f.Index())
	}
	return indexes
}

// copyArchive copies from a source, and requires that nothing is left to copy.
func (r *testReplica) copyArchive(ask func([]byte) ([]byte, error)) {
	r.t.Helper()
	left, err := r.CopyArchive(ask)
	require.NoError(r.t, err)
	lack, err := r.ArchiveLack(ask)
	require.NoError(r.t, err)
	require.Zero(r.t, left+lack)
}

func (r *testReplica) archivedFile(i int) string {
	return path.Join("p", r.log.inArchive()[i].walName())
}

func (r *testReplica) flipArchived(i int) {
	f, err := r.mem.OpenWrite(r.archivedFile(i))
	require.NoError(r.t, err)
	_, err = f.WriteAt([]byte("damage"), 150)
	require.NoError(r.t, errors.Join(err, f.Close()))
}

func TestArchiveIsCopiedThroughPowerCuts(t *testing.T) {
	leader, follower := archivingPair(t)
	require.Len(t, leader.historyIndexes(), 25)
	size, count := leader.log.Archived()
	lack, err := follower.ArchiveLack(leader.Serve)
	require.NoError(t, err)
	require.Equal(t, size, lack)

	for _, image := range follower.crashImages(func() { follower.copyArchive(leader.Serve) }) {
		again := openTestReplica(t, image, 1500)
		again.SetCommitted(math.MaxUint64)
		again.copyArchive(leader.Serve)
		require.Equal(t, leader.historyIndexes(), again.historyIndexes())
		files, err := image.ReadDir("p/archive")
		require.NoError(t, err)
		require.Len(t, slices.DeleteFunc(files, func(e vfs.Entry) bool { return path.Ext(e.Name) == idxSuffix }), count)
		_, err = image.Stat("p/" + QuarantineDir)
		require.Error(t, err)
	}
}

func TestArchiveCopyIsVerifiedAndKeepsItsProgress(t *testing.T) {
	leader, follower := archivingPair(t)
	chunks := 0
	_, err := follower.CopyArchive(func(request []byte) ([]byte, error) {
		reply, err := leader.Serve(request)
		if request[0] == requestArchived {
			if chunks++; chunks == 3 {
				reply[len(reply)/2]++
			}
		}
		return reply, err
	})
	require.ErrorContains(t, err, "damaged or incomplete")
	require.Len(t, follower.log.inArchive(), 2)
	follower.copyArchive(leader.Serve)
	require.Equal(t, leader.historyIndexes(), follower.historyIndexes())
}

func TestArchiveCopyReplacesACompactedVersion(t *testing.T) {
	leader, follower := archivingPair(t)
	_, err := follower.log.Retain(0, 1, math.MaxUint64)
	require.NoError(t, err)
	require.True(t, follower.log.inArchive()[0].gaps)
	leader.copyArchive(follower.Serve)
	follower.copyArchive(leader.Serve)
	require.Len(t, leader.historyIndexes(), 25)
	require.Len(t, follower.historyIndexes(), 25)
}

func TestArchiveCopyLeavesOutWhatLimitsAndTrimsRemove(t *testing.T) {
	leader, follower := archivingPair(t)
	all := leader.log.inArchive()
	limited := archivingOptions
	limited.ArchiveBytes = all[len(all)-1].sealed.Load().size + 1
	follower.log.SetOptions(limited)
	follower.copyArchive(leader.Serve)
	require.Len(t, follower.log.inArchive(), 1)

	follower.log.SetOptions(archivingOptions)
	_, err := follower.log.Trim(all[1].base, math.MaxUint64, false)
	require.NoError(t, err)
	follower.copyArchive(leader.Serve)
	require.Equal(t, all[1].base, follower.log.History().Start())
}

func TestArchiveCopyWaitsForTheLog(t *testing.T) {
	leader, _ := archivingPair(t)
	empty := openTestReplica(t, vfs.NewMem(), 1500)
	left, err := empty.CopyArchive(leader.Serve)
	require.NoError(t, err)
	size, _ := leader.log.Archived()
	require.Equal(t, size, left)
	require.Empty(t, empty.log.inArchive())
}

func TestArchiveCopyKeepsADamagedVersionUntilAnIntactOneIsFound(t *testing.T) {
	leader, follower := archivingPair(t)
	intact := openTestReplica(t, leader.mem.CrashClean(), 1500)
	leader.flipArchived(0)
	require.NoError(t, leader.mem.Remove(leader.archivedFile(2)))
	f, err := leader.mem.OpenWrite(leader.archivedFile(1))
	require.NoError(t, err)
	require.NoError(t, errors.Join(f.Truncate(400), f.Close()))

	follower.copyArchive(leader.Serve)
	copied := follower.log.inArchive()
	require.Len(t, copied, len(leader.log.inArchive())-1)
	require.NotEmpty(t, copied[0].damaged())
	require.NotEmpty(t, copied[1].damaged())

	follower.copyArchive(intact.Serve)
	leader.copyArchive(follower.Serve)
	require.Len(t, follower.historyIndexes(), 25)
	require.Len(t, leader.historyIndexes(), 25)
}

func TestArchiveOfAnEarlierCopyIsASource(t *testing.T) {
	leader, _ := archivingPair(t)
	disk := leader.mem.CrashClean()
	require.NoError(t, disk.Rename("p", "old"))
	store := openStore(t, disk, newClock())
	require.NoError(t, store.RemoveReplica("p"))
	r, _, err := store.OpenReplica("p", archivingOptions, func() {})
	require.NoError(t, err)
	_, err = r.Stage(leader.Serve)
	require.NoError(t, errors.Join(err, r.Restore()))
	successor := &testReplica{r, t, disk}
	successor.follow(leader)
	r.SetCommitted(math.MaxUint64)
	ask, err := r.ArchiveIn("old")
	require.NoError(t, err)
	successor.copyArchive(ask)
	require.Len(t, successor.historyIndexes(), 25)

	require.NoError(t, errors.Join(disk.Remove("old/ARCHIVE"), disk.Remove("old/ARCHIVE.prev")))
	_, err = r.ArchiveIn("old")
	require.ErrorContains(t, err, "old/ARCHIVE is missing or damaged")
}
