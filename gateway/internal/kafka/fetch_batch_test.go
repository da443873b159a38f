package kafka

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// storedFrame describes a plain frame for a test.
type storedFrame struct {
	offset       uint64
	records      int
	size         int   // bytes of each value
	appendedAt   int64 // Unix ms
	producerTime int64 // Unix ms of each record; 0 = none
}

func (s storedFrame) encode(t *testing.T) protocol.Frame {
	var headers protocol.Headers
	if s.producerTime != 0 {
		var err error
		headers, err = headers.Append(timeHeader, binary.BigEndian.AppendUint64(nil, uint64(s.producerTime)))
		require.NoError(t, err)
	}
	var batch protocol.Batch
	for i := range s.records {
		value := bytes.Repeat([]byte{byte(s.offset) + byte(i)}, s.size)
		require.NoError(t, batch.Add(nil, value, headers))
	}
	frame := batch.Seal()
	stamp := protocol.Stamp{Offset: s.offset, Index: s.offset + 1, Timestamp: uint64(time.UnixMilli(s.appendedAt).UnixNano())}
	stamp.Apply(frame)
	return frame
}

// cursorWith returns a cursor at the offset from, which has queued one delivery of frames.
func cursorWith(t *testing.T, frames []byte, from uint64) *cursor {
	cur := &cursor{next: from, received: from}
	cur.accept(native.Delivery{Frames: frames, Flags: protocol.DeliverGaps})
	require.NoError(t, cur.err)
	return cur
}

// takeBatches returns the batches of a cursor's next response.
func takeBatches(cur *cursor, limit int) []byte {
	var out fetchedBatches
	cur.take(&out, limit)
	return joinParts(out.cut())
}

// seenRecord is what a client's application sees of a record.
type seenRecord struct {
	offset, millis int64
	timestampType  int8
	value          string
}

func decodeBatches(t *testing.T, batches []byte, from uint64) (seen []seenRecord) {
	response := kmsg.FetchResponseTopicPartition{RecordBatches: batches}
	got, _ := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{Offset: int64(from)}, &response, kgo.DefaultDecompressor(), nil)
	require.NoError(t, got.Err)
	for _, r := range got.Records {
		seen = append(seen, seenRecord{r.Offset, r.Timestamp.UnixMilli(), r.Attrs.TimestampType(), string(r.Value)})
	}
	return seen
}

// batchEnds returns the offset after each batch.
func batchEnds(batches []byte) (ends []uint64) {
	for len(batches) > 0 {
		batch, end := firstBatch(batches)
		batches, ends = batches[len(batch):], append(ends, end)
	}
	return ends
}

func TestFetchJoinsSmallFramesThatFitOneBatch(t *testing.T) {
	cases := map[string]struct {
		frames []storedFrame
		ends   []uint64
	}{
		"times of producers": {
			[]storedFrame{{0, 1, 10, 5, 900}, {1, 2, 10, 6, 100}, {3, 1, 10, 7, 500}},
			[]uint64{4},
		},
		"one time of the append for each batch": {
			[]storedFrame{{0, 1, 10, 5, 0}, {1, 1, 10, 5, 0}, {2, 1, 10, 6, 0}},
			[]uint64{2, 3},
		},
		"one type of timestamp for each batch": {
			[]storedFrame{{0, 1, 10, 5, 0}, {1, 1, 10, 5, 5}, {2, 1, 10, 5, 0}},
			[]uint64{1, 2, 3},
		},
		"a missing or distant timestamp stays alone": {
			[]storedFrame{{0, 1, 10, 5, -1}, {1, 1, 10, 5, 1}, {2, 1, 10, 5, 1}, {3, 1, 10, 5, maxJoinedMillis + 1}, {4, 1, 10, 5, 1}},
			[]uint64{1, 3, 4, 5},
		},
		"no gap inside a batch": {
			[]storedFrame{{0, 1, 10, 5, 1}, {2, 1, 10, 5, 1}, {3, 1, 10, 5, 1}},
			[]uint64{1, 4},
		},
		"a large frame stays alone": {
			[]storedFrame{{0, 1, 10, 5, 1}, {1, 1, maxJoined / 2, 5, 1}, {2, 1, 10, 5, 1}},
			[]uint64{1, 2, 3},
		},
		"a full batch": {
			[]storedFrame{{0, 1, maxJoined / 3, 5, 1}, {1, 1, maxJoined / 3, 5, 1}, {2, 1, maxJoined / 3, 5, 1}},
			[]uint64{2, 3},
		},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			var frames []byte
			for _, f := range c.frames {
				frames = append(frames, f.encode(t)...)
			}
			require.Equal(t, c.ends, batchEnds(takeBatches(cursorWith(t, frames, 0), 1<<20)))
		})
	}
}

