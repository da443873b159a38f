package kafka

import (
	"encoding/binary"
	"hash/crc32"
	"time"

	"github.com/pierrec/lz4/v4"
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/internal/memlimit"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

// This file converts frames to Kafka's record batches.

// firstBatch returns the first of the batches that appendBatch has made, and the offset after it.
func firstBatch(batches []byte) (batch []byte, end uint64) {
	batch = batches[:lengthEnd+binary.BigEndian.Uint32(batches[lengthEnd-4:])]
	return batch, binary.BigEndian.Uint64(batch) + uint64(binary.BigEndian.Uint32(batch[lastAt:])) + 1
}

// appendBatch appends the records of a frame, from an offset on, as one uncompressed batch. It appends nothing if
// there are none.
func appendBatch(out []byte, f protocol.Frame, from uint64) ([]byte, error) {
	return appendRange(out, f, from, protocol.NoStop)
}

// appendRange appends the records of a frame with offsets in [from, to) as one uncompressed Kafka batch, or nothing if
// there are none. It decompresses the frame first if needed.
func appendRange(out []byte, f protocol.Frame, from, to uint64) ([]byte, error) {
	if f.Compressed() {
		plain := newBuffer(f.DecompressedSize())
		defer plain.free()
		var err error
		if f, err = protocol.AppendDecompressedWith(plain.bytes, f, lz4.UncompressBlock); err != nil {
			return out, err
		}
	}
	// For a large frame, make room at once, because append would allocate several times.
	if len(f) > largeRequest && cap(out)-len(out) < len(f) {
		out = append(memlimit.Patient.Allocate(len(out) + len(f) + frameOverhead)[:0], out...)
	}
	batch := openBatch(out, max(f.Header().Offset(), from))
	if _, err := batch.add(f, to); err != nil {
		return out, err
	}
	return batch.finish(), nil
}

// maxJoined is the most bytes of frames that appendJoined puts into one batch. Larger batches would save nothing more.
const maxJoined = 16 << 10

// maxJoinedMillis is the latest timestamp that shares a batch with those of other frames. sarama adds a time.Duration to
// the batch's first timestamp, which goes wrong if that is negative or they are more than 292 years apart.
const maxJoinedMillis = 1 << 43

// joinable reports whether a frame may share its batch with others: it is small, and has a plain record for the consumer
// at each of its offsets. Frames with an application's own codec do not get here, because the subscription refuses them.
func joinable(f protocol.Frame) bool {
	if len(f) > maxJoined/2 || f.Opcode() != 0 {
		return false
	}
	prelude := f.Prelude()
	return prelude.Layout == protocol.LayoutPlain && !flow.IsQueueOnly(&prelude)
}

// appendJoined converts the joinable frames at the start of frames to one batch of at most room bytes, because a client
// spends more time on a batch than on a small record. It returns the bytes of the frames that it has used, and the
// offset after them. It uses none if the first one is malformed or does not fit.
func appendJoined(out, frames []byte, from uint64, room int) (longer []byte, used int, end uint64) {
	batch := openBatch(out, max(protocol.HeaderOf(frames).Offset(), from))
	for used < len(frames) {
		f := firstFrame(frames[used:])
		follows := used == 0 || f.Header().Offset() == batch.end()
		// Records usually take less space in a batch than in frames. join checks their real size.
		mayFit := used+len(f) <= min(maxJoined, room)
		if !follows || !mayFit || !joinable(f) || !batch.join(f, room) {
			break
		}
		used += len(f)
	}
	return batch.finish(), used, batch.end()
}

// batchBuilder appends an uncompressed batch to a buffer. A copy of it is a state to which its user can return.
type batchBuilder struct {
	out    []byte
	at     int // the position of the batch in out
	header kmsg.RecordBatch

	unusualTime bool // a record's timestamp is negative or above maxJoinedMillis
}

// openBatch starts a batch at the offset base, with room for the header that finish writes. Its timestamps count as
// times of the append until a record has its producer's.
func openBatch(out []byte, base uint64) batchBuilder {
	header := batchOf(base, base)
	header.Attributes = appendTimeBit
	return batchBuilder{out: header.AppendTo(out), at: len(out), header: header}
}

// end returns the offset after the batch.
func (b *batchBuilder) end() uint64 {
	return uint64(b.header.FirstOffset + int64(b.header.LastOffsetDelta) + 1)
}

// join adds a frame unless the batch would exceed room bytes, or a client would see other timestamps than in a batch
// of that frame alone. A batch has one type of timestamp, and only one time of the append.
func (b *batchBuilder) join(f protocol.Frame, room int) bool {
	first := b.header.NumRecords == 0
	appendTime := b.header.Attributes&appendTimeBit != 0
	appendedAt := int64(f.Header().Timestamp() / uint64(time.Millisecond))
	if !first && appendTime && appendedAt != b.header.MaxTimestamp {
		return false
	}
	before := *b
	producerTime, err := b.add(f, protocol.NoStop)
	keepsTimes := first || producerTime != appendTime && !b.unusualTime
	if err != nil || !keepsTimes || len(b.out)-b.at > room {
		*b = before
		return false
	}
	return true
}

// add appends the records of an uncompressed frame that lie between the batch's first offset and to. It reports whether
// one of them has its producer's timestamp.
func (b *batchBuilder) add(f protocol.Frame, to uint64) (producerTime bool, err error) {
	h, out := &b.header, b.out
	base := uint64(h.FirstOffset)
	_, end := f.Span()
	end = min(end, to)
	scratch := make([]byte, 0, 256)
	it := protocol.Records(f)
	for r := &it.Record; it.Next() && r.Offset < end; {
		if r.Offset < base {
			continue
		}
		millis, byProducer, stored := kafkawire.TimestampOf(r)
		producerTime = producerTime || byProducer
		b.unusualTime = b.unusualTime || millis < 0 || millis > maxJoinedMillis
		headers, count := appendHeaders(scratch[:0], stored)
		scratch = headers
		if h.NumRecords++; h.NumRecords == 1 {
			h.FirstTimestamp = millis
		}
		h.MaxTimestamp = max(h.MaxTimestamp, millis)
		timeDelta, offset := millis-h.FirstTimestamp, int32(r.Offset-base)
		size := 1 + kbin.VarlongLen(timeDelta) + kbin.VarintLen(offset) + bytesLen(r.Key) + bytesLen(r.Value) + kbin.VarintLen(count) + len(headers)
		// Kafka's varints are those of package binary, whose functions are inlined.
		out = append(binary.AppendVarint(out, int64(size)), 0) // no attributes
		out = binary.AppendVarint(binary.AppendVarint(out, timeDelta), int64(offset))
		out = append(binary.AppendVarint(out, nullableLen(r.Key)), r.Key...)
		out = append(binary.AppendVarint(out, nullableLen(r.Value)), r.Value...)
		out = append(binary.AppendVarint(out, int64(count)), headers...)
	}
	if producerTime {
		h.Attributes = 0
	}
	b.out, h.LastOffsetDelta = out, int32(end-1-base)
	return producerTime, it.Err()
}

// finish returns the buffer with the complete batch, or without it if it has no record.
func (b *batchBuilder) finish() []byte {
	if b.header.NumRecords == 0 {
		return b.out[:b.at]
	}
	sealBatch(b.out[b.at:], &b.header)
	return b.out
}

// appendEmptyBatch appends a batch without records, which moves a consumer to end.
func appendEmptyBatch(out []byte, end uint64) []byte {
	b, at := batchOf(end-1, end), len(out)
	out = b.AppendTo(out)
	sealBatch(out[at:], &b)
	return out
}

func nullableLen(b []byte) int64 {
	if b == nil {
		return -1
	}
	return int64(len(b))
}

func bytesLen(b []byte) int { return kbin.VarintLen(int32(len(b))) + len(b) } // -1 for null is as long as 0

// batchOf returns the header of a batch that spans the offsets from base up to end, and has no producer.
func batchOf(base, end uint64) kmsg.RecordBatch {
	return kmsg.RecordBatch{FirstOffset: int64(base), PartitionLeaderEpoch: -1, Magic: 2, LastOffsetDelta: int32(end - 1 - base),
		FirstTimestamp: -1, MaxTimestamp: -1, ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1}
}

// sealBatch completes an encoded batch whose records have been appended: it writes the final header, with the length
// and the checksum.
func sealBatch(encoded []byte, header *kmsg.RecordBatch) {
	header.Length = int32(len(encoded) - lengthEnd)
	header.AppendTo(encoded[:0])
	binary.BigEndian.PutUint32(encoded[magicAt+1:], crc32.Checksum(encoded[checkedAt:], castagnoli))
}
