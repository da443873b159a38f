package kafka

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"sync"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/internal/memlimit"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkabatch"
)

// This file converts Kafka's record batches to frames. fetch_batch.go has the other direction.

const (
	frameSize     = 64 << 10 // bytes at which a frame is complete, as in the Go client
	frameOverhead = 128      // bytes of a frame beside its records, at most
	minRecord     = 7        // bytes of a Kafka record
	minStored     = 8 + timeHeaderSize

	// Positions in a Kafka batch.
	lengthEnd = kafkabatch.LengthEnd
	magicAt   = kafkabatch.MagicAt
	checkedAt = kafkabatch.CheckedAt
	codecAt   = checkedAt + 1 // the lower byte of its attributes
	lastAt    = kafkabatch.LastAt
	recordsAt = kafkabatch.RecordsAt

	// Attributes of a Kafka batch.
	codecBits        = kafkabatch.CodecBits
	appendTimeBit    = 0x08
	transactionalBit = 0x10
	controlBit       = 0x20
)

var (
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
	frames     = sync.Pool{New: func() any { return new(protocol.Batch) }}
)

// recordError is a refusal because of one record of a batch.
type recordError struct {
	index int32
	cause error
}

func (e *recordError) Error() string   { return fmt.Sprintf("record %d: %v", e.index, e.cause) }
func (e *recordError) Unwrap() []error { return []error{kerr.InvalidRecord, e.cause} }

// readBatch decodes and verifies the header of a partition's records.
func readBatch(raw []byte) (in kmsg.RecordBatch, err error) {
	switch {
	case len(raw) > magicAt && raw[magicAt] != 2:
		err = refuse(kerr.UnsupportedForMessageFormat, "message format %d is not supported; configure the client for Kafka 0.11 or later", raw[magicAt])
	case in.ReadFrom(raw) != nil || int(in.Length)+lengthEnd != len(raw) || in.NumRecords < 1:
		err = refuse(kerr.InvalidRecord, "a partition's records must be one batch that is not empty")
	case crc32.Checksum(raw[checkedAt:], castagnoli) != uint32(in.CRC):
		err = refuse(kerr.CorruptMessage, "the batch's checksum does not match")
	case in.Attributes&controlBit != 0:
		err = refuse(kerr.InvalidRecord, "a producer cannot send a control batch")
	case in.ProducerID >= 0 && (in.ProducerID == 0 || in.ProducerEpoch < 0 || in.FirstSequence < 0):
		err = refuse(kerr.InvalidRecord, "producer %d with epoch %d and sequence %d is invalid", in.ProducerID, in.ProducerEpoch, in.FirstSequence)
	}
	return in, err
}

// conversion is what a writer's settings say about converting one batch.
type conversion struct {
	layout     protocol.Layout
	maxMessage int  // bytes
	keepTime   bool // the records' own timestamps are stored
	bounds     timeBounds
}

// toRun converts a Kafka batch to frames, the broker's storage format. The frames form one run, which the broker stores
// at consecutive offsets or not at all. The first frame gets the producer and sequence in prelude, and the others
// continue that sequence.
//
// A small compressed batch can expand enormously, so sizes are checked at each step: after decompression, while the
// frames are filled, and as they will be stored. The result is borrowed from the request's memory, and begins with room
// for the header that native.Outgoing needs.
func (x *exchange) toRun(ctx context.Context, in *kmsg.RecordBatch, prelude protocol.Prelude, to conversion) (*buffer, error) {
	sent := codec(in.Attributes & codecBits)
	layout := to.layout
	// storedLimit bounds the run as it is stored. A single record may be as large as the topic allows.
	storedLimit := protocol.MaxRun
	if in.NumRecords == 1 {
		storedLimit = max(storedLimit, to.maxMessage+frameOverhead)
	}
	// limit bounds the run without compression. It is higher if the run will be stored with LZ4.
	limit := storedLimit
	if layout == protocol.LayoutLZ4 {
		limit = protocol.MaxLZ4Run
	}
	// Decompress the records.
	records := kbin.Reader{Src: in.Records}
	if sent != codecNone {
		expanded, err := x.expand(ctx, sent, in.Records, limit)
		if errors.Is(err, errNoRoom) {
			// The higher limit is for a batch, and does not apply to a single record, so the error names the lower one.
			if in.NumRecords == 1 {
				limit = storedLimit
			}
			err = tooLarge(in, limit, "without compression")
		}
		if err != nil {
			return nil, err
		}
		defer x.giveBack(expanded)
		records.Src = expanded.bytes
		if err := checkRecordSizes(records, storedLimit); err != nil {
			return nil, err
		}
	}
	// The count sizes the buffer below, so a false one is refused first.
	if int(in.NumRecords) > len(records.Src)/minRecord {
		return nil, refuse(kerr.InvalidRecord, "the batch counts %d records in %d bytes", in.NumRecords, len(records.Src))
	}
	if len(records.Src) > limit {
		return nil, tooLarge(in, limit, "without compression")
	}
	// Estimate the size of the run, and borrow a buffer for it.
	size := len(records.Src) + int(in.NumRecords)*(minStored-minRecord)
	if layout != protocol.LayoutPlain {
		size = min(size, len(in.Records)+2*frameSize) // a guess; the buffer grows
	}
	run, err := x.borrow(ctx, min(size+(size/frameSize+2)*frameOverhead, storedLimit))
	if err != nil {
		return nil, err
	}
	run.bytes = run.bytes[:protocol.HeaderSize]
	frame := frames.Get().(*protocol.Batch)
	defer func() {
		// A buffer that a large record has grown is not kept in the pool.
		if frame.Cap() <= 4*frameSize {
			frames.Put(frame)
		}
	}()
	// Fill one frame after another. done counts the converted records, and size their bytes without compression.
	for done, size := int32(0), 0; done < in.NumRecords && err == nil; {
		frame.Reset()
		frame.Prelude = prelude
		frame.Prelude.FirstSequence += uint32(done)
		if err = fillFrame(frame, in, &records, done, to.keepTime, to.bounds); err != nil {
			break
		}
		done += int32(frame.Len())
		if size += frame.Size(); size > limit {
			err = tooLarge(in, limit, "without compression")
		} else if run, err = x.grow(ctx, run, frame.Size()); err == nil {
			run.bytes = appendFrame(run.bytes, frame.Seal(), layout)
		}
		if len(run.bytes)-protocol.HeaderSize > storedLimit {
			err = tooLarge(in, storedLimit, "as it is stored")
		}
	}
	if err == nil && len(records.Src) > 0 {
		err = refuse(kerr.InvalidRecord, "the batch has more than the %d records that it counts", in.NumRecords)
	}
	if err != nil {
		x.giveBack(run)
		return nil, err
	}
	return run, nil
}

