package storage

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

var merging = CompactOptions{Merge: true}

func putKey(t *testing.T, l *Log, key string, value []byte) {
	t.Helper()
	var b protocol.Batch
	require.NoError(t, b.Add([]byte(key), value, nil))
	appendRun(t, l, protocol.Run{Bytes: b.Seal(), Records: 1})
}

// putSealed gives each key a segment of its own.
func putSealed(t *testing.T, l *Log, keys ...string) {
	t.Helper()
	for _, key := range keys {
		putKey(t, l, key, []byte("value"))
		require.NoError(t, l.Seal())
	}
}

// boundaries returns the last index of each sealed segment.
func boundaries(l *Log) (ends []uint64) {
	for _, s := range l.segments() {
		if end := s.sealed.Load(); end != nil {
			ends = append(ends, end.Index)
		}
	}
	return ends
}

func TestConstantKeysKeepABoundedNumberOfSegments(t *testing.T) {
	m := vfs.NewMem()
	l, now, passed := aged(t, m, LogOptions{SegmentBytes: 16 << 10})
	rng := rand.New(rand.NewPCG(1, 2))
	want := map[string]string{}
	for round := range 150 { // three times the grace period
		for i := range 40 {
			key, value := fmt.Sprint("key-", rng.IntN(100)), fmt.Appendf(nil, "%0400d", round*100+i)
			if rng.IntN(10) == 0 {
				value = nil
			}
			putKey(t, l, key, value)
			want[key] = string(value)
		}
		compact(t, l, merging)
		pass(now, passed, 30*time.Minute)
		bytes, segments := l.Size()
		require.LessOrEqual(t, segments, 16, "round %d", round)
		require.Less(t, bytes, int64(100<<10), "round %d", round)
	}
	got := map[string]string{}
	for _, f := range rawFrames(t, l) {
		for it := protocol.Records(f); it.Next(); {
			got[string(it.Record.Key)] = string(it.Record.Value)
		}
	}
	for key, value := range want {
		require.Equal(t, value, got[key], key)
	}
	lookups(t, l, 7)
	noOrphans(t, m, l, "the end")
}

func TestMergingKeepsEveryFrameAndEveryCursor(t *testing.T) {
	m, c := vfs.NewMem(), newClock()
	_, l, _ := testLog(t, m, c, smallSegments)
	k := newKeyedLog(1, 30)
	k.fill(t, l, 300)
	compact(t, l, CompactOptions{})
	require.NoError(t, l.Sync(t.Context()))
	frames, before := rawFrames(t, l), len(l.segments())
	var cursors []Cursor
	for offset := uint64(0); offset < l.Written().Offset; offset += 17 {
		c, err := l.Seek(offset)
		require.NoError(t, err)
		cursors = append(cursors, c)
	}

	l.SetOptions(LogOptions{SegmentBytes: 64 << 10, Durable: true})
	report := compact(t, l, merging)
	require.Positive(t, report.Merged)
	require.Len(t, l.segments(), before-report.Merged)
	require.Equal(t, frames, rawFrames(t, l))
	for _, s := range l.segments()[:len(l.segments())-1] {
		require.LessOrEqual(t, s.sealed.Load().size, int64(64<<10))
		require.False(t, s.repaired())
	}
	for _, c := range cursors {
		want := slices.DeleteFunc(slices.Clone(frames), func(f protocol.Frame) bool { return f.Header().Offset() < c.Offset })
		var got []protocol.Frame
		for size := int64(1); size > 0; {
			section, err := l.Next(&c, protocol.NoStop, 5000)
			require.NoError(t, err)
			if size = section.Size; size > 0 {
				got = append(got, framesOf(t, section)...)
			}
		}
		require.Equal(t, recordsOf(t, want), recordsOf(t, got))
	}
	require.Zero(t, compact(t, l, merging).Merged)
	k.reopened(t, m.CrashClean(), c, "merged")
}

func TestReplayDeliversEachRecordOnceAcrossAMerge(t *testing.T) {
	l, _, _ := aged(t, vfs.NewMem(), LogOptions{})
	add := func() {
		_, err := appendControl(l, protocol.AppendControl(nil, protocol.ControlOffset, []byte("group"), nil), false)
		require.NoError(t, err)
		require.NoError(t, l.Seal())
	}
	for range 3 {
		add()
	}
	var indexes []uint64
	require.NoError(t, l.Replay(0, func(f protocol.Frame) error {
		if indexes = append(indexes, f.Index()); len(indexes) == 1 {
			add()
			require.Equal(t, 3, compact(t, l, merging).Merged)
		}
		return nil
	}))
	require.Equal(t, []uint64{1, 2, 3}, indexes)
}

