package storage

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// latestValues returns the value of each key that a reader of the whole log ends with.
func latestValues(t *testing.T, l *Log) map[string]string {
	values := map[string]string{}
	for _, f := range rawFrames(t, l) {
		for it := protocol.Records(f); it.Next(); {
			values[string(it.Record.Key)] = string(it.Record.Value)
			if it.Record.Value == nil {
				delete(values, string(it.Record.Key))
			}
		}
	}
	return values
}

// Guarantee: replicas converge.
func TestReplicasConvergeAfterAnyRewritesAndLeaders(t *testing.T) {
	for seed := range uint64(150) {
		rng := rand.New(rand.NewPCG(seed, 121))
		leader, follower := openTestReplica(t, vfs.NewMem(), 0), openTestReplica(t, vfs.NewMem(), 0)
		var steps []string
		for step := range 14 {
			for range 1 + rng.IntN(3) {
				value := fmt.Append(nil, step)
				if rng.IntN(4) == 0 {
					value = nil
				}
				putKey(t, leader.log, fmt.Sprint(rng.IntN(4)), value)
				_, err := appendControl(leader.log, protocol.AppendControl(nil, protocol.ControlLease, nil, make([]byte, 40)), false)
				require.NoError(t, err)
			}
			require.NoError(t, leader.log.Seal())
			leader.lead(1, 1)
			follower.follow(leader)
			leader.SetCommitted(math.MaxUint64)
			follower.SetCommitted(math.MaxUint64)
			want := latestValues(t, leader.log)

			pin := 1 + rng.Uint64N(leader.log.Written().Index)
			action := []string{"compact", "prune", "divide", "mirror", "elect"}[rng.IntN(5)]
			steps = append(steps, action)
			switch action {
			case "compact":
				compact(t, leader.log, CompactOptions{Pin: pin, Merge: rng.IntN(2) == 0, DeleteRetention: time.Nanosecond})
			case "prune":
				compact(t, leader.log, CompactOptions{Pin: pin, Prune: true, Spent: func(protocol.Frame) bool { return true }})
			case "divide":
				_, err := leader.log.Divide(t.Context(), rng.Uint64N(leader.log.Written().Offset-1), CompactOptions{})
				require.NoError(t, err)
			case "mirror":
				leader.log.StopCatchingUp()
				for _, image := range follower.crashImages(func() { follower.mirror(leader) }) {
					again := openTestReplica(t, image, 0)
					if again.SetCommitted(math.MaxUint64); again.log.Written() == leader.log.Written() {
						require.Equal(t, want, latestValues(t, again.log), "seed %d: a deleted value has returned after %v", seed, steps)
					}
				}
			case "elect":
				leader, follower = follower, leader
			}
		}
		follower.mirror(leader)
		leader.log.StopCatchingUp()
		follower.mirror(leader)
		require.Equal(t, leader.frames(), follower.frames(), "seed %d: %v", seed, steps)
		require.Equal(t, leader.size(), follower.size(), "seed %d: %v", seed, steps)

		copied := follower.log.store.Stats().Compacted
		follower.mirror(leader)
		require.Equal(t, copied, follower.log.store.Stats().Compacted, "seed %d: copied again after %v", seed, steps)
	}
}

func TestAFollowerTakesMessagesBackOnlyAboveItsReserve(t *testing.T) {
	leader, _ := smallDiskReplica(t)
	follower, disk := smallDiskReplica(t)
	leader.putLarge(largeFrames)
	follower.follow(leader)
	follower.SetCommitted(math.MaxUint64)
	none := func(uint64, uint64) bool { return false }
	compact(t, follower.log, CompactOptions{Needed: none, Spent: func(protocol.Frame) bool { return false }})

	disk.capacity.Store(leader.size() + smallReserve/2)
	_, err := follower.Mirror(context.Background(), leader.Serve)
	require.ErrorIs(t, err, ErrNoSpace)
	require.Less(t, follower.size(), int64(smallReserve))
	copies, _ := follower.log.fs.ReadDir(incomingDir) // it may not exist
	require.Empty(t, copies)

	disk.capacity.Store(0)
	follower.mirror(leader)
	require.Equal(t, leader.frames(), follower.frames())
	require.Equal(t, Removed{}, follower.log.RemovedFrom(0))
}

