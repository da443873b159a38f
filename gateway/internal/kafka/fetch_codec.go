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
)

// This file compresses the batches of Fetch responses.

var gzipWriters = sync.Pool{New: func() any {
	w, _ := gzip.NewWriterLevel(nil, gzip.BestSpeed) // fails only for an unknown level
	return w
}}

// franzClient is the name of its software that franz-go gives in ApiVersions.
const franzClient = "kgo"

// fetchCodec returns the codec for the software that a client has named in ApiVersions. The producer's codec is not
// stored, and KafkaJS, kafka-python and others read only gzip without an extra package.
func fetchCodec(software string) codec {
	switch {
	case software == franzClient || software == "sarama":
		return codecSnappy // it takes the least CPU time
	case software == javaClient || isLibrdkafka(software):
		return codecLZ4 // Java's Snappy needs a native library, and some Windows builds of librdkafka have none
	}
	return codecGzip
}

// mayFit guesses whether the batch of a frame fits between used and limit, which saves converting one that does not.
func mayFit(f protocol.Frame, used, limit int) bool {
	if !f.Compressed() {
		return used+len(f) <= limit
	}
	// The limit also bounds the temporary memory of appendFetched, which is outside the budget.
	return used+len(f)+len(f)/8 <= limit && f.DecompressedSize() <= limit
}

// appendFetched appends the batch of a frame, compressed if the frame is. It returns errNoRoom if out is not empty and
// would exceed limit.
func appendFetched(out []byte, limit int, f protocol.Frame, from uint64, with codec) ([]byte, error) {
	if len(out) == 0 {
		limit = math.MaxInt
	}
	if !mayFit(f, len(out), limit) {
		return nil, errNoRoom
	}
	if !f.Compressed() {
		longer, err := appendBatch(out, f, from)
		if len(longer) > limit {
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
	if len(out)+len(batch) > limit {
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
