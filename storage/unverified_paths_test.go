package storage

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// oldMiddleIndex is the index of the message at oldMiddle, which follows the control record.
const oldMiddleIndex = oldMiddle + 2

func TestTruncationAfterUnreadDamageCutsAtTheRightFrame(t *testing.T) {
	eachOldLog(t, func(t *testing.T, o *oldLog) {
		for _, at := range []int64{0, 2000} {
			for kept := uint64(1); kept <= 2; kept++ {
				disk := kill(t, o.disk)
				flip(t, disk, o.wal, o.middle+at, 1)
				l, _, _ := o.open(t, disk)
				require.NoError(t, l.TruncateFrom(oldMiddleIndex+kept))
				require.Equal(t, End{Offset: oldMiddle + kept, Index: oldMiddleIndex + kept - 1}, l.Written())
			}
		}
	})
}

func TestARangeAfterUnreadDamageBeginsAtTheRightFrame(t *testing.T) {
	eachOldLog(t, func(t *testing.T, o *oldLog) {
		flip(t, o.disk, o.wal, o.middle+2000, 1)
		flip(t, o.disk, o.wal, o.middle+7000, 1) // the next frame
		r, _ := o.replica(t)
		for from := uint64(oldMiddleIndex + 4); from >= oldMiddleIndex; from-- {
			s, _, err := r.Range(from, from, 1<<20)
			if from < oldMiddleIndex+2 {
				require.True(t, isCorrupt(err), "index %d: %v", from, err)
				continue
			}
			require.NoError(t, err)
			frame := make(protocol.Frame, s.Size)
			_, err = s.File().ReadAt(frame, s.Pos())
			s.Release()
			require.NoError(t, err)
			require.NotEmpty(t, frame)
			require.Equal(t, from, frame.Index())
			require.Len(t, frameAt(frame), len(frame))
		}
	})
}

func TestServingASegmentRecordsUnreadDamage(t *testing.T) {
	o := newOldLog(t, "sealed")
	flip(t, o.disk, o.wal, o.middle+2000, 1)
	r, _ := o.replica(t)
	_, err := r.Serve(fileRequest(requestSegment, r.log.view().segmentForIndex(1).id, o.middle))
	require.NoError(t, err)
	require.Equal(t, 1, r.log.Damaged())
}

func TestCompactionVisitsNoFrameOfASegmentWithUnreadDamage(t *testing.T) {
	o := newOldLog(t, "sealed")
	flip(t, o.disk, o.wal, o.middle+2000, 1)
	l, _, _ := o.open(t, o.disk)
	c := compaction{log: l, view: l.view()}
	err := c.walk(t.Context(), inputOf(l.segments()[0]), func(protocol.Frame) (bool, error) { return false, index.ErrOdd })
	require.True(t, isCorrupt(err), "%v", err)
	require.Equal(t, 1, l.Damaged())
}

// A repair that shrinks a segment leaves the checksum of its former index in the manifest.
func TestAStaleIndexChecksumCostsOneRebuild(t *testing.T) {
	o := newOldLog(t, "sealed")
	l, _, _ := o.open(t, o.disk)
	durably(t, l, 1)
	small := l.active
	require.NoError(t, l.Seal())
	small.indexSum.Store(1)
	before := l.store.Stats().IndexRebuilds
	for range 2 {
		require.True(t, small.closeIfIdle())
		acquired(t, small).release()
	}
	require.Equal(t, before+1, l.store.Stats().IndexRebuilds)
}

func TestTruncationForgetsTheDamageThatItRemoves(t *testing.T) {
	eachOldLog(t, func(t *testing.T, o *oldLog) {
		flip(t, o.disk, o.wal, o.middle+2000, 1)
		l, _, _ := o.open(t, o.disk)
		require.NoError(t, l.TruncateFrom(oldMiddleIndex))
		durably(t, l, 3)
		require.Zero(t, l.Damaged())
		require.Len(t, readAll(t, l, 0, 1<<20), int(l.Written().Offset))
	})
}

func TestARemovedActiveSegmentDoesNotPassAsVerified(t *testing.T) {
	o := newOldLog(t, "sealed")
	l, _, _ := o.open(t, o.disk)
	durably(t, l, 3)
	s, size := acquired(t, l.active), l.writtenMark().pos
	s.deferVerification(size)
	defer s.release()
	require.NoError(t, l.TruncateFrom(oldMiddleIndex))
	require.ErrorIs(t, s.verifyRange(0, size), errGone)
	require.ErrorIs(t, s.verifyWhole(), errGone)
}

func TestTruncationRebuildsAnIndexThatNothingHasChecked(t *testing.T) {
	o := newOldLog(t, "sealed by 0.4.0")
	edit(t, o.disk, o.idx, func(f vfs.File) {
		_, err := f.WriteAt(make([]byte, 4), index.Size(o.control)+index.EntrySize-4) // the flags of the control record's block
		require.NoError(t, err)
	})
	l, _, _ := o.open(t, o.disk)
	require.NoError(t, l.TruncateFrom(l.Written().Index))
	require.Equal(t, 1, countReplayed(t, l))
}

func TestTruncatedSegmentNeedsNoRebuildOfItsIndex(t *testing.T) {
	o := newOldLog(t, "sealed")
	l, _, _ := o.open(t, o.disk)
	require.NoError(t, l.TruncateFrom(oldMiddleIndex))
	durably(t, l, 3)
	require.NoError(t, l.markClean())
	require.NoError(t, l.segments()[0].detach())
	require.Len(t, readAll(t, l, 0, 1<<20), int(l.Written().Offset))
	require.Zero(t, l.store.Stats().IndexRebuilds)
}

func TestCompactedSegmentIsVerifiedInParts(t *testing.T) {
	m, c := vfs.NewMem(), newClock()
	_, l, _ := testLog(t, m, c, LogOptions{})
	for i := range 200 { // every second frame is superseded
		putKey(t, l, fmt.Sprint(i/2), make([]byte, 20<<10))
	}
	require.NoError(t, l.Seal())
	size := compact(t, l, CompactOptions{}).After
	require.NoError(t, l.Close())

	disk, _, read := countReads(kill(t, m))
	_, l, _ = testLog(t, disk, c, LogOptions{})
	_, err := l.ReadFrame(2, nil)
	require.NoError(t, err)
	require.Less(t, read.Load(), size/2)
}

// The replication layer takes ErrRefused for a failing disk, and would move the node's leaders away.
func TestTruncationInsideDamageDoesNotBlameTheDisk(t *testing.T) {
	o := newOldLog(t, "sealed")
	edit(t, o.disk, o.wal, func(f vfs.File) {
		_, err := f.WriteAt(make([]byte, 200<<10), o.middle-100<<10)
		require.NoError(t, err)
	})
	l, _, _ := o.open(t, o.disk)
	err := l.TruncateFrom(oldMiddleIndex)
	require.True(t, isCorrupt(err), "%v", err)
	require.NotErrorIs(t, err, ErrRefused)
}