func TestMergingDelaysATombstoneByAtMostAnEighthOfItsGrace(t *testing.T) {
	l, now, passed := aged(t, vfs.NewMem(), LogOptions{})
	putSealed(t, l, "old")
	compact(t, l, merging)
	pass(now, passed, 48*time.Hour) // the tombstone must not inherit this segment's expired grace
	putKey(t, l, "deleted", nil)
	for age := time.Duration(0); age <= 28*time.Hour; age += time.Hour {
		putSealed(t, l, "busy")
		compact(t, l, merging)
		kept := slices.ContainsFunc(rawFrames(t, l), func(f protocol.Frame) bool { return f.Index() == 2 })
		if age <= 24*time.Hour || age > 27*time.Hour {
			require.Equal(t, age <= 24*time.Hour, kept, "after %v", age)
		}
		pass(now, passed, time.Hour)
	}
}

func TestMergingStopsAtItsLimits(t *testing.T) {
	for name, c := range map[string]struct {
		options CompactOptions
		prepare func(list []*segment)
		want    []uint64
	}{
		"none":                      {merging, nil, []uint64{5}},
		"off":                       {CompactOptions{}, nil, []uint64{1, 2, 3, 4, 5}},
		"pin":                       {CompactOptions{Merge: true, Pin: 4}, nil, []uint64{3, 4, 5}},
		"span":                      {CompactOptions{Merge: true, MergeSpan: time.Minute}, nil, []uint64{2, 4, 5}},
		"damage":                    {merging, func(list []*segment) { list[2].damage.Store(&[]manifest.Damage{{EndPos: 1}}) }, []uint64{2, 3, 5}},
		"repair":                    {merging, func(list []*segment) { list[2].gaps, list[2].removed.Lost = true, true }, []uint64{2, 3, 5}},
		"tombstones that must stay": {merging, func(list []*segment) { list[2].cleanSince = neverClean }, []uint64{2, 3, 5}},
		"time that goes back":       {merging, func(list []*segment) { list[1].sealed.Load().lastTS += uint64(time.Hour) }, []uint64{2, 5}},
		"thinning": {CompactOptions{Merge: true, Spent: func(protocol.Frame) bool { return true }, Needed: func(_, _ uint64) bool { return false }},
			nil, []uint64{5}},
	} {
		t.Run(name, func(t *testing.T) {
			l, now, passed := aged(t, vfs.NewMem(), LogOptions{})
			for _, key := range []string{"a", "b", "c", "d", "e"} {
				putSealed(t, l, key)
				pass(now, passed, time.Minute)
			}
			if c.prepare != nil {
				c.prepare(l.segments())
			}
			compact(t, l, c.options)
			require.Equal(t, c.want, boundaries(l))
		})
	}
}

func TestMergedSegmentFitsItsIndex(t *testing.T) {
	r := openTestReplica(t, vfs.NewMem(), 0)
	r.lead(1, 1)
	for term := uint32(2); term <= 4; term++ { // each skips 2^31 indexes
		require.NoError(t, r.ContinueAlone(term))
	}
	r.lead(4, 1)
	r.SetCommitted(math.MaxUint64)
	compact(t, r.log, merging)
	require.Equal(t, []uint64{1, 1 + 2*skippedIndexes, 1 + 3*skippedIndexes}, boundaries(r.log))
	for _, index := range boundaries(r.log) {
		_, err := r.log.ReadFrame(index, nil)
		require.NoError(t, err)
	}
}

func TestMergingDoesNotMixArchivedAndOtherMessages(t *testing.T) {
	l, now, passed := aged(t, vfs.NewMem(), LogOptions{Archive: true, ArchiveAge: time.Hour})
	putSealed(t, l, "a", "a", "b", "c", "a")
	compact(t, l, merging)
	require.Equal(t, []uint64{2, 5}, boundaries(l), "only the first two were rewritten and archived")
	require.Len(t, recordsOf(t, historyFrames(t, l, 0, 1<<20)), 5)
	_, archived := l.Archived()
	require.Equal(t, 2, archived, "merging archives nothing")

	pass(now, passed, 2*time.Hour)
	_, err := l.RetainArchive()
	require.NoError(t, err)
	compact(t, l, merging)
	require.Equal(t, []uint64{5}, boundaries(l))
}

