package storage

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

var allIndexes = []uint64{1, 2, 3, 4, 5, 6, 7}

// archiveBefore turns the archive on, and lets retention move the segments before an index into it.
func (r *testReplica) archiveBefore(index uint64) {
	r.log.SetOptions(LogOptions{Archive: true})
	_, err := r.log.Retain(0, 1, index)
	require.NoError(r.t, err)
}

func TestHistoryKeepsWhatOnlyTheLogHasWhateverTheBoundaries(t *testing.T) {
	leader, follower := mergingReplicas(t, "a", "b", "c", "d", "e", "f")
	leader.mergeRange(1, 3)
	leader.mergeRange(4, 6)
	follower.mergeRange(2, 5)
	follower.log.SetOptions(LogOptions{Archive: true})
	follower.mirror(leader)
	require.Equal(t, allIndexes, follower.historyIndexes())

	size, _ := follower.log.Archived()
	follower.log.SetOptions(LogOptions{Archive: true, ArchiveBytes: size - 1})
	_, err := follower.log.RetainArchive()
	require.NoError(t, err)
	require.Equal(t, allIndexes, follower.historyIndexes())
}

func TestSnapshotsMergedSegmentIsArchivedBesideItsArchivedParts(t *testing.T) {
	leader, follower := mergingReplicas(t, "a", "b", "c")
	follower.archiveBefore(3)
	putSealed(t, leader.log, "d", "e")
	leader.lead(1, 1)
	leader.SetCommitted(math.MaxUint64)
	leader.mergeRange(1, 6)
	_, err := follower.Stage(leader.Serve)
	require.NoError(t, err)
	require.NoError(t, follower.Restore())
	follower.follow(leader)
	follower.SetCommitted(math.MaxUint64)
	require.NoError(t, follower.log.Sync(t.Context()))

	for _, image := range follower.crashImages(func() { follower.archiveBefore(math.MaxUint64) }) {
		again := openTestReplica(t, image, 0)
		again.SetCommitted(math.MaxUint64)
		again.archiveBefore(math.MaxUint64)
		require.Len(t, again.log.inArchive(), 3)
		require.Equal(t, allIndexes, again.historyIndexes())
	}
}

func TestArchivesWithOtherBoundariesAreCopied(t *testing.T) {
	for name, prepare := range map[string]func(source, target *testReplica){
		"the source has merged": func(source, target *testReplica) {
			source.mergeRange(1, 4)
			_, err := target.log.Retain(0, 1, 3)
			require.NoError(t, err)
			target.archiveBefore(5)
		},
		"the target has merged": func(_, target *testReplica) {
			compact(t, target.log, merging)
		},
	} {
		source, target := mergingReplicas(t, "a", "a", "a", "d", "e", "f")
		prepare(source, target)
		source.archiveBefore(7)
		target.copyArchive(source.Serve)
		require.Equal(t, allIndexes, target.historyIndexes(), name)
		lack, err := target.ArchiveLack(source.Serve)
		require.NoError(t, err)
		require.Zero(t, lack, name)
	}
}

// historyOffsets returns the offsets of the messages in the history, and checks the replica's files.
func (r *testReplica) historyOffsets() (offsets []uint64) {
	for _, f := range historyFrames(r.t, r.log, r.log.History().Start(), 1<<20) {
		if f.Header().RecordCount() > 0 && f.Live() > 0 {
			offsets = append(offsets, f.Header().Offset())
		}
	}
	require.NoError(r.t, r.log.Sync(r.t.Context()))
	report, err := Check(r.mem.CrashClean(), "p", nil)
	require.NoError(r.t, err)
	require.True(r.t, report.OK(), "%+v", report.Damage)
	return offsets
}

func TestArchivedOriginalsStayBesideSlicesOfACompactedMerge(t *testing.T) {
	for _, mergedIsCopied := range []bool{false, true} {
		merged, originals := mergingReplicas(t, "a", "b", "b", "b", "b", "c")
		compact(t, merged.log, merging)
		compact(t, merged.log, merging) // removes the frame that ended the second segment
		_, err := originals.log.Retain(0, 1, 3)
		require.NoError(t, err)
		originals.archiveBefore(5)
		originals.log.SetOptions(LogOptions{})
		_, err = originals.log.Retain(0, 1, 7)
		require.NoError(t, err)

		target, source := merged, originals
		if mergedIsCopied {
			target, source = originals, merged
			merged.archiveBefore(7)
		}
		target.copyArchive(source.Serve)
		target.archiveBefore(7)
		require.Equal(t, []uint64{0, 2, 3, 4, 5, 6}, target.historyOffsets())
		require.True(t, covers(target.log.inArchive(), 1, 6))
		lack, err := target.ArchiveLack(source.Serve)
		require.NoError(t, err)
		require.Zero(t, lack)
	}
}

func TestTrimmedPartOfAMergedSegmentIsNotCopied(t *testing.T) {
	source, target := mergingReplicas(t, "a", "b", "c", "d", "e", "f")
	source.mergeRange(1, 6)
	for _, r := range []*testReplica{source, target} {
		r.archiveBefore(7)
		_, err := r.log.Trim(3, math.MaxUint64, false)
		require.NoError(t, err)
	}
	target.copyArchive(source.Serve)
	require.Equal(t, []uint64{3, 4, 5, 6}, target.historyOffsets())
}

func TestSegmentThatStraddlesAnArchivedOneIsArchivedInPart(t *testing.T) {
	source, target := mergingReplicas(t, "a", "b", "c", "d", "e", "f")
	source.mergeRange(1, 4)
	source.archiveBefore(5)
	target.mergeRange(3, 6)
	_, err := target.log.Retain(0, 1, 3)
	require.NoError(t, err)
	target.copyArchive(source.Serve)
	target.archiveBefore(7)
	require.Equal(t, []uint64{0, 1, 2, 3, 4, 5, 6}, target.historyOffsets())
}

func TestMergedSegmentIsArchivedIfAnyOfItsPartsNeverWas(t *testing.T) {
	r, _ := mergingReplicas(t, "a", "a", "b", "c", "d", "e")
	r.log.segments()[0].archived = true
	compact(t, r.log, merging)
	r.archiveBefore(7)
	require.Equal(t, []uint64{1, 2, 3, 4, 5, 6}, r.historyOffsets())
}

func TestFramesThatARecoveryGaveUpDoNotReturnThroughAnArchive(t *testing.T) {
	for _, archivesOriginal := range []bool{false, true} {
		for _, lostAreCompacted := range []bool{false, true} {
			other, survivor := openTestReplica(t, vfs.NewMem(), 0), openTestReplica(t, vfs.NewMem(), 0)
			other.lead(1, 3)
			survivor.follow(other)
			putSealed(t, other.log, "lost")
			other.lead(1, 1)
			other.SetCommitted(math.MaxUint64)
			if lostAreCompacted {
				compact(t, other.log, CompactOptions{})
			}
			other.archiveBefore(math.MaxUint64)

			require.NoError(t, survivor.ContinueAlone(2))
			survivor.lead(2, 1)
			survivor.SetCommitted(math.MaxUint64)
			survivor.log.SetOptions(LogOptions{Archive: archivesOriginal})
			compact(t, survivor.log, CompactOptions{})
			lack, err := survivor.ArchiveLack(other.Serve)
			require.NoError(t, err)
			require.Zero(t, lack)
		}
	}
}
