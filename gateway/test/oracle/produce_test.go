package oracle

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

var produceScenarios = []scenario{
	{name: "null, empty and binary fields", run: func(s *side) {
		s.create(1)
		b := batchOf()
		for _, field := range [][]byte{nil, {}, {0xFF, 0}} {
			headers := []kmsg.Header{{Key: "", Value: field}, {Key: "h"}, {Key: "h", Value: field}}
			b.records = append(b.records, kmsg.Record{Key: field, Value: field, Headers: headers})
		}
		s.note(s.produce(b))
		for _, r := range s.fetch(0).records {
			s.note(content(r))
		}
	}},
	{name: "every codec", run: func(s *side) {
		s.create(1)
		for i, codec := range []kgo.CompressionCodec{kgo.GzipCompression(), kgo.SnappyCompression(), kgo.Lz4Compression(), kgo.ZstdCompression()} {
			s.note(s.produce(batchOf("a", "b").compressed(codec)), s.fetch(int64(2*i)))
		}
	}},
	{name: "large batches repeated on a new connection", run: func(s *side) {
		s.create(1)
		producer := s.producerID()
		for range 2 {
			for sequence := range int32(5) {
				s.note(s.produce(batchOf(strings.Repeat("v", 900_000)).from(producer, 0, sequence)))
			}
			s.reconnect()
		}
		s.note(s.listOffset(0, latest).Offset)
	}},
	{name: "sequence gaps and old epochs", run: func(s *side) {
		s.create(1)
		producer, b := s.producerID(), batchOf("a")
		s.note(s.produce(b.from(producer, 0, 0)), s.produce(b.from(producer, 0, 2)))
		s.note(s.produce(b.from(producer, 1, 0)), s.produce(b.from(producer, 0, 1)))
	}},
	{name: "a timestamp beyond the topic's bound", run: func(s *side) {
		s.create(1, "message.timestamp.before.max.ms=1000")
		s.note(s.produce(batchOf("a")))
	}},
	{
		name: "a timestamp of tomorrow",
		run: func(s *side) {
			s.create(1)
			b := batchOf("a")
			b.records[0].TimestampDelta64 = (25 * time.Hour).Milliseconds()
			s.note(s.produce(b))
		},
		row: "a timestamp more than an hour", kafka: "INVALID_TIMESTAMP", gateway: "at 0",
	},
	{
		name: "an unknown producer",
		run: func(s *side) {
			s.create(1)
			s.publish("a")
			s.note(s.produce(batchOf("b").from(s.producerID(), 0, 7)))
		},
		row: "an idempotent producer that a partition has", kafka: "at 1", gateway: "UNKNOWN_PRODUCER_ID",
	},
	{
		name: "no key in a compacted topic",
		run: func(s *side) {
			s.create(1, "cleanup.policy=compact")
			s.note(s.produce(batchOf("a")))
		},
		row: "a record without a key", kafka: "INVALID_RECORD", gateway: "at 0",
	},
	{
		name: "large headers",
		run: func(s *side) {
			s.create(1)
			for _, size := range []int{60_000, 85_000} {
				b := batchOf("a")
				b.records[0].Headers = []kmsg.Header{{Key: "stacktrace", Value: make([]byte, size)}}
				s.note(s.produce(b))
			}
		},
		row: "[headers above 64 KiB]", kafka: "at 0; at 1", gateway: "at 0; INVALID_RECORD",
	},
	{
		name: "large before compression",
		run: func(s *side) {
			s.create(1)
			s.note(s.produce(batchOf(strings.Repeat("v", 2<<20)).compressed(kgo.ZstdCompression())))
			s.note(s.produce(batchOf(slices.Repeat([]string{strings.Repeat("v", 500_000)}, 10)...).compressed(kgo.ZstdCompression())))
		},
	},
	{name: "within the limit only as gzip or zstd", run: func(s *side) {
		s.create(1, "max.message.bytes=100000")
		random := rand.New(rand.NewPCG(1, 2))
		for _, size := range []int{140_000, 260_000} {
			var digits []byte
			for len(digits) < size {
				digits = fmt.Appendf(digits, " sha256:%016x%016x%016x%016x", random.Uint64(), random.Uint64(), random.Uint64(), random.Uint64())
			}
			for _, codec := range []kgo.CompressionCodec{kgo.GzipCompression(), kgo.ZstdCompression(), kgo.Lz4Compression()} {
				s.note(s.produce(batchOf(string(digits)).compressed(codec)))
			}
		}
	}},
	{
		name: "beyond the bound on expansion",
		run: func(s *side) {
			s.create(1)
			s.note(s.produce(batchOf(strings.Repeat("v", 5<<20)).compressed(kgo.ZstdCompression())))
		},
		row: "[unlimited expansion]", kafka: "at 0", gateway: "MESSAGE_TOO_LARGE",
	},
	{
		name: "compression in storage and in responses",
		run: func(s *side) {
			const size = 500_000
			s.create(1, "compression.type=lz4")
			s.note(s.produce(batchOf(strings.Repeat("v", size)).compressed(kgo.Lz4Compression())))
			q := &kmsg.DescribeLogDirsRequest{Version: 4, Topics: []kmsg.DescribeLogDirsRequestTopic{{Topic: s.topic, Partitions: []int32{0}}}}
			stored := s.ask(q).(*kmsg.DescribeLogDirsResponse).Dirs[0].Topics[0].Partitions[0].Size
			s.note("stored", stored < size, "fetched", len(s.fetch(0).RecordBatches) < size)
		},
	},
	{
		name: "the codec of a response",
		run: func(s *side) {
			s.create(1)
			s.note(s.produce(batchOf(strings.Repeat("v", 1000)).compressed(kgo.ZstdCompression())))
			s.note("zstd", s.fetch(0).records[0].Attrs.CompressionType() == uint8(kgo.CodecZstd))
		},
		row: "keeping zstd", kafka: "at 0; zstd true", gateway: "at 0; zstd false",
	},
}

