package storage

import (
	"math"
	"reflect"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// putSegments appends sealed segments. Each lists its keys, which get a frame each; "-a" is a tombstone of a.
func putSegments(t *testing.T, l *Log, segments ...string) {
	t.Helper()
	for _, keys := range segments {
		for key := range strings.FieldsSeq(keys) {
			if deleted, ok := strings.CutPrefix(key, "-"); ok {
				putKey(t, l, deleted, nil)
			} else {
				putKey(t, l, key, []byte("value"))
			}
		}
		require.NoError(t, l.Seal())
	}
}

// onFirstProgress returns options that call f once, when the compaction has read its first segment.
func onFirstProgress(f func()) CompactOptions {
	once := sync.OnceFunc(f)
	return CompactOptions{Progress: func(_, _ int64) { once() }}
}

func TestCompactionReportsWhatItDid(t *testing.T) {
	l, now, passed := aged(t, vfs.NewMem(), LogOptions{})
	appendKinds(t, l, commit)
	putSegments(t, l, "a b -a c", "d")
	first, all := firstSegmentSize(l), sizeOfSealed(l.segments()[:2])
	var progress [][2]int64
	options := CompactOptions{Spent: func(protocol.Frame) bool { return true }}
	options.Progress = func(done, total int64) { progress = append(progress, [2]int64{done, total}) }

	report := compact(t, l, options)
	require.Equal(t, [2]int64{first, 2 * all}, progress[0], "new frames are read twice")
	require.Equal(t, [2]int64{report.Read, report.Read}, progress[len(progress)-1])
	second := firstSegmentSize(l)
	require.Equal(t, CompactReport{Rounds: 1, Rewritten: 1, Read: report.Read, Before: first, After: second, Keys: 4, Records: 1, Frames: 1}, report)
	require.Zero(t, compact(t, l, options), "nothing is new or expired")

	pass(now, passed, 25*time.Hour)
	report = compact(t, l, options)
	want := CompactReport{Rounds: 1, Rewritten: 1, Read: report.Read, Before: second, After: firstSegmentSize(l), Records: 1, Tombstones: 1, Frames: 1, Controls: 1}
	require.Equal(t, want, report)
	require.EqualValues(t, 5, l.segments()[0].removals)
}

func TestLogTellsWhenCompactionIsDue(t *testing.T) {
	disk := vfs.NewMem()
	l, now, passed := aged(t, disk, LogOptions{})
	putSegments(t, l, "-a b", "c c -d e") // only the second is rewritten
	first, all := firstSegmentSize(l), sizeOfSealed(l.segments()[:2])
	for pin, want := range map[uint64]int64{2: 0, 6: first, 7: all} {
		dirty, sealed := l.Dirty(pin)
		require.Equal(t, want, dirty)
		require.Equal(t, want, sealed)
	}

	compact(t, l, CompactOptions{})
	pass(now, passed, time.Hour)
	for _, l := range []*Log{l, reopenedLog(t, disk, LogOptions{})} {
		dirty, _ := l.Dirty(math.MaxUint64)
		require.Zero(t, dirty)
		require.EqualValues(t, 6, l.Compacted())
		require.False(t, l.Ripe(now.Load(), time.Hour, math.MaxUint64))
		require.False(t, l.Ripe(now.Load(), time.Minute, 2))
		require.True(t, l.Ripe(now.Load(), time.Minute, 3))
	}
	compact(t, l, CompactOptions{DeleteRetention: time.Minute, Pin: 3})
	require.False(t, l.Ripe(now.Load(), time.Minute, 3))
	require.True(t, l.Ripe(now.Load(), time.Minute, 7))
}

func TestOnlyOneCompactionRunsAtATime(t *testing.T) {
	_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{})
	putSegments(t, l, "a a")
	var err error
	compact(t, l, onFirstProgress(func() { _, err = l.Compact(t.Context(), CompactOptions{}) }))
	require.ErrorIs(t, err, ErrBusy)
	require.Panics(t, func() { compact(t, l, CompactOptions{Rate: 1}) }, "Rate requires Wait")
}

func TestCompactionContinuesAfterASegmentThatRetentionTakes(t *testing.T) {
	_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{})
	putSegments(t, l, "a a", "b b", "c c")
	report := compact(t, l, onFirstProgress(func() { retainBefore(t, l, 5) }))
	require.Zero(t, report.Damaged)
	require.Equal(t, []uint64{6}, indexesLeft(t, l))
}