// smallPieces returns a log whose next compaction only merges.
func smallPieces(t *testing.T, fsys vfs.FS, c *clock) (*Log, *keyedLog) {
	_, l, _ := testLog(t, fsys, c, LogOptions{SegmentBytes: 2 << 10, Durable: true})
	k := newKeyedLog(3, 10)
	k.fill(t, l, 40)
	compact(t, l, CompactOptions{})
	require.NoError(t, l.Sync(t.Context()))
	l.SetOptions(smallSegments)
	return l, k
}

func TestMergingSurvivesPowerLossAtEverySync(t *testing.T) {
	m, c, rng := vfs.NewMem(), newClock(), rand.New(rand.NewPCG(1, 1))
	l, k := smallPieces(t, m, c)
	var images []*vfs.Mem
	m.OnSync(func(_, _ string) { images = append(images, m.Crash(rng), m.CrashClean()) })
	require.Positive(t, compact(t, l, merging).Merged)
	m.OnSync(nil)
	for i, image := range append(images, m.Crash(rng)) {
		k.reopened(t, image, c, fmt.Sprint("image ", i))
	}
}

func TestMergingSurvivesEveryFailingOperation(t *testing.T) {
	for n, reached := 1, true; reached; n += 3 {
		m, c, fail := vfs.NewMem(), newClock(), vfs.FailNth(n, syscall.EIO)
		var on, failed atomic.Bool
		l, k := smallPieces(t, vfs.Fault(m, func(op vfs.Op) (err error) {
			if on.Load() {
				err = fail(op)
				failed.CompareAndSwap(false, err != nil)
			}
			return err
		}), c)
		on.Store(true)
		_, err := l.Compact(context.Background(), merging)
		on.Store(false)
		note := fmt.Sprintf("operation %d: %v", n, err)
		require.NotErrorIs(t, err, ErrFailed, note)
		k.reopened(t, m.CrashClean(), c, note)
		compact(t, l, merging)
		k.check(t, l, note)
		reached = failed.Load()
	}
}

func TestOutdatedManifestFindsMergedSegments(t *testing.T) {
	for _, firstIsRead := range []bool{false, true} { // its file then outlives the others
		m, c := vfs.NewMem(), newClock()
		l, k := smallPieces(t, m, c)
		body, version, err := sealed.ReadEither(l.fs, manifestName, "manifest", manifestVersion)
		require.NoError(t, err)
		if firstIsRead {
			defer acquired(t, l.segments()[0]).release()
		}
		require.Positive(t, compact(t, l, merging).Merged)
		k.fill(t, l, 1)
		compact(t, l, merging) // removes placeholders from the merged segments

		image := m.CrashClean()
		require.NoError(t, sealed.Write(vfs.Folder(image, testDir), manifestName, "manifest", version, body))
		k.reopened(t, image, c, fmt.Sprint(firstIsRead))
	}
}

// mergingReplicas returns two replicas with six committed segments of one frame each, and one frame after them.
func mergingReplicas(t *testing.T, keys ...string) (a, b *testReplica) {
	a, b = openTestReplica(t, vfs.NewMem(), 0), openTestReplica(t, vfs.NewMem(), 0)
	putSealed(t, a.log, keys...)
	a.lead(1, 1)
	b.follow(a)
	a.SetCommitted(math.MaxUint64)
	b.SetCommitted(math.MaxUint64)
	return a, b
}

// mergeRange merges the segments of the indexes from first to last.
func (r *testReplica) mergeRange(first, last uint64) {
	c := compaction{log: r.log, o: CompactOptions{Pin: last + 1, Progress: func(_, _ int64) {}}}
	require.NoError(r.t, c.selectSegments())
	run := slices.DeleteFunc(slices.Clone(c.list), func(s input) bool { return s.firstIndex < first })
	require.NoError(r.t, c.mergeSpan(r.t.Context(), run))
}

func (r *testReplica) mirror(leader *testReplica) {
	_, err := r.Mirror(context.Background(), leader.Serve)
	require.NoError(r.t, err)
}