// baseTime is the timestamp of records, in milliseconds.
var baseTime = time.Now().Add(-time.Hour).UnixMilli()

type batch struct {
	header  kmsg.RecordBatch
	records []kmsg.Record
	codec   kgo.CompressionCodec
}

func batchOf(values ...string) batch {
	b := batch{header: kmsg.RecordBatch{Magic: 2, PartitionLeaderEpoch: -1, FirstTimestamp: baseTime}}
	for _, value := range values {
		b.records = append(b.records, kmsg.Record{Value: []byte(value)})
	}
	return b.from(-1, -1, -1)
}

func (b batch) from(producer int64, epoch int16, sequence int32) batch {
	b.header.ProducerID, b.header.ProducerEpoch, b.header.FirstSequence = producer, epoch, sequence
	return b
}

func (b batch) compressed(codec kgo.CompressionCodec) batch {
	b.codec = codec
	return b
}

func (s *side) encode(b batch) []byte {
	h := b.header
	for i, r := range b.records {
		r.OffsetDelta = int32(i)
		r.Length = int32(len(r.AppendTo(nil)) - 1) // a length of 0 takes one byte
		h.Records = r.AppendTo(h.Records)
		h.LastOffsetDelta = r.OffsetDelta
		h.MaxTimestamp = max(h.MaxTimestamp, baseTime+r.TimestampDelta64)
		h.NumRecords++
	}
	if b.codec != kgo.NoCompression() {
		compressor, err := kgo.DefaultCompressor(b.codec)
		require.NoError(s.t, err)
		records, codec := compressor.Compress(new(bytes.Buffer), h.Records)
		h.Records, h.Attributes = records, int16(codec)
	}
	// The length and the checksum each cover what follows them.
	const lengthAt, checksumAt = 8, 17
	raw := h.AppendTo(nil)
	binary.BigEndian.PutUint32(raw[lengthAt:], uint32(len(raw[lengthAt+4:])))
	binary.BigEndian.PutUint32(raw[checksumAt:], crc32.Checksum(raw[checksumAt+4:], crc32.MakeTable(crc32.Castagnoli)))
	return raw
}

type produced kmsg.ProduceResponseTopicPartition

func (p produced) String() string {
	if p.ErrorCode != 0 {
		return code(p.ErrorCode).String()
	}
	return fmt.Sprint("at ", p.BaseOffset)
}

// produce sends a batch to partition 0.
func (s *side) produce(b batch) produced {
	q := &kmsg.ProduceRequest{Version: 9, Acks: -1, TimeoutMillis: timeoutMillis,
		Topics: []kmsg.ProduceRequestTopic{{Topic: s.topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: s.encode(b)}}}}}
	return produced(s.ask(q).(*kmsg.ProduceResponse).Topics[0].Partitions[0])
}

func (s *side) publish(values ...string) {
	s.t.Helper()
	s.must(code(s.produce(batchOf(values...)).ErrorCode))
}

func (s *side) producerID() int64 {
	var r *kmsg.InitProducerIDResponse
	system.Await(s.t, "a producer ID", func() bool {
		r = s.ask(&kmsg.InitProducerIDRequest{}).(*kmsg.InitProducerIDResponse)
		return r.ErrorCode != kerr.CoordinatorLoadInProgress.Code
	})
	s.must(code(r.ErrorCode))
	return r.ProducerID
}
