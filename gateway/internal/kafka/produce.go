package kafka

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"math"
	"math/rand/v2"
	"sync"

	"github.com/klauspost/compress/snappy/xerial"
	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/internal/api/native"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	timeHeader  = "x-time" // a record's last header: the producer's time, in ms
	maxExpanded = 8 << 20  // bytes of a batch's records after decompression
	magicAt     = 16       // position in a batch
	checkedAt   = 21       // position in a batch from which its CRC is computed
)

var (
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
	batches    = sync.Pool{New: func() any { return new(protocol.Batch) }}
	expansions = sync.Pool{New: func() any { return new([maxExpanded + 1]byte) }}
)

func (c *conn) initProducerID(_ context.Context, q *kmsg.InitProducerIDRequest, r *kmsg.InitProducerIDResponse) error {
	if q.TransactionalID != nil && *q.TransactionalID != "" {
		r.ErrorCode = kerr.TransactionalIDAuthorizationFailed.Code // fatal in every client
	} else {
		r.ProducerID, r.ProducerEpoch = 1+rand.Int64N(math.MaxInt64), 0
	}
	return nil
}

func (c *conn) produce(ctx context.Context, q *kmsg.ProduceRequest, r *kmsg.ProduceResponse) error {
	var failed error
	for _, t := range q.Topics {
		out := make([]kmsg.ProduceResponseTopicPartition, len(t.Partitions))
		err := native.Each(len(out), 1, func(i int) (err error) {
			p := &out[i]
			p.Default()
			p.Partition = t.Partitions[i].Partition
			if q.Acks < -1 || q.Acks > 1 {
				err = kerr.InvalidRequiredAcks
			} else {
				p.BaseOffset, err = c.store(ctx, t.Topic, p.Partition, t.Partitions[i].Records)
			}
			p.ErrorCode, p.ErrorMessage = errorCode(err), errorMessage(err)
			return err
		})
		r.Topics, failed = append(r.Topics, kmsg.ProduceResponseTopic{Topic: t.Topic, Partitions: out}), errors.Join(failed, err)
	}
	if q.Acks == 0 { // closing the connection is the only way to tell
		return failed
	}
	for _, t := range r.Topics {
		for _, p := range t.Partitions {
			// The client will send this batch again, and those that it has sent since must not overtake it.
			c.last = c.last || kerr.IsRetriable(kerr.ErrorForCode(p.ErrorCode))
		}
	}
	return nil
}

// store appends a Kafka batch as one frame, and returns its first offset.
func (c *conn) store(ctx context.Context, topic string, partition int32, raw []byte) (int64, error) {
	b := batches.Get().(*protocol.Batch)
	defer batches.Put(b)
	c.server.converting <- struct{}{}
	err := convert(b, raw)
	<-c.server.converting
	if err != nil {
		return -1, err
	}
	run, err := c.broker.Produce(ctx, topic, uint32(partition), b.Seal())
	// Kafka's sequences lack the top bit of ours. The sequence that the broker expects tells it.
	if e, p := protocol.AsError(err), b.Prelude; e != nil && e.Code == protocol.OutOfSequence {
		if other := p.FirstSequence | 1<<31; other-uint32(e.From)+1<<30 < 1<<31 {
			b.Number(p.ProducerID, p.ProducerEpoch, other)
			run, err = c.broker.Produce(ctx, topic, uint32(partition), b.Seal())
		}
	}
	switch e := protocol.AsError(err); {
	case e == nil:
		base, _ := run.Next(true)
		return int64(base), nil
	case e.Code == protocol.OutOfSequence && e.From == 0:
		return -1, refuse(kerr.UnknownProducerID, "%v", e)
	case e.Code == protocol.OutOfSequence:
		return -1, refuse(kerr.OutOfOrderSequenceNumber, "%v", e)
	}
	return -1, err
}

// convert fills b with the records of a Kafka batch.
func convert(b *protocol.Batch, raw []byte) error {
	var in kmsg.RecordBatch
	switch {
	case len(raw) > magicAt && raw[magicAt] != 2:
		return refuse(kerr.UnsupportedForMessageFormat, "message format %d is not supported", raw[magicAt])
	case in.ReadFrom(raw) != nil || int(in.Length)+12 != len(raw) || in.NumRecords < 1:
		return refuse(kerr.InvalidRecord, "a partition's records must be one batch that is not empty")
	case crc32.Checksum(raw[checkedAt:], castagnoli) != uint32(in.CRC):
		return refuse(kerr.CorruptMessage, "the batch's checksum does not match")
	case in.Attributes&0x30 != 0:
		return refuse(kerr.InvalidRecord, "transactions are not supported")
	}
	records := kbin.Reader{Src: in.Records}
	if codec := in.Attributes & 7; codec != 0 {
		room := expansions.Get().(*[maxExpanded + 1]byte)
		defer expansions.Put(room)
		var err error
		if records.Src, err = expand(room[:], codec, in.Records); len(records.Src) > maxExpanded || errors.Is(err, xerial.ErrDstTooSmall) {
			return refuse(kerr.MessageTooLarge, "the batch expands to more than %d bytes", maxExpanded)
		} else if err != nil {
			return refuse(kerr.InvalidRecord, "decompressing the batch: %v", err)
		}
	}
	b.Reset()
	if b.Prelude = (protocol.Prelude{}); in.ProducerID >= 0 {
		b.Prelude = protocol.Prelude{Flags: protocol.FlagProducer, ProducerID: uint64(in.ProducerID), ProducerEpoch: uint16(in.ProducerEpoch), FirstSequence: uint32(in.FirstSequence)}
	}
	var headers protocol.Headers
	var stamp [8]byte
	for i := range in.NumRecords {
		r := kbin.Reader{Src: records.VarintBytes()}
		r.Int8() // attributes
		binary.BigEndian.PutUint64(stamp[:], uint64(in.FirstTimestamp+r.Varlong()))
		r.Varint() // offset delta
		key, value := r.VarintBytes(), r.VarintBytes()
		headers = headers[:0]
		var err error
		for n := r.VarintArrayLen(); n > 0 && err == nil; n-- {
			headers, err = headers.Append(r.UnsafeVarintString(), r.VarintBytes())
		}
		if err == nil {
			headers, err = headers.Append(timeHeader, stamp[:])
		}
		if err == nil {
			err = b.Add(key, value, headers)
		}
		if err = errors.Join(err, r.Complete()); err != nil {
			return refuse(kerr.InvalidRecord, "record %d: %v", i, err)
		}
	}
	if len(records.Src) > 0 {
		return refuse(kerr.InvalidRecord, "the batch has more than the %d records that it counts", in.NumRecords)
	}
	return nil
}

// expand decompresses src into room, and stops when that is full.
func expand(room []byte, codec int16, src []byte) (_ []byte, err error) {
	var r io.Reader = bytes.NewReader(src)
	switch codec {
	case 1:
		r, err = gzip.NewReader(r)
	case 2:
		return xerial.DecodeCapped(room[:0], src)
	case 3:
		r = lz4.NewReader(r)
	case 4:
		var z *zstd.Decoder
		if z, err = zstd.NewReader(r, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxExpanded)); err == nil {
			defer z.Close()
		}
		r = z
	default:
		err = kerr.UnsupportedCompressionType
	}
	n := 0
	for read := 0; err == nil && n < len(room); n += read {
		read, err = r.Read(room[n:])
	}
	if err == io.EOF {
		err = nil
	}
	return room[:n], err
}
