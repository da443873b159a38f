package storage

import (
	"encoding/json"
	"math"
	"path"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// termsOf returns TermAt of the indexes from 1 to last.
func (r *testReplica) termsOf(last uint64) (terms []uint32) {
	for i := uint64(1); i <= last; i++ {
		terms = append(terms, r.TermAt(i))
	}
	return terms
}

func TestTermsThatNoManifestHasAreFoundInTheFrames(t *testing.T) {
	r := openTestReplica(t, vfs.NewMem(), 0)
	r.lead(2, 4)
	r.lead(3, 1)
	r.lead(7, 3)
	require.NoError(t, r.log.Sync(t.Context()))
	want := []uint32{2, 2, 2, 2, 3, 7, 7, 7, 0}
	require.Equal(t, want, r.termsOf(9))
	require.Equal(t, want, r.afterPowerCut(1).termsOf(9))
}

func TestTermsOfTruncatedFramesAreForgotten(t *testing.T) {
	r, leader := openTestReplica(t, vfs.NewMem(), 0), openTestReplica(t, vfs.NewMem(), 0)
	leader.lead(2, 2)
	r.follow(leader)
	r.lead(3, 2)
	require.NoError(t, r.log.Seal()) // the manifest now has term 3
	leader.lead(2, 2)
	r.follow(leader)
	require.NoError(t, r.log.Sync(t.Context()))
	want := []uint32{2, 2, 2, 2}
	require.Equal(t, want, r.termsOf(4))
	require.Equal(t, want, r.afterPowerCut(1).termsOf(4))
}

func TestReplicaWithALostSegmentOpensReadOnly(t *testing.T) {
	r, _ := followedLeader(t, 0)
	require.NoError(t, r.log.Sync(t.Context()))
	disk := r.mem.CrashClean()
	for _, s := range r.log.segments()[1:] {
		require.NoError(t, disk.Remove("p/"+s.walName()))
	}
	saved := r.log.manifest
	saved.Replica = nil // the terms could come only from the lost frames
	body, err := json.Marshal(&saved)
	require.NoError(t, err)
	require.NoError(t, sealed.Write(vfs.Folder(disk, "p"), manifestName, "manifest", Version, body))
	again, report, err := openStore(t, disk, newClock()).OpenReplica("p", LogOptions{}, func() {})
	require.NoError(t, err)
	require.True(t, report.ReadOnly)
	require.ErrorIs(t, again.Append(r.bytesOf(11, 11, 1), false), ErrReadOnly)
}

func TestReopenedReplicaKnowsItsNewestTimeAndWhatIsCommitted(t *testing.T) {
	r, _ := followedLeader(t, 0)
	r.trim(10)
	require.NoError(t, r.log.Seal())
	again := r.afterPowerCut(1)
	require.Equal(t, r.log.Newest(), again.log.Newest())
	require.EqualValues(t, 5, again.Committed())
	require.Equal(t, End{Offset: 10, Index: 5}, again.log.Visible())
	require.Equal(t, r.log.Written(), again.SetCommitted(math.MaxUint64))
}

func TestFollowerRefusesToContinueASegmentThatItHasRemoved(t *testing.T) {
	leader, _ := followedLeader(t, 0)
	leader.trim(20)
	follower := openTestReplica(t, vfs.NewMem(), 0)
	_, err := follower.Stage(leader.Serve)
	require.NoError(t, err)
	require.NoError(t, follower.Restore())
	f := protocol.Frame(leader.bytesOf(11, 11, 1))
	withoutBoundary := protocol.Stamp{Timestamp: f.Header().Timestamp(), Offset: 20, Index: 11, Term: 2}
	withoutBoundary.Apply(f)
	require.ErrorContains(t, follower.Append(f, false), "removed or compacted")
}

func TestFollowerNeedsPreparationForANewSegmentOnly(t *testing.T) {
	leader, _ := followedLeader(t, 0)
	follower := openTestReplica(t, vfs.NewMem(), 0)
	require.NoError(t, follower.Append(leader.bytesOf(1, 3, 1<<20), false))
	require.False(t, follower.NeedsPreparation(leader.bytesOf(4, 5, 1<<20)))
	require.True(t, follower.NeedsPreparation(leader.bytesOf(4, 6, 1<<20)))
}

func TestAskingForPreparationDoesNotWaitForAnAppend(t *testing.T) {
	disk := newHookedDisk(vfs.NewMem())
	_, l, _ := testLog(t, disk, newClock(), LogOptions{})
	growth := Growth{Bytes: 1, Records: 1}
	needed := l.NeedsPreparation(growth, 0)
	require.True(t, needed)
	disk.on(func(op vfs.Op) error {
		if op.Kind == vfs.OpCreate && path.Ext(op.Name) == walSuffix {
			needed = l.NeedsPreparation(growth, 0)
		}
		return nil
	})
	putKey(t, l, "a", nil)
	require.False(t, needed)
}

func TestReplicaThatContinuesAloneSkipsIndexesButNoOffsets(t *testing.T) {
	leader, r := followedLeader(t, 5)
	leader.lead(2, 1)
	leader.SetCommitted(16)
	require.NoError(t, leader.log.SaveCheckpoint(16, nil))
	r.requireMirror(leader, 16) // this log never gets that frame

	require.NoError(t, r.ContinueAlone(2))
	require.EqualValues(t, 5, r.Committed(), "the log has reached that term")
	require.NoError(t, r.ContinueAlone(9))
	end := End{Offset: 30, Index: 15 + skippedIndexes}
	for _, r := range []*testReplica{r.afterPowerCut(1), r} {
		require.Equal(t, end, r.log.Visible())
		require.Equal(t, end.Offset, r.log.Gaps())
		require.Equal(t, r.log.segments()[2].sealed.Load().lastTS, uint64(r.log.Newest()))
		require.Len(t, readAll(t, r.log, 0, 1<<20), 30)
		require.NoError(t, r.InstallCheckpoint())
		requireCheckpoint(t, r.log, 0, nil)
		require.Empty(t, namesEnding(t, r.log.fs, incomingDir, checkpointfile.Suffix))
		r.lead(1, 1)
		require.EqualValues(t, 9, r.TermAt(end.Index))
		require.EqualValues(t, 9, r.TermAt(end.Index+1))
	}
}

func TestReplicaThatContinuesAloneInstallsACheckpointOfItsOwnFrames(t *testing.T) {
	leader, r := followedLeader(t, 5)
	require.NoError(t, leader.log.SaveCheckpoint(12, []byte("twelve")))
	r.requireMirror(leader, 12)
	require.NoError(t, r.ContinueAlone(9))
	requireCheckpoint(t, r.log, 12, []byte("twelve"))
}
