package storage

import (
	"io/fs"
	"math"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestServeRefusesWhatItCannotAnswer(t *testing.T) {
	r, _ := followedLeader(t, 0)
	require.NoError(t, r.log.SaveCheckpoint(15, nil))
	first, active := r.log.segments()[0], r.log.segments()[2]
	for name, c := range map[string]struct {
		request []byte
		want    string
	}{
		"empty":                     {nil, "malformed"},
		"too long":                  {append(fileRequest(requestListing, 0, 0), 0), "malformed"},
		"negative position":         {fileRequest(requestSegment, first.id, -1), "malformed"},
		"unknown kind":              {fileRequest(99, 0, 0), "unknown file request 99"},
		"unknown segment":           {fileRequest(requestSegment, 99, 0), errGone.Error()},
		"active segment":            {fileRequest(requestSegment, active.id, 0), errGone.Error()},
		"segment that is not there": {fileRequest(requestArchived, first.id, 0), errGone.Error()},
		"end of a segment":          {fileRequest(requestSegment, first.id, first.sealed.Load().size), "request for position"},
		"beyond a checkpoint":       {fileRequest(requestCheckpoint, 15, math.MaxInt64), "request for position"},
		"unknown chunk":             {fileRequest(requestChunk, 99, 0), checkpointfile.ErrChunkLost.Error()},
	} {
		_, err := r.Serve(c.request)
		require.ErrorContains(t, err, c.want, name)
	}
	_, err := r.Serve(fileRequest(requestCheckpoint, 14, 0))
	require.ErrorIs(t, err, fs.ErrNotExist)

	require.NoError(t, r.log.Close())
	_, err = r.Serve(fileRequest(requestListing, 0, 0))
	require.ErrorIs(t, err, ErrClosed)
}

func TestServeRecordsTheDamageOfASegmentThatItSends(t *testing.T) {
	r, _ := followedLeader(t, 0)
	first := r.log.segments()[0]
	flip(t, r.log.fs, first.walName(), 150, 0)
	r = openTestReplica(t, r.mem.CrashClean(), 1500)
	_, err := r.Serve(fileRequest(requestSegment, first.id, 0))
	require.NoError(t, err)
	require.Equal(t, 1, r.log.Damaged())
}

func TestMalformedListOfArchivedSegmentsIsRefused(t *testing.T) {
	leader, follower := archivingPair(t)
	for _, size := range []int{7, 20} {
		_, err := follower.CopyArchive(leader.altering(requestArchive, func(_ uint64, reply []byte) ([]byte, error) { return reply[:size], nil }))
		require.ErrorContains(t, err, "malformed")
	}
}

func TestArchiveCopyFollowsTheSourcesTrim(t *testing.T) {
	leader, follower := archivingPair(t)
	untrimmed := openTestReplica(t, leader.mem.CrashClean(), 1500)
	leader.trim(10)
	follower.copyArchive(leader.Serve)
	for _, r := range []*testReplica{follower, follower.afterPowerCut(1)} {
		r.SetCommitted(math.MaxUint64)
		r.copyArchive(untrimmed.Serve)
		require.EqualValues(t, 10, r.log.History().Start(), "trimmed messages do not return")
	}
}

func TestArchiveCopyDiscardsWhatIsNoLongerWanted(t *testing.T) {
	leader, follower := archivingPair(t)
	require.NoError(t, follower.log.fs.MkdirAll(archiveDir))
	require.NoError(t, sealed.WriteFile(follower.log.fs, archiveDir+"/interrupted.part", []byte("frames")))
	follower.copyArchive(leader.altering(requestArchived, func(_ uint64, reply []byte) ([]byte, error) {
		follower.trim(10)
		return reply, nil
	}))
	require.EqualValues(t, 10, follower.log.History().Start())
	require.Empty(t, namesEnding(t, follower.log.fs, archiveDir, ".part"))
}

func TestArchiveCopyDeletesTheVersionsThatItReplaces(t *testing.T) {
	leader, follower := archivingPair(t)
	_, err := follower.log.Retain(0, 1, math.MaxUint64)
	require.NoError(t, err)
	follower.copyArchive(leader.Serve)
	_, count := follower.log.Archived()
	require.Len(t, namesEnding(t, follower.log.fs, archiveDir, walSuffix), count)
	require.Empty(t, follower.log.manifest.Removing)
}

func TestArchiveCopyThatCannotBeListedIsDeletedAtTheNextStart(t *testing.T) {
	leader, follower := archivingPair(t)
	follower, disk := follower.reopenHooked(archivingOptions)
	follower.SetCommitted(math.MaxUint64)
	_, err := follower.log.Retain(0, 1, math.MaxUint64)
	require.NoError(t, err)
	before := follower.historyIndexes()
	disk.fail(vfs.OpCreate, archiveName)
	_, err = follower.CopyArchive(leader.Serve)
	require.ErrorIs(t, err, syscall.EIO)
	require.Equal(t, before, follower.historyIndexes())
	require.Empty(t, follower.log.archiveDeleting)

	again := follower.afterPowerCut(1)
	_, count := again.log.Archived()
	require.Len(t, namesEnding(t, again.log.fs, archiveDir, walSuffix), count)
	require.Empty(t, namesEnding(t, again.log.fs, QuarantineDir, ""))
}

func TestLongArchiveIsListedInPages(t *testing.T) {
	source, r := openTestReplica(t, vfs.NewMem(), 0), openTestReplica(t, vfs.NewMem(), 0)
	var archived []*segment
	for i := range uint64(archivePage + 1) {
		e := segmentEntry{ID: i, Base: i, FirstIndex: i + 1, Sealed: true, Size: 100, EndOffset: i + 1, EndIndex: i + 1}
		archived = append(archived, source.log.segmentOf(&e))
	}
	source.log.mu.Lock()
	source.log.publishArchive(archived)
	source.log.mu.Unlock()

	pages := 0
	lack, err := r.ArchiveLack(source.altering(requestArchive, func(_ uint64, reply []byte) ([]byte, error) {
		pages++
		return reply, nil
	}))
	require.NoError(t, err)
	require.EqualValues(t, 100*len(archived), lack)
	require.Equal(t, 2, pages)
}
