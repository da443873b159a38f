package storage

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io/fs"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/vfs"
)

var errUnreachable = errors.New("the other replica is unreachable")

func unreachable([]byte) ([]byte, error) { return nil, errUnreachable }

// followedLeader returns a leader with 15 committed frames in three segments, and a follower that has them all but knows
// only that they are committed up to commit.
func followedLeader(t *testing.T, commit uint64) (leader, follower *testReplica) {
	leader = openTestReplica(t, vfs.NewMem(), 1500)
	leader.lead(2, 15)
	leader.SetCommitted(15)
	require.Equal(t, []uint64{5, 10}, boundaries(leader.log))
	return leader, leader.newFollower(commit)
}

func (r *testReplica) newFollower(commit uint64) *testReplica {
	follower := openTestReplica(r.t, vfs.NewMem(), 1500)
	for i := uint64(1); i <= r.log.Written().Index; i++ {
		require.NoError(r.t, follower.Append(r.bytesOf(i, i, 1), false))
	}
	follower.SetCommitted(commit)
	return follower
}

func (r *testReplica) requireMirror(source *testReplica, wantRetryAt uint64) {
	r.t.Helper()
	retryAt, err := r.Mirror(context.Background(), source.Serve)
	require.NoError(r.t, err)
	require.Equal(r.t, wantRetryAt, retryAt)
}

// altering is Serve, except that change replaces the replies to one kind of request.
func (r *testReplica) altering(kind byte, change func(pos uint64, reply []byte) ([]byte, error)) func([]byte) ([]byte, error) {
	return func(request []byte) ([]byte, error) {
		reply, err := r.Serve(request)
		if err != nil || request[0] != kind {
			return reply, err
		}
		return change(binary.BigEndian.Uint64(request[9:]), reply)
	}
}

// refusing is Serve, except that one kind of request fails.
func (r *testReplica) refusing(kind byte) func([]byte) ([]byte, error) {
	return r.altering(kind, func(uint64, []byte) ([]byte, error) { return nil, errUnreachable })
}

// afterPowerCut opens the replica on what a power cut leaves of its disk.
func (r *testReplica) afterPowerCut(seed uint64) *testReplica {
	return openTestReplica(r.t, r.mem.Crash(rand.New(rand.NewPCG(seed, 5))), 1500)
}

func (r *testReplica) trim(offset uint64) {
	r.t.Helper()
	_, err := r.log.Trim(offset, math.MaxUint64, false)
	require.NoError(r.t, err)
}

func TestCopiedCheckpointWaitsForItsCommit(t *testing.T) {
	leader, follower := followedLeader(t, 5)
	require.NoError(t, leader.log.SaveCheckpoint(10, []byte("ten")))
	follower.requireMirror(leader, 10)
	require.NoError(t, leader.log.SaveCheckpoint(12, []byte("twelve")))
	follower.requireMirror(leader, 12)
	require.Equal(t, []string{checkpointfile.Name(12)}, namesEnding(t, follower.log.fs, incomingDir, ""))
	require.NoError(t, follower.InstallCheckpoint())
	requireCheckpoint(t, follower.log, 0, nil)

	follower.SetCommitted(12)
	_, err := follower.Mirror(context.Background(), unreachable)
	require.ErrorIs(t, err, errUnreachable)
	requireCheckpoint(t, follower.log, 12, []byte("twelve"))
	for seed := range uint64(4) {
		again := follower.afterPowerCut(seed)
		requireCheckpoint(t, again.log, 12, []byte("twelve"))
		require.EqualValues(t, 12, again.Committed())
	}

	retryAt, err := follower.Mirror(context.Background(), leader.refusing(requestCheckpoint))
	require.NoError(t, err, "a checkpoint is copied once")
	require.Zero(t, retryAt)
	_, err = follower.log.fs.Stat(incomingDir)
	require.ErrorIs(t, err, fs.ErrNotExist)
}

func TestWaitingCheckpointSurvivesAPowerCutAndIsPassedOn(t *testing.T) {
	leader, follower := followedLeader(t, 5)
	body := chunkedState(1)
	require.NoError(t, leader.log.SaveChunkedCheckpoint(12, body, nil, testChunkBytes))
	require.NoError(t, follower.log.Sync(t.Context()))
	follower.requireMirror(leader, 12)
	require.NoError(t, follower.log.SaveCheckpoint(5, nil)) // removes the chunks that nothing needs

	third := leader.newFollower(15)
	third.requireMirror(follower, 0)
	requireCheckpoint(t, third.log, 12, body)

	again := follower.afterPowerCut(1)
	again.SetCommitted(12)
	require.NoError(t, again.InstallCheckpoint())
	requireCheckpoint(t, again.log, 12, body)
}