// randomFrames returns frames of several sizes and types of timestamp, with gaps and aborted messages between them.
func randomFrames(t *testing.T, random *rand.Rand) (frames []protocol.Frame) {
	next := storedFrame{appendedAt: 1_000_000}
	for range 60 {
		next.records = 1 + random.IntN(3)
		next.size = []int{0, 10, 10, 10, 300, maxJoined / 2}[random.IntN(6)]
		switch random.IntN(12) {
		case 0:
			next.appendedAt++
		case 1:
			next.producerTime = 0
		case 2, 3:
			next.producerTime = 1 + random.Int64N(maxJoinedMillis+maxJoinedMillis/8)
		case 4:
			next.offset++
		case 5:
			next.offset++
			frames = append(frames, txn.AppendAborted(nil, next.offset, uint64(time.UnixMilli(next.appendedAt).UnixNano())))
		}
		frames = append(frames, next.encode(t))
		next.offset += uint64(next.records)
	}
	return frames
}

func TestJoinedFramesShowTheRecordsOfSeparateBatchesWithinTheLimit(t *testing.T) {
	for seed := range uint64(300) {
		random := rand.New(rand.NewPCG(seed, 0))
		frames, from := randomFrames(t, random), random.Uint64N(8)
		var delivery, separate []byte
		for _, f := range frames {
			delivery = append(delivery, f...)
			var err error
			separate, err = appendBatch(separate, f, from)
			require.NoError(t, err)
		}

		var seen []seenRecord
		cur := cursorWith(t, delivery, from)
		for cur.queued > 0 {
			offset, limit := cur.next, 1+random.IntN(1<<random.IntN(16))
			if cur.converted == nil && random.IntN(4) == 0 {
				cur.converted = make([]byte, 4*maxJoined) // in place of reserve
				cur.convert()
			}
			batches := takeBatches(cur, limit)
			seen = append(seen, decodeBatches(t, batches, offset)...)
			// Only the first batch may exceed the limit, and a batch that moves the client past aborted messages.
			const markerSize = 128
			if len(batches) > limit+markerSize {
				first, _ := firstBatch(batches)
				require.LessOrEqual(t, len(batches), len(first)+markerSize, "seed %d", seed)
			}
		}
		require.Equal(t, decodeBatches(t, separate, from), seen, "seed %d", seed)
		require.Zero(t, cur.expanded, "seed %d", seed)
	}
}

func TestAJoinedBatchKeepsItsLimitToTheByte(t *testing.T) {
	var frames []byte
	for offset := range uint64(3) {
		frames = append(frames, storedFrame{offset, 1, 10, 5, 1}.encode(t)...)
	}
	for limit := len(frames) / 3; limit <= len(frames); limit++ {
		require.LessOrEqual(t, len(takeBatches(cursorWith(t, frames, 0), limit)), limit)
	}
	// Records can be longer in a batch than in their frame, so join checks their real size.
	batch := openBatch(nil, 0)
	require.True(t, batch.join(frames[:len(frames)/3], maxJoined))
	size := len(batch.out)
	require.False(t, batch.join(storedFrame{1, 1, 10, 5, 1}.encode(t), size+1))
	require.Len(t, batch.finish(), size)
}
