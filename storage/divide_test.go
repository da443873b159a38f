package storage

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

const (
	smallReserve = 32 << 10
	largeValue   = 1000 // bytes
	largeFrames  = 200  // so a segment of them is six times the reserve
)

// filledDisk reports the space that the segments of one log leave of its capacity.
type filledDisk struct {
	vfs.FS
	dir      string
	capacity atomic.Int64 // 0 = ample
}

func (d *filledDisk) used() (bytes int64) {
	for _, dir := range []string{d.dir, path.Join(d.dir, incomingDir), path.Join(d.dir, archiveDir)} {
		files, _ := d.ReadDir(dir) // a missing directory takes no space
		for _, f := range files {
			if ext := path.Ext(f.Name); ext == walSuffix || ext == ".part" {
				bytes += f.Size
			}
		}
	}
	return bytes
}

func (d *filledDisk) Space() (free, total uint64, err error) {
	capacity := d.capacity.Load()
	if capacity == 0 {
		return 1 << 40, 1 << 40, nil
	}
	return uint64(max(0, capacity-d.used())), uint64(capacity), nil
}

// fill leaves just less than the store's reserve free.
func (d *filledDisk) fill(t *testing.T, l *Log) {
	d.capacity.Store(d.used() + l.store.opts.Reserve - 1)
	l.store.checkSpace()
	require.True(t, l.store.Full())
}

// smallDiskReplica returns a replica with a small reserve, on a disk that can be filled.
func smallDiskReplica(t *testing.T) (*testReplica, *filledDisk) {
	mem := vfs.NewMem()
	disk := &filledDisk{FS: mem, dir: "p"}
	store, err := tryStore(t, disk, StoreOptions{Now: newClock().now, Reserve: smallReserve, ParallelSyncs: -1}) // no preallocation races with fill
	require.NoError(t, err)
	r, _, err := store.OpenReplica("p", LogOptions{}, func() {})
	require.NoError(t, err)
	return &testReplica{r, t, mem}, disk
}

// putLarge appends a sealed segment whose frames cycle through some keys, and commits a frame after it.
func (r *testReplica) putLarge(keys int) {
	for i := range largeFrames {
		putKey(r.t, r.log, fmt.Sprint("key-", i%keys), fmt.Appendf(nil, "%0*d", largeValue, i))
	}
	require.NoError(r.t, r.log.Seal())
	r.lead(1, 1)
	require.NoError(r.t, r.log.Sync(r.t.Context()))
	r.SetCommitted(math.MaxUint64)
}

func (r *testReplica) values() map[uint64]string { return readAll(r.t, r.log, r.log.Start(), 1<<20) }

// frames describes every frame, whichever segment has it.
func (r *testReplica) frames() (all []string) {
	for _, f := range rawFrames(r.t, r.log) {
		all = append(all, fmt.Sprint(f.Index(), f.Term(), f.Header().Offset(), f.Header().Timestamp(), string(f.Body())))
	}
	return all
}

func (r *testReplica) size() int64 {
	size, _ := r.log.Size()
	return size
}

// requireSound checks the files of a log.
func requireSound(t *testing.T, disk vfs.FS, dir string) {
	t.Helper()
	report, err := Check(disk, dir, nil)
	require.NoError(t, err)
	require.True(t, report.OK(), "%+v", report.Damage)
}