func TestFollowerHasTheLeadersNewestTwoCheckpoints(t *testing.T) {
	leader, follower := followedLeader(t, 15)
	for _, index := range []uint64{3, 6, 9} {
		require.NoError(t, leader.log.SaveCheckpoint(index, []byte{byte(index)}))
		follower.requireMirror(leader, 0)
	}
	want, err := leader.CheckpointSums()
	require.NoError(t, err)
	require.Len(t, want, 2)
	require.NotEqual(t, want[6], want[9])
	got, err := follower.CheckpointSums()
	require.NoError(t, err)
	require.Equal(t, want, got)
}

func TestCheckpointThatCannotBeInstalledDurablyFailsTheLog(t *testing.T) {
	leader, follower := followedLeader(t, 5)
	require.NoError(t, leader.log.SaveCheckpoint(12, nil))
	follower.requireMirror(leader, 12)
	follower, disk := follower.reopenHooked(LogOptions{})
	follower.SetCommitted(12)
	disk.fail(vfs.OpSyncDir, incomingDir)
	require.ErrorIs(t, follower.InstallCheckpoint(), ErrFailed)
}

// reopenHooked opens the replica on a copy of its disk whose operations can be failed.
func (r *testReplica) reopenHooked(o LogOptions) (*testReplica, *hookedDisk) {
	require.NoError(r.t, r.log.Sync(r.t.Context())) // any append to a replica may be buffered
	disk := newHookedDisk(r.mem.CrashClean())
	replica, _, err := openStore(r.t, disk, newClock()).OpenReplica("p", o, func() {})
	require.NoError(r.t, err)
	return &testReplica{replica, r.t, disk.mem}, disk
}

func TestCopiedCheckpointMustPassTheOwnersCheck(t *testing.T) {
	for _, body := range [][]byte{[]byte("small"), chunkedState(1)} {
		leader, follower := followedLeader(t, 15)
		require.NoError(t, leader.log.SaveChunkedCheckpoint(12, body, nil, testChunkBytes))
		refusal := errors.New("cannot be restored")
		follower.CheckCheckpoints(func(got []byte) error {
			require.Equal(t, body, got)
			return refusal
		})
		_, err := follower.Mirror(context.Background(), leader.Serve)
		require.ErrorIs(t, err, refusal)
		requireCheckpoint(t, follower.log, 0, nil)
		require.Empty(t, namesEnding(t, follower.log.fs, incomingDir, ""))
	}
}

func TestFollowerCopiesAndVerifiesTheChunksThatItLacks(t *testing.T) {
	leader, follower := followedLeader(t, 15)
	body, shared := chunkedState(1), []byte("shared state")
	ids := []uint64{checkpointfile.IDOf(shared)}
	require.NoError(t, leader.log.SaveChunk(shared))
	require.NoError(t, leader.log.SaveChunkedCheckpoint(10, body, ids, testChunkBytes))
	_, err := follower.Mirror(context.Background(), leader.altering(requestChunk, func(_ uint64, reply []byte) ([]byte, error) { return reply[1:], nil }))
	require.ErrorContains(t, err, "has another hash")

	follower.requireMirror(leader, 0)
	requireCheckpoint(t, follower.log, 10, body)
	chunks := namesEnding(t, leader.log.fs, ".", ".chunk")
	require.Equal(t, chunks, namesEnding(t, follower.log.fs, ".", ".chunk"))

	ofBody := slices.IndexFunc(chunks, func(name string) bool {
		id, _ := checkpointfile.ParseChunkName(name)
		return id != ids[0]
	})
	require.NoError(t, follower.log.fs.Remove(chunks[ofBody]))
	require.NoError(t, leader.log.SaveChunkedCheckpoint(12, body, ids, testChunkBytes))
	_, err = follower.Mirror(context.Background(), leader.refusing(requestChunk))
	require.NoError(t, err)
	requireCheckpoint(t, follower.log, 12, body)
	require.Equal(t, chunks, namesEnding(t, follower.log.fs, ".", ".chunk"), "the lost copy is restored")
}