func TestAnArchivedLogKeepsFewSegmentsAndItsWholeHistory(t *testing.T) {
	l, now, passed := aged(t, vfs.NewMem(), LogOptions{Archive: true})
	const rounds = 30
	began := make([]int64, rounds)
	for round := range rounds {
		pass(now, passed, time.Minute)
		began[round] = now.Load()
		putSegments(t, l, fmt.Sprintf("a once-%d a", round))
		compact(t, l, merging)
		_, segments := l.Size()
		require.LessOrEqual(t, segments, 3)
	}

	// The archive's limit removes the originals of the merged segment one by one.
	for gone := range rounds {
		l.SetOptions(LogOptions{Archive: true, ArchiveAge: time.Duration(rounds-gone)*time.Minute - time.Second})
		_, err := l.RetainArchive()
		require.NoError(t, err)

		var want []uint64
		for offset := range uint64(3 * rounds) {
			if isUnique := offset%3 == 1; isUnique || offset >= uint64(3*gone) {
				want = append(want, offset)
			}
		}
		for _, from := range []uint64{0, 2, uint64(max(0, 3*gone-1)), uint64(3 * gone)} {
			for _, limit := range []int64{1, 1 << 20} {
				var got []uint64
				for _, f := range historyFrames(t, l, from, limit) {
					if f.Live() > 0 {
						got = append(got, f.Header().Offset())
					}
				}
				first := 0
				for want[first] < from {
					first++
				}
				require.Equal(t, want[first:], got, "%d rounds have left the archive, from %d", gone, from)
			}
		}
		for round := gone; round < rounds; round++ {
			offset, err := l.History().SeekTime(began[round])
			require.NoError(t, err)
			require.EqualValues(t, 3*round, offset)
		}
	}
}

func TestTheRecordOfRemovalsSurvivesMergingAndRestarts(t *testing.T) {
	disk := vfs.NewMem()
	_, l, _ := testLog(t, disk, newClock(), LogOptions{})
	for _, op := range []protocol.ControlOpcode{protocol.ControlLease, protocol.ControlTxnEnd, protocol.ControlSettle} {
		_, err := appendControl(l, protocol.AppendControl(nil, op, nil, nil), false)
		require.NoError(t, err)
		putSegments(t, l, strings.ToLower(op.String()))
	}
	isLink := func(f protocol.Frame) bool { return f.Opcode() == protocol.ControlSettle }
	prune := CompactOptions{Prune: true, Spent: func(protocol.Frame) bool { return true }, IsLink: isLink}
	compact(t, l, prune)
	require.Equal(t, Removed{Last: 1}, l.RemovedAt(2))
	require.Equal(t, Removed{Last: 3, Aborts: true}, l.RemovedAt(3))
	require.Equal(t, Removed{Last: 5, Links: true}, l.RemovedFrom(5))
	require.True(t, l.RemovedAt(3).Explains(3))
	require.False(t, l.RemovedAt(4).Explains(4))

	prune.Merge = true
	compact(t, l, prune)
	require.NoError(t, l.Sync(t.Context()))
	require.Equal(t, Removed{Last: 5, Aborts: true, Links: true}, reopenedLog(t, disk, LogOptions{}).RemovedAt(1))
}

func TestEntriesOfOlderReleasesAssumeTheMost(t *testing.T) {
	pruned := segmentEntry{Gaps: true, Removals: 3, Pruned: true, EndIndex: 9}
	require.Equal(t, Removed{Last: 9, Aborts: true, Links: true}, pruned.WhatWasRemoved())
	compacted := segmentEntry{Gaps: true, Removals: 3, EndIndex: 9}
	require.Equal(t, Removed{Messages: true, Aborts: true, Links: true}, compacted.WhatWasRemoved())

	pruned.MarkLost()
	require.False(t, pruned.WhatWasRemoved().Explains(5))
	require.False(t, pruned.Pruned)
	repaired := segmentEntry{Gaps: true}
	require.True(t, repaired.WhatWasRemoved().Lost)
}

