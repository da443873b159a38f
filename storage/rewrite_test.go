package storage

import (
	"context"
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkabatch"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/wiretest"
)

const (
	growingBatches = 10
	growingRecords = 100 // in each batch
)

// appendGrowingBatch appends a Kafka frame whose records are so small that they more than double when they are converted.
// Its first record has the key "k", and the others have keys of their own.
func appendGrowingBatch(t *testing.T, l *Log) {
	t.Helper()
	records := []wiretest.KafkaRecord{{Key: []byte("k"), Value: []byte("v")}}
	for i := range uint64(growingRecords - 1) {
		records = append(records, wiretest.KafkaRecord{Key: fmt.Appendf(nil, "%04d", l.Written().Offset+i), Value: []byte("v")})
	}
	run, err := protocol.CheckKafkaRun(wiretest.KafkaFrame(kafkabatch.None, records...), 1<<20)
	require.NoError(t, err)
	_, err = l.Append([]Entry{{Run: run}}, false)
	require.NoError(t, err)
}

// growingLog returns a log and the size of its first segment, which has growing batches. The next segment deletes "k".
func growingLog(t *testing.T, disk vfs.FS, c *clock) (l *Log, size int64) {
	_, l, _ = testLog(t, disk, c, LogOptions{})
	for range growingBatches {
		appendGrowingBatch(t, l)
	}
	require.NoError(t, l.Seal())
	appendKey(t, l, "k", nil)
	appendKey(t, l, "last", []byte("v"))
	require.NoError(t, l.Seal())
	return l, firstSegmentSize(l)
}

func firstSegmentSize(l *Log) int64 { return l.segments()[0].sealed.Load().size }

// valuesLeft counts the values of "k", and those of all other keys.
func valuesLeft(t *testing.T, l *Log) (ofK, others int) {
	for _, r := range recordsOf(t, rawFrames(t, l)) {
		switch {
		case r.tombstone:
		case r.key == "k":
			ofK++
		default:
			others++
		}
	}
	return ofK, others
}

func TestCompactionKeepsBatchesWholeThatWouldOutgrowTheIndex(t *testing.T) {
	c := newClock()
	l, size := growingLog(t, vfs.NewMem(), c)
	l.maxSegmentBytes = 2 * size
	var warnings []error
	l.store.opts.OnError = func(err error) { warnings = append(warnings, err) }

	o := CompactOptions{DeleteRetention: time.Hour}
	r := compact(t, l, o)
	require.LessOrEqual(t, firstSegmentSize(l), l.maxSegmentBytes)
	require.Equal(t, l.Written().Offset, l.Compacted())
	ofK, others := valuesLeft(t, l)
	require.Equal(t, growingBatches*(growingRecords-1)+1, others)
	require.Positive(t, ofK)
	require.Less(t, ofK, growingBatches)
	require.EqualValues(t, growingBatches-ofK, r.Records)
	require.Len(t, warnings, 1)
	require.ErrorContains(t, warnings[0], "lower segment_bytes")

	appendKey(t, l, "later", []byte("v"))
	require.NoError(t, l.Seal())
	c.ns.Add(int64(2 * time.Hour))
	compact(t, l, o)
	require.True(t, deleted(t, l), "the tombstone hides the values that stayed")
}

func TestCompactionOfAFullSegmentIsCompleteIfLaterFramesShrink(t *testing.T) {
	_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{})
	appendGrowingBatch(t, l)
	appendKey(t, l, "k", make([]byte, 10_000))
	appendKey(t, l, "k", []byte("v"))
	require.NoError(t, l.Seal())
	l.maxSegmentBytes = firstSegmentSize(l)

	require.False(t, compact(t, l, CompactOptions{}).Blind)
	ofK, _ := valuesLeft(t, l)
	require.Equal(t, 1, ofK)
}

// withoutFirstRecords thins a log to all but the first record of each growing batch.
var withoutFirstRecords = CompactOptions{
	Spent:  func(protocol.Frame) bool { return false },
	Needed: func(base, end uint64) bool { return end-base > 1 || base%growingRecords != 0 },
}

func TestThinningKeepsBatchesWholeThatWouldOutgrowTheIndex(t *testing.T) {
	l, size := growingLog(t, vfs.NewMem(), newClock())
	l.maxSegmentBytes = 2 * size

	compact(t, l, withoutFirstRecords)
	require.LessOrEqual(t, firstSegmentSize(l), l.maxSegmentBytes)
	ofK, others := valuesLeft(t, l)
	require.Equal(t, growingBatches*(growingRecords-1)+1, others)
	require.Less(t, ofK, growingBatches)
	require.Zero(t, compact(t, l, withoutFirstRecords).Rewritten, "nothing more fits")
}

