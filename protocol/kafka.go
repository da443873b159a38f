package protocol

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/millrace-mq/millrace/protocol/kafkabatch"
)

// The body of a Kafka frame, whose codec is 1 like that of the compressed layouts:
//
//	size u32 | one Kafka record batch, as its producer sent it
//
// size is that of the same records in a plain frame. There, the headers x-kafka-null and x-time hold what a plain record
// has no field for. The sender need not know the size, because the broker fills it in when it verifies the records.
const (
	LayoutKafka Layout = 7

	// FeatureKafka in HELLO means that the client reads Kafka frames. The broker converts them for other clients. A
	// broker that knows them repeats the bit.
	FeatureKafka uint64 = 1 << 47

	// SettingConvertKafka makes the gateway convert every batch of a Kafka producer, so that the topic gets no Kafka frames.
	SettingConvertKafka SettingID = 29

	// OpenedKeepsKafka is a bit of the items field of OPEN's response: the topic stores Kafka frames. Only a client that
	// announced FeatureKafka gets it.
	OpenedKeepsKafka uint32 = 1 << 12

	// OpenedHasQueues accompanies OpenedKeepsKafka while the topic has a queue. The broker converts a Kafka frame to
	// deliver its jobs, so a writer should convert an uncompressed batch itself. The broker accepts either form.
	OpenedHasQueues uint32 = 1 << 13

	headerPrefix   = 3 // bytes
	timeHeaderSize = headerPrefix + len(kafkabatch.TimeHeader) + 8
)

// Kafka reports whether f has LayoutKafka. Like DecompressedSize, it needs only the start of the frame.
func (f Frame) Kafka() bool {
	return f[HeaderSize+int(f.Header().KeySize())] == codecBuiltIn<<4|uint8(LayoutKafka)
}

// KafkaBatch returns the record batch in f. It returns nil if f has another layout, or is too short for a batch.
func (f Frame) KafkaBatch() []byte {
	if !f.Kafka() || len(f.Body()) < sizePrefix+kafkabatch.RecordsAt {
		return nil
	}
	return f.Body()[sizePrefix:]
}

// AppendKafkaHead appends the bytes that precede a Kafka record batch of count records in its frame. With the batch and
// TailSize zeros, they are a frame for SealKafkaRun. The layout and codec of p are ignored.
func AppendKafkaHead(dst []byte, p Prelude, batch []byte, count uint32) []byte {
	p.Layout, p.Codec = LayoutKafka, codecBuiltIn
	h := Header{byte(MagicData)}
	h.SetSizes(0, uint32(preludeSize(p.Flags)+sizePrefix+len(batch)+TailSize))
	h.SetRecordCount(count)
	return appendU32(p.AppendTo(append(dst, h[:]...)), 0)
}

// EncloseKafka makes a frame around a Kafka record batch of count records, without copying it. It appends the bytes that
// precede the batch to dst, and returns those that follow it as tail.
func EncloseKafka(dst []byte, p Prelude, batch []byte, count uint32) (head []byte, tail [TailSize]byte) {
	head = AppendKafkaHead(dst, p, batch, count)
	var sum xxhash.Digest
	sum.Reset()
	_, _ = sum.Write(head[len(dst)+17:]) // as in Frame.Sum; a hash takes every write
	_, _ = sum.Write(batch)              // likewise
	binary.BigEndian.PutUint64(tail[TailSize-8:], sum.Sum64()^unstampedSum)
	return head, tail
}

// CheckKafkaRun is CheckRun for a run of one Kafka frame, which CheckRun refuses. As in Kafka, a compressed batch that
// is within maxMessage may hold larger records.
//
// Ownership: it writes the size of the plain records into b, and seals the frame again.
// Bounds: the records take at most MaxDecompressed bytes, both in Kafka's form and as plain ones.
// Errors: those of CheckStored; BadFrame, TooLarge.
func CheckKafkaRun(b []byte, maxMessage uint32) (Run, error) {
	return checkKafkaRun(b, maxMessage, true)
}

// SealKafkaRun is CheckKafkaRun for a frame that was made in this process, of a batch whose CRC was verified there. Such
// a frame needs no checksum yet.
func SealKafkaRun(b []byte, maxMessage uint32) (Run, error) {
	return checkKafkaRun(b, maxMessage, false)
}

func checkKafkaRun(b []byte, maxMessage uint32, verifiesSums bool) (Run, error) {
	n, err := checkStored(b, MaxDataFrame, verifiesSums)
	if err != nil {
		return Run{}, err
	}
	f := Frame(b[:n])
	p, batch := f.Prelude(), kafkabatch.Batch(f.KafkaBatch())
	hasAttributes := f.Header().KeySize() != 0 || p.Opcode != 0 || p.Flags&^FlagProducer != 0 || f.HasIDs()
	if n != len(b) || batch == nil || hasAttributes {
		return Run{}, &Error{Code: BadFrame, Detail: "a Kafka frame must hold one batch, be alone in its run, and have no attributes but its producer's"}
	}
	if verifiesSums {
		if err := batch.CheckCRC(); err != nil {
			return Run{}, badKafkaBatch(err)
		}
	}
	if batch.Codec() != kafkabatch.None && uint32(len(batch)) <= maxMessage {
		maxMessage = MaxDecompressed
	}
	size := 0
	err = eachKafkaRecord(f, MaxDecompressed, maxMessage, func(_ kafkabatch.Record, plainSize int) { size += plainSize })
	if err != nil {
		return Run{}, err
	}
	binary.BigEndian.PutUint32(f.Body(), uint32(size))
	f.Seal()
	return Run{Bytes: b, Frames: 1, Records: uint64(batch.Count()), Flags: p.Flags, Decompressed: uint32(size)}, nil
}