func TestFollowerAdoptsTheLeadersBoundaries(t *testing.T) {
	type merges [][2]uint64
	for name, c := range map[string]struct {
		leader, follower merges
		want             []uint64
	}{
		"the leader has merged":             {merges{{1, 3}, {5, 6}}, nil, []uint64{3, 4, 6}},
		"the follower merged further":       {merges{{1, 2}, {3, 4}}, merges{{1, 4}}, []uint64{2, 4, 5, 6}},
		"they merged differently":           {merges{{1, 3}, {4, 6}}, merges{{2, 5}}, []uint64{3, 6}},
		"the leader has not merged a part":  {merges{{1, 2}, {5, 6}}, merges{{2, 3}}, []uint64{2, 3, 4, 6}},
		"only the follower merged the rest": {merges{{1, 2}}, merges{{2, 4}}, []uint64{2, 3, 4, 5, 6}},
	} {
		t.Run(name, func(t *testing.T) {
			leader, follower := mergingReplicas(t, "a", "b", "c", "d", "e", "f")
			for r, list := range map[*testReplica]merges{leader: c.leader, follower: c.follower} {
				for _, m := range list {
					r.mergeRange(m[0], m[1])
				}
			}
			want, first := readAll(t, leader.log, 0, 1<<20), follower.First()
			require.NoError(t, follower.log.Sync(t.Context()))
			for _, image := range follower.crashImages(func() { follower.mirror(leader) }) {
				again := openTestReplica(t, image, 0)
				again.SetCommitted(math.MaxUint64)
				again.mirror(leader)
				require.Equal(t, c.want, boundaries(again.log))
				require.Equal(t, want, readAll(t, again.log, 0, 1<<20))
				require.GreaterOrEqual(t, again.First(), first)
			}
			compacted := follower.log.store.Stats().Compacted
			follower.mirror(leader)
			require.Equal(t, compacted, follower.log.store.Stats().Compacted, "nothing is copied twice")
		})
	}
}

func TestMergedSegmentMayStraddleTheStartOfTheOtherReplica(t *testing.T) {
	for _, leaderIsTrimmed := range []bool{false, true} {
		leader, follower := mergingReplicas(t, "a", "b", "c", "d", "e", "f")
		trimmed, whole := follower, leader
		if leaderIsTrimmed {
			trimmed, whole = leader, follower
		}
		_, err := trimmed.log.Retain(0, 1, 3)
		require.NoError(t, err)
		trimmed.mergeRange(3, 4)
		whole.mergeRange(1, 4)

		follower.mirror(leader)
		require.Equal(t, leader.contents(), follower.contents())
		require.Equal(t, leader.log.Start(), follower.log.Start())
	}
}

func TestHistoryUsesAMergedSegmentOnceItsOriginalsBeginToExpire(t *testing.T) {
	leader, follower := mergingReplicas(t, "a", "b", "c", "c", "c", "f")
	follower.log.SetOptions(LogOptions{Archive: true})
	compact(t, leader.log, merging)
	follower.mirror(leader)
	require.Equal(t, []uint64{6}, boundaries(follower.log))
	require.Equal(t, []uint64{1, 2, 3, 4, 5, 6, 7}, follower.historyIndexes())

	size, _ := follower.log.Archived()
	follower.log.SetOptions(LogOptions{Archive: true, ArchiveBytes: size - 1})
	_, err := follower.log.RetainArchive()
	require.NoError(t, err)
	require.Equal(t, leader.historyIndexes(), follower.historyIndexes())
}

func TestWalkTellsMergedSegmentsOfOneSizeApart(t *testing.T) {
	a, b := mergingReplicas(t, "a", "b", "c", "d", "e", "f")
	a.mergeRange(1, 2)
	b.mergeRange(2, 3)
	version := func(r *testReplica) SegmentVersion {
		_, v, err := r.WalkVersion(2, 2, func(protocol.Frame) bool { return true })
		require.NoError(t, err)
		return v
	}
	require.Equal(t, SegmentVersion{First: 1, Last: 2, Size: version(b).Size, Removals: 1}, version(a))
	require.NotEqual(t, version(a), version(b))
}

func TestPreviousManifestFindsAMergeOfSegmentsThatWereSealedDuringTheCompaction(t *testing.T) {
	m, c := vfs.NewMem(), newClock()
	_, l, _ := testLog(t, m, c, LogOptions{Durable: true})
	putSealed(t, l, "a", "a", "b", "c")
	o := merging
	o.Progress = func(_, _ int64) {
		if l.store.Stats().Compacted > 0 && l.Written().Index == 4 {
			putSealed(t, l, "x", "y")
		}
	}
	compact(t, l, o)
	require.Equal(t, []uint64{4, 6}, boundaries(l))

	image := m.CrashClean()
	require.NoError(t, image.Remove(testDir+"/"+manifestName))
	_, _, report := testLog(t, image, c, LogOptions{Durable: true})
	require.False(t, report.ReadOnly, report.String())
}