// tooLarge refuses a batch for its size. Smaller batches are no remedy if it has only one record.
func tooLarge(in *kmsg.RecordBatch, limit int, measured string) error {
	if in.NumRecords == 1 {
		return refuse(kerr.MessageTooLarge, "a record takes more than %d bytes %s; send smaller records", limit, measured)
	}
	return refuse(kerr.MessageTooLarge, "the batch takes more than %d bytes %s; send smaller batches", limit, measured)
}

// grow returns a buffer with the bytes of b and room for n more. If that is a new buffer, b is given back. After an
// error it returns b.
func (x *exchange) grow(ctx context.Context, b *buffer, n int) (*buffer, error) {
	if cap(b.bytes)-len(b.bytes) >= n {
		return b, nil
	}
	larger, err := x.borrow(ctx, len(b.bytes)+n)
	if err != nil {
		return b, err
	}
	larger.bytes = append(larger.bytes, b.bytes...)
	x.giveBack(b)
	return larger, nil
}

// fillFrame moves records from a Kafka batch to a frame, until the frame reaches frameSize or the batch ends. first is
// the index of the next record in the batch.
func fillFrame(frame *protocol.Batch, in *kmsg.RecordBatch, records *kbin.Reader, first int32, keepTime bool, bounds timeBounds) error {
	headers := make(protocol.Headers, 0, 256)
	for i := first; i < in.NumRecords && frame.Size() < frameSize; i++ {
		r := kbin.Reader{Src: records.VarintBytes()}
		r.Int8() // attributes
		millis := in.FirstTimestamp + r.Varlong()
		r.Varint() // offset delta
		key, value := r.VarintBytes(), r.VarintBytes()
		var err error
		headers, err = storeHeaders(headers[:0], &r, millis, keepTime)
		if err == nil && (!r.Ok() || len(r.Src) > 0) {
			err = errors.New("its length does not match its fields, or the batch ends before it")
		}
		if err == nil {
			// Add copies the value, so a large one first waits for room in the process's memory.
			memlimit.Patient.Prepare(len(value))
			err = frame.Add(key, value, headers)
		}
		if err != nil {
			return &recordError{i, err}
		}
		// The topic's limits on timestamps apply only if the producer's timestamp is stored.
		if keepTime && bounds.limited {
			if err := bounds.check(millis); err != nil {
				return err
			}
		}
	}
	return nil
}

// renumber rewrites the sequence numbers in the frames of a run so that they start at first, and recomputes the
// checksums. A batch is renumbered when it must be resent with the sequence that the broker expects.
func renumber(run []byte, first uint32) {
	for rest := run[protocol.HeaderSize:]; len(rest) > 0; {
		f := firstFrame(rest)
		p := f.Prelude()
		p.FirstSequence = first
		p.AppendTo(f[:protocol.HeaderSize])
		f.Seal()
		first, rest = first+f.Header().RecordCount(), rest[len(f):]
	}
}

// firstFrame returns the first of frames that were verified.
func firstFrame(frames []byte) protocol.Frame { return frames[:protocol.HeaderOf(frames).FrameSize()] }