func TestDividingKeepsEveryFrameThroughAnyPowerCut(t *testing.T) {
	for _, full := range []bool{false, true} {
		t.Run(fmt.Sprint("full=", full), func(t *testing.T) {
			r, disk := smallDiskReplica(t)
			r.putLarge(largeFrames)
			want, size := r.frames(), r.size()
			if full {
				disk.fill(t, r.log)
			}

			images := r.crashImages(func() {
				changed, err := r.log.Divide(t.Context(), 150, CompactOptions{})
				require.NoError(t, err)
				require.True(t, changed)
			})
			require.EqualValues(t, 150, boundaries(r.log)[0])
			require.Equal(t, full, len(boundaries(r.log)) > 2, "only a full disk needs small steps")
			require.Equal(t, want, r.frames())
			require.Equal(t, size, r.log.Usage().Published)
			require.Equal(t, Removed{}, r.log.RemovedFrom(0))
			require.Zero(t, r.log.store.Stats().IndexRebuilds)
			lookups(t, r.log, 7)

			for _, image := range images {
				requireSound(t, image, "p")
				again := openTestReplica(t, image, 0)
				again.SetCommitted(math.MaxUint64)
				require.Equal(t, want, again.frames())
				first := again.log.segments()[0]
				file, err := image.Stat(path.Join("p", first.walName()))
				require.NoError(t, err)
				require.True(t, !first.gaps || file.Size == first.sealed.Load().size, "recovery frees the moved frames")
			}
		})
	}
}

func TestThePreviousManifestSurvivesADivision(t *testing.T) {
	for _, full := range []bool{false, true} {
		r, disk := smallDiskReplica(t)
		r.putLarge(largeFrames)
		want := r.frames()
		if full {
			disk.fill(t, r.log)
		}
		_, err := r.log.Divide(t.Context(), 150, CompactOptions{})
		require.NoError(t, err)

		image := r.crashImages(func() {})[0]
		require.NoError(t, image.Remove(path.Join("p", manifestName)))
		again := openTestReplica(t, image, 0)
		again.SetCommitted(math.MaxUint64)
		require.Equal(t, want, again.frames())
	}
}

func TestBytesBeforePredictsWhatADivisionSeparates(t *testing.T) {
	r, _ := smallDiskReplica(t)
	r.putLarge(largeFrames)
	predicted, err := r.log.BytesBefore(77)
	require.NoError(t, err)
	_, err = r.log.Divide(t.Context(), 77, CompactOptions{})
	require.NoError(t, err)
	trimmed, err := r.log.Trim(77, math.MaxUint64, false)
	require.NoError(t, err)
	require.EqualValues(t, 77, trimmed.Start)
	require.Equal(t, trimmed.Bytes, predicted)

	_, err = r.log.Divide(t.Context(), largeFrames, CompactOptions{})
	require.NoError(t, err, "a boundary needs nothing")
	r.lead(1, 2)
	_, err = r.log.Divide(t.Context(), largeFrames+1, CompactOptions{})
	require.ErrorIs(t, err, ErrBusy, "the segment is active")
}

func TestAReaderOrAnImageKeepsAFileFromBeingTruncated(t *testing.T) {
	holders := map[string]func(*testReplica) (release func()){
		"reader": func(r *testReplica) func() { return acquired(r.t, r.log.segments()[0]).release },
		"image": func(r *testReplica) func() {
			image, err := r.Image(100)
			require.NoError(r.t, err)
			return func() { require.NoError(r.t, image.Close()) }
		},
	}
	for name, hold := range holders {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r, disk := smallDiskReplica(t)
				r.putLarge(largeFrames)
				disk.fill(t, r.log)
				used, release := disk.used(), hold(r)
				changed, err := r.log.Divide(t.Context(), 150, CompactOptions{})
				require.ErrorIs(t, err, ErrBusy)
				require.False(t, changed)
				require.Equal(t, used, disk.used())

				release()
				changed, err = r.log.Divide(t.Context(), 150, CompactOptions{})
				require.NoError(t, err)
				require.True(t, changed)
			})
		})
	}
}

func TestATruncationSparesHardLinksAndSockets(t *testing.T) {
	dir := t.TempDir()
	disk, err := vfs.OS(dir)
	require.NoError(t, err)
	f, err := disk.Create("segment")
	require.NoError(t, err)
	defer func() { require.NoError(t, f.Close()) }()
	require.False(t, isShared(f))
	require.NoError(t, os.Link(filepath.Join(dir, "segment"), filepath.Join(dir, "link")))
	require.Equal(t, runtime.GOOS == "linux", isShared(f))

	require.NoError(t, f.Truncate(64<<20))
	kept := sizeSparingSockets(f, 1, 64<<20)
	require.GreaterOrEqual(t, kept, int64(2<<20), "a whole folio stays")
	require.Less(t, kept, int64(64<<20))
}