func TestAGrowingRewriteLeavesTheReserve(t *testing.T) {
	for name, o := range map[string]CompactOptions{"compaction": {}, "thinning": withoutFirstRecords} {
		t.Run(name, func(t *testing.T) {
			disk := vfs.NewMem()
			l, size := growingLog(t, disk, newClock())
			disk.SetSpace(uint64(l.store.opts.Reserve+size/2), 1<<40)

			_, err := l.Compact(context.Background(), o)
			require.ErrorIs(t, err, ErrNoSpace)
			require.Equal(t, size, firstSegmentSize(l))
			again, err := l.Compact(context.Background(), o)
			require.ErrorIs(t, err, ErrNoSpace)
			require.Less(t, again.Read, 3*size, "it is refused before the rewrite")

			disk.SetSpace(uint64(l.store.opts.Reserve+4*size), 1<<40)
			compact(t, l, o)
			ofK, _ := valuesLeft(t, l)
			require.Zero(t, ofK)
			require.Greater(t, firstSegmentSize(l), 2*size)
		})
	}
}

func TestASegmentWithKafkaFramesIsSealedWithRoomToGrow(t *testing.T) {
	_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{SegmentBytes: MaxSegmentBytes})
	l.maxKafkaSegmentBytes = 5000
	for range 3 {
		appendKey(t, l, "plain", make([]byte, 4000))
	}
	require.Len(t, l.segments(), 1)

	require.NoError(t, l.Seal())
	for range growingBatches {
		appendGrowingBatch(t, l)
	}
	require.NoError(t, l.Seal())
	for _, s := range l.segments()[1:] {
		if end := s.sealed.Load(); end != nil {
			require.LessOrEqual(t, end.size, l.maxKafkaSegmentBytes)
		}
	}
}

func TestAFollowerCopiesARewriteOfTheSameSize(t *testing.T) {
	leader, follower := openTestReplica(t, vfs.NewMem(), 1<<20), openTestReplica(t, vfs.NewMem(), 1<<20)
	leader.log.SetTerm(2)
	var b protocol.Batch
	for i := range 10 { // each takes 36 bytes, as do the offsets of nine sparse records
		require.NoError(t, b.Add(fmt.Append(nil, i), make([]byte, 27), nil))
	}
	appendKey(t, leader.log, "a", []byte("v"))
	appendRun(t, leader.log, protocol.Run{Bytes: b.Seal(), Records: 10})
	require.NoError(t, leader.log.Seal())

	var sizes []int64
	for _, key := range []string{"a", "0"} {
		appendKey(t, leader.log, key, []byte("newer"))
		require.NoError(t, leader.log.Seal())
		appendKey(t, leader.log, "after "+key, []byte("v"))
		follower.follow(leader)
		require.NoError(t, follower.log.Sync(context.Background()))
		require.NoError(t, leader.log.Sync(context.Background()))
		follower.SetCommitted(math.MaxUint64)
		end := leader.SetCommitted(math.MaxUint64)
		require.NoError(t, leader.log.SaveCheckpoint(end.Index, []byte("state")))
		require.Equal(t, 1, compact(t, leader.log, CompactOptions{}).Rewritten)
		sizes = append(sizes, firstSegmentSize(leader.log))

		_, err := follower.Mirror(context.Background(), leader.Serve)
		require.NoError(t, err)
		require.Equal(t, leader.contents(), follower.contents())
	}
	require.Equal(t, sizes[0], sizes[1])
}

func TestTheFullerVersionOfAnArchivedSegmentMayBeTheSmallerOne(t *testing.T) {
	entry := segmentEntry{FirstIndex: 1, EndIndex: 9, Sealed: true, Gaps: true}
	fuller, thinner := remoteSegment{segmentEntry: entry}, remoteSegment{segmentEntry: entry}
	fuller.Size, fuller.Removals = 1000, 1
	thinner.Size, thinner.Removals = 2000, 2
	var l Log
	require.True(t, fuller.betterThan(l.segmentOf(&thinner.segmentEntry)))
	require.False(t, thinner.betterThan(l.segmentOf(&fuller.segmentEntry)))
}
