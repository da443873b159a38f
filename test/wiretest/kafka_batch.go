package wiretest

import (
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"hash/crc32"
	"slices"

	"github.com/millrace-mq/millrace/internal/lz4"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkabatch"
)

// KafkaCodecs are those that a Kafka frame can have.
var KafkaCodecs = []kafkabatch.Codec{kafkabatch.None, kafkabatch.Gzip, kafkabatch.Snappy, kafkabatch.LZ4}

// KafkaFirstMillis is the timestamp of a batch's first record. Each further record is 1 ms later.
const KafkaFirstMillis = 1_700_000_000_000

// KafkaRecord is a message. A nil slice is null.
type KafkaRecord struct {
	Key, Value []byte
	Headers    []KafkaHeader
}

// KafkaHeader is a header of a record.
type KafkaHeader struct{ Name, Value []byte }

// KafkaValues returns a record without a key for each value.
func KafkaValues(values ...string) (records []KafkaRecord) {
	for _, v := range values {
		records = append(records, KafkaRecord{Value: []byte(v)})
	}
	return records
}

// KafkaFrame returns the frame that the gateway sends for a batch of the records.
func KafkaFrame(codec kafkabatch.Codec, records ...KafkaRecord) protocol.Frame {
	return EncloseKafka(protocol.Prelude{}, KafkaBatch(codec, len(records), CompressKafka(codec, EncodeKafka(records...))))
}

// EncloseKafka returns the frame around a batch.
func EncloseKafka(p protocol.Prelude, batch kafkabatch.Batch) protocol.Frame {
	head, tail := protocol.EncloseKafka(nil, p, batch, batch.Count())
	return slices.Concat(head, []byte(batch), tail[:])
}

// EncodeKafka returns the records in Kafka's form.
func EncodeKafka(records ...KafkaRecord) (out []byte) {
	for i, r := range records {
		b := binary.AppendVarint([]byte{0}, int64(i)) // the attributes and the timestamp
		b = binary.AppendVarint(b, int64(i))
		b = appendBytes(appendBytes(b, r.Key), r.Value)
		b = binary.AppendVarint(b, int64(len(r.Headers)))
		for _, h := range r.Headers {
			b = appendBytes(appendBytes(b, h.Name), h.Value)
		}
		out = appendBytes(out, b)
	}
	return out
}

func appendBytes(dst, b []byte) []byte {
	if b == nil {
		return binary.AppendVarint(dst, -1)
	}
	return append(binary.AppendVarint(dst, int64(len(b))), b...)
}

// KafkaBatch returns a batch without a producer around count records, which are already compressed with codec.
func KafkaBatch(codec kafkabatch.Codec, count int, records []byte) kafkabatch.Batch {
	b := make([]byte, kafkabatch.CheckedAt)
	b[kafkabatch.MagicAt] = 2
	b = binary.BigEndian.AppendUint16(b, uint16(codec))
	b = binary.BigEndian.AppendUint32(b, uint32(count-1))
	b = binary.BigEndian.AppendUint64(b, KafkaFirstMillis)
	b = binary.BigEndian.AppendUint64(b, KafkaFirstMillis+uint64(count-1))
	b = append(b, bytes.Repeat([]byte{0xFF}, 8+2+4)...)
	b = binary.BigEndian.AppendUint32(b, uint32(count))
	return SealKafka(append(b, records...))
}

// SealKafka writes the length and the CRC of a batch.
func SealKafka(b kafkabatch.Batch) kafkabatch.Batch {
	binary.BigEndian.PutUint32(b[kafkabatch.LengthEnd-4:], uint32(len(b)-kafkabatch.LengthEnd))
	binary.BigEndian.PutUint32(b[kafkabatch.CRCAt:], crc32.Checksum(b[kafkabatch.CheckedAt:], crc32.MakeTable(crc32.Castagnoli)))
	return b
}

// CompressKafka encodes records with a codec. Its Snappy block is a single literal.
func CompressKafka(codec kafkabatch.Codec, records []byte) []byte {
	switch codec {
	case kafkabatch.Gzip:
		var out bytes.Buffer
		w := gzip.NewWriter(&out)
		_, _ = w.Write(records) // a bytes.Buffer takes every write
		_ = w.Close()           // likewise
		return out.Bytes()
	case kafkabatch.Snappy:
		out := append(binary.AppendUvarint(nil, uint64(len(records))), 63<<2)
		return append(binary.LittleEndian.AppendUint32(out, uint32(len(records)-1)), records...)
	case kafkabatch.LZ4:
		out := []byte("\x04\x22\x4d\x18\x60\x40\x82") // blocks of 64 KiB
		for plain := range slices.Chunk(records, 64<<10) {
			block := make([]byte, len(plain))
			if n, err := lz4.Encode(plain, block); err == nil {
				out = append(binary.LittleEndian.AppendUint32(out, uint32(n)), block[:n]...)
			} else {
				out = append(binary.LittleEndian.AppendUint32(out, 1<<31|uint32(len(plain))), plain...)
			}
		}
		return binary.LittleEndian.AppendUint32(out, 0)
	}
	return records
}
