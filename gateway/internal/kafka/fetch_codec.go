package kafka

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"math"
	"sync"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/s2"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkabatch"
)

// This file chooses the codecs of Fetch responses, and compresses their batches.

var gzipWriters = sync.Pool{New: func() any {
	w, _ := gzip.NewWriterLevel(nil, gzip.BestSpeed) // fails only for an unknown level
	return w
}}

// franzClient is the name of its software that franz-go gives in ApiVersions.
const franzClient = "kgo"

// fetchCodec returns the codec of converted batches for the software that a client has named in ApiVersions. KafkaJS,
// kafka-python and others read only gzip without an extra package.
func fetchCodec(software string) codec {
	switch {
	case software == franzClient || software == "sarama":
		return codecSnappy // it takes the least CPU time
	case software == javaClient || isLibrdkafka(software):
		return codecLZ4 // every build has it, so a topic without Snappy producers needs no Snappy in its consumers
	}
	return codecGzip
}

// unchangedBatch returns the Kafka batch in a frame if a consumer at the offset from can get it as it is stored, and
// otherwise nil. with is the consumer's fetchCodec, which also shows what the client can decompress: one with gzip may
// have no other codec, and the others read all that the broker stores.
func unchangedBatch(f protocol.Frame, from uint64, with codec) kafkabatch.Batch {
	batch := kafkabatch.Batch(f.KafkaBatch())
	// A batch that begins before from is converted, because its earlier records may have been trimmed.
	if batch == nil || f.Header().Offset() < from {
		return nil
	}
	if stored := batch.Codec(); with == codecGzip && stored != codecNone && stored != codecGzip {
		return nil
	}
	return batch
}

// storedCompressed reports whether the batches that are made of a frame should be compressed.
func storedCompressed(f protocol.Frame) bool {
	if batch := kafkabatch.Batch(f.KafkaBatch()); batch != nil {
		return batch.Codec() != codecNone
	}
	return f.Compressed()
}

// mayFit guesses whether the batch of a frame fits between used and limit, which saves converting one that does not.
func mayFit(f protocol.Frame, used, limit int) bool {
	if !storedCompressed(f) {
		return used+len(f) <= limit
	}
	// The limit also bounds the temporary memory of appendFetched, which is outside the budget. A Kafka frame is a whole
	// batch, which often expands beyond a limit that it fits, but never much beyond a window.
	return used+len(f)+len(f)/8 <= limit && (f.Kafka() || f.DecompressedSize() <= limit)
}

// appendFetched converts a frame to a batch and appends it, compressed if the frame is. used is the size of the
// response so far. It returns errNoRoom if the batch would take the response beyond limit, except for the first batch,
// which Kafka always sends so that a consumer can advance.
func appendFetched(out []byte, used, limit int, f protocol.Frame, from uint64, with codec) ([]byte, error) {
	if used == 0 {
		limit = math.MaxInt
	}
	if !mayFit(f, used, limit) {
		return nil, errNoRoom
	}
	if !storedCompressed(f) {
		longer, err := appendBatch(out, f, from)
		if used+len(longer)-len(out) > limit {
			return nil, errNoRoom
		}
		return longer, err
	}
	size := f.DecompressedSize()
	scratch := newBuffer(size + size/16)
	defer scratch.free()
	batch, err := appendBatch(scratch.bytes, f, from)
	if err != nil || len(batch) == 0 {
		return out, err
	}
	batch = batch[:compressBatch(batch, with)]
	if used+len(batch) > limit {
		return nil, errNoRoom
	}
	return append(out, batch...), nil
}

// compressBatch compresses a batch of appendBatch in place if that shrinks it, and returns its size.
func compressBatch(batch []byte, with codec) int {
	records := batch[recordsAt:]
	scratch := newBuffer(len(batch))
	defer scratch.free()
	var packed []byte
	var err error
	switch with {
	case codecSnappy:
		packed = s2.EncodeSnappy(scratch.bytes, records)
	case codecLZ4:
		packed = appendLZ4Frame(scratch.bytes, records)
	default:
		packed, err = appendGzip(scratch.bytes, records)
	}
	if err != nil || len(packed) >= len(records) {
		return len(batch)
	}
	batch = append(batch[:recordsAt], packed...)
	// The header must name the codec, and have the length and checksum of the new bytes.
	batch[codecAt] |= byte(with)
	binary.BigEndian.PutUint32(batch[lengthEnd-4:], uint32(len(batch)-lengthEnd))
	binary.BigEndian.PutUint32(batch[magicAt+1:], crc32.Checksum(batch[checkedAt:], castagnoli))
	return len(batch)
}

func appendGzip(dst, src []byte) ([]byte, error) {
	w := gzipWriters.Get().(*gzip.Writer)
	defer gzipWriters.Put(w)
	out := bytes.NewBuffer(dst)
	w.Reset(out)
	_, err := w.Write(src)
	err = errors.Join(err, w.Close())
	return out.Bytes(), err
}