func TestAFollowerArchivesTheHeadOfADividedSegment(t *testing.T) {
	leader, _ := smallDiskReplica(t)
	follower, _ := smallDiskReplica(t)
	leader.log.SetOptions(LogOptions{Archive: true})
	follower.log.SetOptions(LogOptions{Archive: true})
	leader.putLarge(largeFrames)
	follower.follow(leader)
	require.NoError(t, follower.log.Sync(t.Context()))
	follower.SetCommitted(math.MaxUint64)
	_, err := leader.log.Divide(t.Context(), 60, CompactOptions{})
	require.NoError(t, err)
	n, err := leader.log.Retain(0, 1, 100)
	require.NoError(t, err)
	require.Equal(t, 1, n)
	follower.mirror(leader)
	follower.mirror(leader)
	require.EqualValues(t, 60, follower.log.Start())
	require.Equal(t, leader.log.History().Start(), follower.log.History().Start())
}

func TestAValueDoesNotReturnBeforeItsTombstone(t *testing.T) {
	a, b := openTestReplica(t, vfs.NewMem(), 0), openTestReplica(t, vfs.NewMem(), 0)
	putKey(t, a.log, "gone", []byte("deleted value"))
	putKey(t, a.log, "x", []byte("1"))
	require.NoError(t, a.log.Seal())
	putKey(t, a.log, "gone", nil)
	for range 5 {
		_, err := appendControl(a.log, protocol.AppendControl(nil, protocol.ControlLease, nil, make([]byte, 40)), false)
		require.NoError(t, err)
	}
	putKey(t, a.log, "y", []byte("1"))
	require.NoError(t, a.log.Seal())
	a.lead(1, 1)
	b.follow(a)
	require.NoError(t, b.log.Sync(t.Context()))
	a.SetCommitted(math.MaxUint64)
	b.SetCommitted(math.MaxUint64)
	want := latestValues(t, a.log)
	compact(t, a.log, CompactOptions{DeleteRetention: time.Nanosecond})
	r := compact(t, a.log, CompactOptions{DeleteRetention: time.Nanosecond, Now: a.log.store.opts.Now() + int64(time.Second)})
	require.EqualValues(t, 1, r.Tombstones)

	// b leads without having copied that, and prunes.
	compact(t, b.log, CompactOptions{Prune: true, Spent: func(protocol.Frame) bool { return true }})
	_, err := a.Mirror(context.Background(), b.Serve)
	require.NoError(t, err)
	b.log.StopCatchingUp()
	second := b.log.segments()[1].id
	_, err = a.Mirror(context.Background(), func(request []byte) ([]byte, error) {
		if string(request) == string(fileRequest(requestSegment, second, 0)) {
			return nil, protocol.NoQuorum // b fails
		}
		return b.Serve(request)
	})
	require.Error(t, err)
	require.Equal(t, want, latestValues(t, a.log))
}

func TestACopyThatNoManifestCouldListIsDeletedByTheNextCopy(t *testing.T) {
	leader, _ := smallDiskReplica(t)
	leader.putLarge(10)
	follower, disk := leader.newFollower(math.MaxUint64).reopenHooked(LogOptions{})
	follower.SetCommitted(math.MaxUint64)
	compact(t, leader.log, CompactOptions{})
	disk.on(func(op vfs.Op) error {
		if op.Kind == vfs.OpRename && strings.HasSuffix(op.To, walSuffix) {
			disk.fail(vfs.OpCreate, manifestName)
		}
		return nil
	})
	_, err := follower.Mirror(context.Background(), leader.Serve)
	require.ErrorIs(t, err, syscall.EIO)

	disk.heal()
	follower.mirror(leader)
	require.Len(t, namesEnding(t, follower.log.fs, ".", walSuffix), len(follower.log.segments()))
}