func TestSplitLetsATrimRemovePartOfAMergedSegment(t *testing.T) {
	leader, follower := mergingReplicas(t, "a", "b", "c", "d", "e", "f")
	compact(t, leader.log, merging)
	follower.mirror(leader)
	want := leader.contents()
	for _, offset := range []uint64{0, 6} {
		split, err := leader.log.Divide(t.Context(), offset, CompactOptions{})
		require.NoError(t, err)
		require.False(t, split, "offset %d is a boundary", offset)
	}
	require.NoError(t, leader.log.Sync(t.Context()))
	images := leader.crashImages(func() {
		split, err := leader.log.Divide(t.Context(), 4, CompactOptions{})
		require.NoError(t, err)
		require.True(t, split)
	})
	onlyPrevious := leader.mem.CrashClean()
	require.NoError(t, onlyPrevious.Remove("p/"+manifestName))
	for _, image := range append(images, onlyPrevious) {
		require.Equal(t, want, openTestReplica(t, image, 0).contents())
	}
	require.Equal(t, []uint64{4, 6}, boundaries(leader.log))

	trimmed, err := leader.log.Trim(4, math.MaxUint64, false)
	require.NoError(t, err)
	require.EqualValues(t, 4, trimmed.Start)
	follower.mirror(leader)
	require.Equal(t, want[4:], follower.contents())
	require.False(t, leader.log.segments()[0].repaired())
}

func TestSplitKeepsABatchWholeAndWaitsForCompaction(t *testing.T) {
	r := openTestReplica(t, vfs.NewMem(), 0)
	r.lead(1, 3) // two messages in each frame
	require.NoError(t, r.log.Seal())
	r.lead(1, 1)
	r.SetCommitted(math.MaxUint64)
	compact(t, r.log, CompactOptions{Progress: func(_, _ int64) {
		_, err := r.log.Divide(t.Context(), 5, CompactOptions{})
		require.ErrorIs(t, err, ErrBusy)
	}})
	split, err := r.log.Divide(t.Context(), 5, CompactOptions{})
	require.NoError(t, err)
	require.False(t, split, "only the last frame is left, and it holds the offset")
}

func TestLeaderThatMissedACompactionCatchesUpOrIsCopied(t *testing.T) {
	former, leader := mergingReplicas(t, "a", "b", "c", "d", "e", "e")
	compact(t, former.log, CompactOptions{Pin: 5, Merge: true})
	leader.mirror(former)
	compact(t, former.log, merging)
	dirty, sealed := leader.log.Dirty(math.MaxUint64)
	require.Less(t, dirty, sealed/2)

	former.mirror(leader)
	dirty, _ = leader.log.Dirty(math.MaxUint64)
	require.Equal(t, sealed, dirty)

	compact(t, leader.log, CompactOptions{Pin: 6}) // it cannot get as far, and must not try for ever
	former.mirror(leader)
	require.NotEqual(t, leader.frames(), former.frames(), "the follower still waits")
	require.True(t, leader.log.StopCatchingUp())
	dirty, sealed = leader.log.Dirty(math.MaxUint64)
	require.Less(t, dirty, sealed/2)

	former.mirror(leader)
	require.Equal(t, leader.frames(), former.frames())
	require.Equal(t, leader.log.Compacted(), former.log.Compacted())
	require.False(t, leader.log.StopCatchingUp())
}

func TestFollowerThatHasOnlyTheOriginalAdoptsASplit(t *testing.T) {
	leader, follower := mergingReplicas(t)
	leader.lead(1, 1)
	for _, key := range []string{"a", "b", "c"} {
		putKey(t, leader.log, key, []byte("value"))
	}
	require.NoError(t, leader.log.Seal())
	leader.lead(1, 1)
	follower.follow(leader)
	leader.SetCommitted(math.MaxUint64)
	follower.SetCommitted(math.MaxUint64)
	compact(t, leader.log, merging)
	split, err := leader.log.Divide(t.Context(), 5, CompactOptions{})
	require.NoError(t, err)
	require.True(t, split)
	follower.mirror(leader)
	require.Equal(t, []uint64{3, 5}, boundaries(follower.log))
}

func TestRepeatedSplitsDoNotMultiplyTheCountOfRemovals(t *testing.T) {
	r, _ := mergingReplicas(t, "a", "b", "c", "d", "e", "f")
	for range 10 {
		compact(t, r.log, merging)
		_, err := r.log.Divide(t.Context(), 3, CompactOptions{})
		require.NoError(t, err)
	}
	require.Less(t, r.log.segments()[1].removals, int64(30))
}