func TestCompactionFreesAFullDisk(t *testing.T) {
	for name, keys := range map[string]int{"the result fits": 5, "the result is larger than the reserve": largeFrames / 2} {
		t.Run(name, func(t *testing.T) {
			r, disk := smallDiskReplica(t)
			r.putLarge(keys)
			all := r.values()
			disk.fill(t, r.log)

			var report CompactReport
			images := r.crashImages(func() { report = compact(t, r.log, CompactOptions{}) })
			require.EqualValues(t, largeFrames-keys, report.Records)
			require.Equal(t, keys > 5, report.Divided > 0)
			require.False(t, r.log.store.Full())
			want := r.values()
			require.Len(t, want, len(all)-largeFrames+keys)

			for _, image := range images {
				again := openTestReplica(t, image, 0)
				again.SetCommitted(math.MaxUint64)
				got := again.values()
				require.Subset(t, got, want)
				require.Subset(t, all, got)
			}
		})
	}
}

func TestCompactionSaysWhyItCannotFreeAFullDisk(t *testing.T) {
	r, disk := smallDiskReplica(t)
	r.putLarge(largeFrames / 2)
	disk.fill(t, r.log)
	used := disk.used()

	r.log.SetOptions(LogOptions{Archive: true})
	_, err := r.log.Compact(t.Context(), CompactOptions{})
	require.ErrorIs(t, err, ErrNoSpace)
	require.ErrorContains(t, err, "the archive keeps")
	require.Equal(t, used, disk.used())
}

func TestAFullFollowerShrinksLikeItsLeader(t *testing.T) {
	rewrites := map[string]func(*testReplica){
		"compaction": func(leader *testReplica) { compact(leader.t, leader.log, CompactOptions{}) },
		"slight compaction": func(leader *testReplica) {
			needed := func(base, _ uint64) bool { return base%10 != 9 }
			compact(leader.t, leader.log, CompactOptions{Needed: needed, Spent: func(protocol.Frame) bool { return false }})
		},
		"trim": func(leader *testReplica) {
			_, err := leader.log.Divide(leader.t.Context(), 60, CompactOptions{})
			require.NoError(leader.t, err)
			leader.trim(60)
		},
		"compaction in two segments": func(leader *testReplica) {
			compact(leader.t, leader.log, CompactOptions{})
			_, err := leader.log.Divide(leader.t.Context(), 120, CompactOptions{})
			require.NoError(leader.t, err)
		},
	}
	for name, rewrite := range rewrites {
		t.Run(name, func(t *testing.T) {
			leader, _ := smallDiskReplica(t)
			follower, disk := smallDiskReplica(t)
			leader.putLarge(largeFrames / 4 * 3)
			follower.follow(leader)
			require.NoError(t, follower.log.Sync(t.Context()))
			follower.SetCommitted(math.MaxUint64)
			all := leader.values()
			rewrite(leader)
			disk.fill(t, follower.log)

			images := follower.crashImages(func() { follower.mirror(leader) })
			require.Equal(t, leader.values(), follower.values())
			require.InDelta(t, leader.size(), follower.size(), largeValue*2, "only placeholders are added")
			require.False(t, follower.log.store.Full())
			require.Equal(t, leader.log.Compacted(), follower.log.Compacted())
			requireSound(t, follower.mem, "p")

			rewritten := follower.log.store.Stats().Compacted
			follower.mirror(leader)
			require.Equal(t, rewritten, follower.log.store.Stats().Compacted, "nothing is copied twice")
			disk.capacity.Store(0)
			follower.mirror(leader)
			require.Equal(t, leader.frames(), follower.frames())
			require.Equal(t, boundaries(leader.log), boundaries(follower.log))

			for image := range slices.Chunk(images, 5) {
				again := openTestReplica(t, image[0], 0)
				again.SetCommitted(math.MaxUint64)
				got := again.values()
				require.Subset(t, got, leader.values())
				require.Subset(t, all, got)
			}
		})
	}
}