// appendKafkaRecords appends the records of the Kafka frame f to dst as plain ones, and leaves room for a tail.
func appendKafkaRecords(dst []byte, f Frame) ([]byte, error) {
	size, err := declaredSize(f)
	if err != nil {
		return nil, err
	}
	out := slices.Grow(dst, size+TailSize)
	err = eachKafkaRecord(f, size, MaxDecompressed, func(r kafkabatch.Record, _ int) { out = appendKafkaRecord(out, r) })
	if err == nil && len(out)-len(dst) != size {
		err = badKafkaBatch(fmt.Errorf("its records do not have the declared %d bytes", size))
	}
	return out, err
}

// eachKafkaRecord verifies the records of the Kafka frame f, and calls visit with each and the size of its plain form.
// Those sizes add up to at most limit.
func eachKafkaRecord(f Frame, limit int, maxMessage uint32, visit func(r kafkabatch.Record, plainSize int)) error {
	batch := kafkabatch.Batch(f.KafkaBatch())
	if batch == nil || batch.Count() != f.Header().RecordCount() {
		return badKafkaBatch(errors.New("it does not have the frame's number of records"))
	}
	records := batch.Read(MaxDecompressed)
	defer records.Close()
	for total := 0; records.Next(); {
		size, err := kafkaMessageSize(&records.Record, maxMessage)
		if err != nil {
			return err
		}
		if total += recordPrefix + size; total > limit {
			return badKafkaBatch(kafkabatch.ErrTooLarge)
		}
		visit(records.Record, recordPrefix+size)
	}
	if err := records.Err(); err != nil {
		return badKafkaBatch(err)
	}
	return nil
}

func badKafkaBatch(err error) error {
	if errors.Is(err, kafkabatch.ErrTooLarge) {
		return &Error{Code: TooLarge, Detail: "records of a Kafka batch", Actual: MaxDecompressed + 1, Limit: MaxDecompressed, Setting: "decompressed"}
	}
	return &Error{Code: BadFrame, Detail: "Kafka batch: " + err.Error()}
}

// kafkaMessageSize returns the size of the key, headers and value that appendKafkaRecord makes of r. It refuses a record
// that has no plain form.
func kafkaMessageSize(r *kafkabatch.Record, maxMessage uint32) (int, error) {
	headers, nulls := timeHeaderSize, 0
	var name, value []byte
	for rest := r.Headers; len(rest) > 0; {
		if name, value, rest = rest.Next(); len(name) > MaxHeaderName {
			return 0, &Error{Code: TooLarge, Detail: "header name", Actual: uint64(len(name)), Limit: MaxHeaderName, Setting: "header_name"}
		}
		headers += headerPrefix + len(name) + len(value)
		if value == nil {
			nulls += 2
		}
	}
	if needsNullHeader(nulls, name) {
		headers += headerPrefix + len(kafkabatch.NullHeader) + nulls
	}
	size := len(r.Key) + headers + len(r.Value)
	switch {
	case len(r.Key) > MaxKey:
		return 0, &Error{Code: TooLarge, Detail: "key", Actual: uint64(len(r.Key)), Limit: MaxKey, Setting: "key"}
	case headers > MaxHeaders:
		return 0, &Error{Code: TooLarge, Detail: "headers", Actual: uint64(headers), Limit: MaxHeaders, Setting: "headers"}
	case uint64(size) > uint64(maxMessage):
		return 0, &Error{Code: TooLarge, Detail: "message of a Kafka batch", Actual: uint64(size), Limit: uint64(maxMessage), Setting: "max_message_bytes"}
	}
	return size, nil
}

// needsNullHeader reports whether a record converted from Kafka needs the extra header that lists which header values
// were null, which a plain record cannot express. nulls is the size of that list, and last the name of the producer's
// last header. If last is the extra header's own name, it is added even for an empty list, because a reader would
// otherwise strip the producer's header.
func needsNullHeader(nulls int, last []byte) bool {
	return nulls > 0 || string(last) == kafkabatch.NullHeader
}

// appendKafkaRecord appends a Kafka record in the broker's plain format. That format has no null header values and no
// timestamp per record, so these go into extra headers after the producer's own. The lengths at the start are filled in
// last. kafkaMessageSize must have accepted the record.
func appendKafkaRecord(dst []byte, r kafkabatch.Record) []byte {
	at := len(dst)
	dst = append(appendU64(dst, 0), r.Key...)
	headersAt := len(dst)
	nulls := make([]byte, 0, 16)
	var name, value []byte
	for i, rest := uint16(0), r.Headers; len(rest) > 0; i++ {
		name, value, rest = rest.Next()
		dst = appendHeader(dst, name, value)
		if value == nil {
			nulls = appendU16(nulls, i)
		}
	}
	if needsNullHeader(len(nulls), name) {
		dst = appendHeader(dst, kafkabatch.NullHeader, nulls)
	}
	var millis [8]byte
	binary.BigEndian.PutUint64(millis[:], uint64(r.Millis))
	dst = appendHeader(dst, kafkabatch.TimeHeader, millis[:])
	binary.BigEndian.PutUint64(dst[at:], recordLengths(r.Key, r.Value, dst[headersAt:]))
	return append(dst, r.Value...)
}
