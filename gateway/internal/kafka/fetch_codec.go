package kafka

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"slices"
	"strings"
	"sync"

	"github.com/klauspost/compress/gzip"

	"github.com/millrace-mq/millrace/internal/base/lz4"
)

// This file compresses the batches of Fetch responses.

const (
	// lz4Header starts an LZ4 frame of independent blocks of up to lz4BlockSize, without checksums: the magic number, the
	// flags, the block size and the checksum of those two.
	lz4Header    = "\x04\x22\x4d\x18\x60\x50\xfb"
	lz4BlockSize = 256 << 10
	lz4Stored    = 1 << 31 // in the length of a block that is not compressed
)

var gzipWriters = sync.Pool{New: func() any {
	w, _ := gzip.NewWriterLevel(nil, gzip.BestSpeed) // fails only for an unknown level
	return w
}}

// fetchCodec returns the codec for the software that a client has named in ApiVersions. The producer's codec is not
// stored, and KafkaJS, kafka-python and others read only gzip without an extra package.
func fetchCodec(software string) codec {
	if slices.Contains([]string{javaClient, "kgo", "sarama"}, software) || strings.HasSuffix(software, "rdkafka") || strings.HasPrefix(software, "confluent-kafka-") {
		return codecLZ4
	}
	return codecGzip
}

// compressBatch compresses a batch of appendBatch in place if that shrinks it, and returns its size.
func compressBatch(batch []byte, with codec) int {
	records := batch[recordsAt:]
	scratch := newBuffer(len(batch))
	defer scratch.free()
	var packed []byte
	var err error
	if with == codecLZ4 {
		packed = appendLZ4Frame(scratch.bytes, records)
	} else {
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

func appendLZ4Frame(dst, src []byte) []byte {
	dst = append(dst, lz4Header...)
	for block := range slices.Chunk(src, lz4BlockSize) {
		dst = slices.Grow(dst, 4+len(block))
		at := len(dst) + 4
		n, err := lz4.Encode(block, dst[at:at+len(block)])
		if err != nil { // it does not shrink
			dst = append(binary.LittleEndian.AppendUint32(dst, lz4Stored|uint32(len(block))), block...)
		} else {
			dst = binary.LittleEndian.AppendUint32(dst, uint32(n))[:at+n]
		}
	}
	return binary.LittleEndian.AppendUint32(dst, 0) // the end mark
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