func TestInterruptedCopyContinuesUnlessItsBeginningIsTorn(t *testing.T) {
	for torn, want := range map[bool][]uint64{false: {100}, true: {100, 0}} {
		leader, follower := followedLeader(t, 15)
		body := bytes.Repeat([]byte("state"), 100)
		require.NoError(t, leader.log.SaveCheckpoint(12, body))
		_, err := follower.Mirror(context.Background(), leader.altering(requestCheckpoint, func(pos uint64, reply []byte) ([]byte, error) {
			if pos > 0 {
				return nil, errUnreachable
			}
			return reply[:100], nil
		}))
		require.ErrorIs(t, err, errUnreachable)
		if torn {
			flip(t, follower.log.fs, incomingDir+"/"+checkpointfile.Name(12)+".part", 90, 0)
		}

		var asked []uint64
		_, err = follower.Mirror(context.Background(), leader.altering(requestCheckpoint, func(pos uint64, reply []byte) ([]byte, error) {
			asked = append(asked, pos)
			return reply, nil
		}))
		require.NoError(t, err)
		require.Equal(t, want, asked)
		requireCheckpoint(t, follower.log, 12, body)
	}
}

func TestUnusableRepliesStageNothing(t *testing.T) {
	leader, follower := followedLeader(t, 0)
	leader.shrink()
	for want, ask := range map[string]func([]byte) ([]byte, error){
		"file listing":       leader.altering(requestListing, func(_ uint64, reply []byte) ([]byte, error) { return reply[1:], nil }),
		"0 bytes instead of": leader.altering(requestSegment, func(uint64, []byte) ([]byte, error) { return nil, nil }),
		"unsealed segment": leader.altering(requestListing, func(_ uint64, reply []byte) ([]byte, error) {
			return bytes.ReplaceAll(reply, []byte(`"sealed":true`), []byte(`"sealed":false`)), nil
		}),
	} {
		_, err := follower.Stage(leader.Serve)
		require.NoError(t, err)
		require.NoError(t, follower.log.fs.Remove(partName(&follower.staged.Segments[0])))
		_, err = follower.Stage(ask)
		require.ErrorContains(t, err, want)
		require.ErrorContains(t, follower.Restore(), "no snapshot")
	}
}

func TestFollowerRemovesNothingBeyondItsCommit(t *testing.T) {
	leader, follower := followedLeader(t, 7)
	leader.trim(20)
	follower.requireMirror(leader, 11)
	require.EqualValues(t, 6, follower.Start())
	follower.SetCommitted(10)
	follower.requireMirror(leader, 11)
	require.EqualValues(t, 6, follower.Start(), "the boundary is agreed only once a later frame is committed")
	follower.SetCommitted(11)
	follower.requireMirror(leader, 0)
	require.EqualValues(t, 11, follower.Start())
}

func TestFollowerArchivesWhatRetentionRemovedButNotWhatATrimDid(t *testing.T) {
	leader, follower := followedLeader(t, 15)
	follower.log.SetOptions(archivingOptions)
	_, err := leader.log.Retain(0, 1, math.MaxUint64)
	require.NoError(t, err)
	follower.requireMirror(leader, 0)
	require.Len(t, follower.historyIndexes(), 15)

	leader.trim(10)
	follower.requireMirror(leader, 0)
	require.EqualValues(t, 10, follower.log.History().Start())

	follower.log.SetOptions(LogOptions{Archive: true, ArchiveBytes: 1})
	follower.requireMirror(leader, 0)
	require.EqualValues(t, 20, follower.log.History().Start(), "the archive's own limit")
}

func TestFollowerAdoptsHowFarTheLeaderHasCompacted(t *testing.T) {
	leader, follower := followedLeader(t, 15)
	behind := leader.newFollower(15)
	compact(t, behind.log, CompactOptions{Pin: 6})
	compact(t, leader.log, CompactOptions{})
	follower.requireMirror(leader, 0)
	for _, r := range []*testReplica{follower, follower.afterPowerCut(1)} {
		require.EqualValues(t, 20, r.log.Compacted())
		require.EqualValues(t, 20, r.log.Gaps())
	}
	_, err := follower.Mirror(context.Background(), leader.refusing(requestSegment))
	require.NoError(t, err, "a segment is copied once")

	follower.requireMirror(behind, 0)
	require.Equal(t, leader.contents(), follower.contents(), "no replaced message returns")
}