func TestRewriteOfASegmentThatRetentionTakesIsDiscarded(t *testing.T) {
	disk := vfs.NewMem()
	_, l, _ := testLog(t, disk, newClock(), LogOptions{})
	putSegments(t, l, "a a", "b")
	report := compact(t, l, CompactOptions{Progress: func(_, _ int64) {
		if rewriting := len(namesEnding(t, l.fs, ".", walSuffix)) > 3; rewriting {
			retainBefore(t, l, 3)
		}
	}})
	require.Zero(t, report.Rewritten)
	require.Equal(t, []uint64{3}, indexesLeft(t, l))
	noOrphans(t, disk, l, "discarded")
}

func TestCompactionThatATruncationOvertakesChangesNothing(t *testing.T) {
	_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{})
	putSegments(t, l, "a b", "c a")
	compact(t, l, onFirstProgress(func() { require.NoError(t, l.TruncateFrom(4)) }))
	require.Equal(t, []uint64{1, 2, 3}, indexesLeft(t, l))
	require.Zero(t, l.Compacted())
}

func TestRewriteThatNoManifestCouldListIsDeletedByTheNextCompaction(t *testing.T) {
	disk := newHookedDisk(vfs.NewMem())
	_, l, _ := testLog(t, disk, newClock(), LogOptions{})
	putSegments(t, l, "a a", "b")
	_, err := l.Compact(t.Context(), CompactOptions{Progress: func(_, _ int64) {
		if rewriting := len(namesEnding(t, l.fs, ".", walSuffix)) > 3; rewriting {
			disk.fail(vfs.OpCreate, manifestName)
		}
	}})
	require.ErrorIs(t, err, syscall.EIO)
	require.Equal(t, []uint64{1, 2, 3}, indexesLeft(t, l))

	disk.heal()
	compact(t, l, CompactOptions{})
	require.Equal(t, []uint64{2, 3}, indexesLeft(t, l))
	require.Empty(t, l.maybeListed)
	noOrphans(t, disk, l, "retried")
}

func TestCompactionWritesALargeSegmentInSteps(t *testing.T) {
	disk := newHookedDisk(vfs.NewMem())
	_, l, _ := testLog(t, disk, newClock(), LogOptions{})
	putKey(t, l, "a", nil)
	for _, key := range []string{"a", "b", "c"} {
		putKey(t, l, key, make([]byte, 600<<10))
	}
	require.NoError(t, l.Seal())
	frames, rewritten := rawFrames(t, l), stem(0, l.manifest.NextSegment)+walSuffix
	var steps []vfs.OpKind
	disk.on(func(op vfs.Op) error {
		if strings.HasSuffix(op.Name, rewritten) && (op.Kind == vfs.OpWrite || op.Kind == vfs.OpStartWriteback) {
			steps = append(steps, op.Kind)
		}
		return nil
	})
	compact(t, l, CompactOptions{})
	require.Equal(t, []vfs.OpKind{vfs.OpWrite, vfs.OpStartWriteback, vfs.OpWrite}, steps)
	require.True(t, reflect.DeepEqual(frames[1:], rawFrames(t, l)))
}

func TestAbortedMessageReplacesNothingAndIsRemoved(t *testing.T) {
	_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{})
	putSegments(t, l, "a a b")
	compact(t, l, CompactOptions{Aborted: func(offset uint64) bool { return offset == 1 }})
	require.Equal(t, []uint64{1, 3}, indexesLeft(t, l))
}

func TestSegmentsWhoseTermsDescendAreNotMerged(t *testing.T) {
	disk := vfs.NewMem()
	_, l, _ := testLog(t, disk, newClock(), LogOptions{})
	l.SetTerm(2)
	putSegments(t, l, "a")
	l.term.Store(1) // as in the placeholder that a repair writes
	putSegments(t, l, "b")
	require.Zero(t, compact(t, l, merging).Merged)
	noOrphans(t, disk, l, "not merged")
}

func TestIdleReplicaDoesNotRollForTheRecordThatAnnouncedItsLastRoll(t *testing.T) {
	c := newClock()
	r, _, err := openStore(t, vfs.NewMem(), c).OpenReplica("p", LogOptions{}, func() {})
	require.NoError(t, err)
	for _, want := range [][]uint64{nil, {2}} {
		appendKinds(t, r.log, commit)
		c.ns.Add(int64(2 * time.Hour))
		_, err := r.log.Retain(time.Hour, 0, 0)
		require.NoError(t, err)
		require.Equal(t, want, boundaries(r.log))
	}
}

func TestNothingIsOverdueByAgeWhileTheClockIsAhead(t *testing.T) {
	l, now, passed := aged(t, vfs.NewMem(), LogOptions{})
	putSegments(t, l, "a")
	now.Add(int64(48 * time.Hour))
	_, size := l.Overdue(time.Hour, 0)
	require.Zero(t, size)
	passed.Add(int64(48 * time.Hour))
	_, size = l.Overdue(time.Hour, 0)
	require.Equal(t, firstSegmentSize(l), size)
}