func TestASnapshotThatFitsOnlyInPlaceOfTheLogIsRefusedAtOnce(t *testing.T) {
	leader, _ := smallDiskReplica(t)
	follower, disk := smallDiskReplica(t)
	leader.putLarge(largeFrames / 2)
	require.NoError(t, follower.Append(leader.bytesOf(1, largeFrames-10, 1<<20), true))
	compact(t, leader.log, CompactOptions{})
	disk.fill(t, follower.log)

	_, err := follower.Stage(leader.Serve)
	require.ErrorIs(t, err, ErrNoRoomForBoth)

	empty, disk := smallDiskReplica(t)
	disk.fill(t, empty.log)
	_, err = empty.Stage(leader.Serve)
	require.ErrorIs(t, err, ErrNoSpace)
	require.NotErrorIs(t, err, ErrNoRoomForBoth, "its own segments are not the cause")
}

func TestRewritesBorrowFromTheReserveOneAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, disk := smallDiskReplica(t)
		r.putLarge(5)
		disk.fill(t, r.log)
		release, err := r.log.store.takeTurn(t.Context(), 1)
		require.NoError(t, err)

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err = r.log.Divide(ctx, 150, CompactOptions{})
		require.ErrorIs(t, err, context.DeadlineExceeded)
		compacted := make(chan CompactReport, 1)
		go func() { compacted <- compact(t, r.log, CompactOptions{}) }()
		synctest.Wait()
		require.Empty(t, compacted)
		release()
		require.NotZero(t, (<-compacted).Rewritten)
	})
}

func TestAFollowerThatWaitsForItsTurnCanBeCancelled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, _ := smallDiskReplica(t)
		follower, disk := smallDiskReplica(t)
		leader.putLarge(5)
		follower.follow(leader)
		follower.SetCommitted(math.MaxUint64)
		compact(t, leader.log, CompactOptions{})
		disk.fill(t, follower.log)
		release, err := follower.log.store.takeTurn(t.Context(), 1)
		require.NoError(t, err)
		defer release()

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err = follower.Mirror(ctx, leader.Serve)
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}

func TestAFollowerThatCannotShrinkSaysWhetherARebuildWouldHelp(t *testing.T) {
	for keys, helps := range map[int]bool{5: true, largeFrames - 5: false} {
		leader, _ := smallDiskReplica(t)
		follower, disk := smallDiskReplica(t)
		leader.putLarge(keys)
		follower.follow(leader)
		follower.SetCommitted(math.MaxUint64)
		compact(t, leader.log, CompactOptions{})
		disk.capacity.Store(disk.used() + largeValue)

		_, err := follower.Mirror(context.Background(), leader.Serve)
		require.ErrorIs(t, err, ErrNoSpace)
		require.Equal(t, helps, errors.Is(err, ErrNoRoomForBoth), "%d keys", keys)
	}
}

func TestALostLeaderIsNoReasonToRebuildAFullFollower(t *testing.T) {
	leader, _ := smallDiskReplica(t)
	follower, disk := smallDiskReplica(t)
	leader.putLarge(5)
	follower.follow(leader)
	follower.SetCommitted(math.MaxUint64)
	compact(t, leader.log, CompactOptions{})
	disk.fill(t, follower.log)

	_, err := follower.Mirror(context.Background(), leader.altering(requestSegment, func(uint64, []byte) ([]byte, error) { return nil, protocol.NoQuorum }))
	require.ErrorIs(t, err, protocol.NoQuorum)
	require.NotErrorIs(t, err, ErrNoRoomForBoth)
}

func TestARewriteStopsWhenOthersHaveTakenItsSpace(t *testing.T) {
	r, disk := smallDiskReplica(t)
	r.putLarge(largeFrames)
	disk.fill(t, r.log)
	space, err := r.log.store.spaceForRewrite()
	require.NoError(t, err)
	first := r.log.segments()[0]
	require.NoError(t, space.checkWrite(first, largeValue))

	disk.capacity.Store(disk.used() + space.minFree)
	require.ErrorIs(t, space.checkWrite(first, largeValue), ErrNoSpace)
}