func TestFollowerCopiesACompactedSegmentOnlyOnceItIsCommitted(t *testing.T) {
	leader, follower := followedLeader(t, 10)
	compact(t, leader.log, CompactOptions{})
	follower.requireMirror(leader, 11)
	require.EqualValues(t, 6, follower.First())
	require.EqualValues(t, 10, follower.log.Compacted())
}

func TestFollowerDoesNotCopyCompactedSegmentsThatItHasRemoved(t *testing.T) {
	leader, follower := followedLeader(t, 15)
	compact(t, leader.log, CompactOptions{})
	follower.trim(10)
	follower.requireMirror(leader, 0)
	require.EqualValues(t, 6, follower.Start())
	require.EqualValues(t, 11, follower.First())
}

func TestFollowerRefusesACompactedSegmentThatEndsInsideItsOwn(t *testing.T) {
	leader, _ := followedLeader(t, 15)
	compact(t, leader.log, CompactOptions{})
	other := openTestReplica(t, vfs.NewMem(), 0)
	other.lead(2, 15)
	other.SetCommitted(15)
	_, err := other.Mirror(context.Background(), leader.Serve)
	require.ErrorContains(t, err, "other boundaries")
	require.Len(t, other.contents(), 15)
}

func TestCopyOfASegmentThatWasRemovedMeanwhileIsDiscarded(t *testing.T) {
	leader, follower := followedLeader(t, 15)
	compact(t, leader.log, CompactOptions{})
	_, err := follower.Mirror(context.Background(), leader.altering(requestSegment, func(_ uint64, reply []byte) ([]byte, error) {
		follower.trim(10)
		return reply, nil
	}))
	require.ErrorContains(t, err, "changed during the copy")
	require.EqualValues(t, 6, follower.Start())
	require.Empty(t, slices.DeleteFunc(namesEnding(t, follower.log.fs, ".", walSuffix), func(name string) bool {
		_, id, _ := parseStem(name, walSuffix)
		return id <= follower.log.writtenMark().seg.id
	}))
}

func TestSnapshotGivesTheFollowerTheLeadersState(t *testing.T) {
	leader, _ := followedLeader(t, 0)
	leader.shrink()
	follower := openTestReplica(t, vfs.NewMem(), 1500)
	follower.lead(1, 2)
	_, err := follower.Stage(leader.Serve)
	require.NoError(t, err)
	_, err = follower.Stage(leader.refusing(requestSegment))
	require.NoError(t, err, "what is staged already is used again")
	require.NoError(t, follower.Restore())
	require.ErrorContains(t, follower.Restore(), "no snapshot")

	end := End{Offset: 20, Index: 10}
	require.Equal(t, end.Index, follower.log.LastBegin())
	require.Equal(t, end, follower.SetCommitted(0), "the ends of the old log are forgotten")
	for _, r := range []*testReplica{follower.afterPowerCut(1), follower} {
		require.Equal(t, end, r.log.Written())
		require.Equal(t, end, r.log.Durable())
		require.Equal(t, end, r.log.Visible())
		require.Equal(t, end.Index, r.Committed())
		require.Equal(t, end.Offset, r.log.Compacted())
		require.Equal(t, end.Offset, r.log.Gaps())
		require.EqualValues(t, 10, r.trimmed.Load())
		require.EqualValues(t, 2, r.TermAt(end.Index))
		r.lead(1, 1)
		require.EqualValues(t, 2, r.TermAt(end.Index+1), "terms never decrease")
	}
}

func TestStageDiscardsTheSegmentsOfAnOlderSnapshot(t *testing.T) {
	leader, follower := followedLeader(t, 0)
	leader.shrink()
	_, err := follower.Stage(leader.Serve)
	require.NoError(t, err)
	leader.trim(20)
	_, err = follower.Stage(leader.Serve)
	require.NoError(t, err)
	require.Equal(t, []string{checkpointfile.Name(15)}, namesEnding(t, follower.log.fs, incomingDir, ""))

	require.NoError(t, follower.Restore())
	require.EqualValues(t, 11, follower.Start())
	require.Zero(t, follower.log.Gaps())
}

func TestSnapshotNeverReplacesCommittedFrames(t *testing.T) {
	leader, follower := followedLeader(t, 10)
	leader.shrink()
	_, err := follower.Stage(leader.Serve)
	require.NoError(t, err)
	require.ErrorContains(t, follower.Restore(), "no snapshot beyond the commit index")
	require.Len(t, follower.contents(), 15)
}
