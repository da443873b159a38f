// Package kafkabatch reads Kafka's record batches of format 2, which frames of protocol.LayoutKafka hold:
//
//	baseOffset i64 | length i32 | leaderEpoch i32 | magic i8 | crc u32 | attributes i16 | lastOffsetDelta i32 |
//	firstTimestamp i64 | maxTimestamp i64 | producerID i64 | epoch i16 | firstSequence i32 | count i32 | records
//
// A stored batch reaches Kafka's consumers as it is. So the package accepts only the forms that all of them read alike,
// and the gateway converts the others.
package kafkabatch

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
)

// Positions in a batch.
const (
	LengthEnd = 12 // its length counts the bytes from here
	MagicAt   = 16
	CRCAt     = 17
	CheckedAt = 21 // its CRC covers the bytes from here, which start with the attributes
	LastAt    = 23 // the distance from its first offset to its last
	RecordsAt = 61

	firstTimeAt = 27
	countAt     = 57
)

// Attributes of a batch.
const (
	CodecBits        = 0x07
	TransactionalBit = 0x10
)

// What a native record has no field for is stored in up to two headers after the producer's own, in this order.
const (
	NullHeader = "x-kafka-null" // the positions of the headers whose value is null, as ascending u16
	TimeHeader = "x-time"       // the producer's time in ms since 1970, in 8 big-endian bytes
)

// Codec is the compression of a batch's records, by its number in the attributes.
type Codec uint8

// The codecs. This package does not read Zstd.
const (
	None Codec = iota
	Gzip
	Snappy
	LZ4
	Zstd
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Batch is one record batch. Its methods other than CheckHeader need at least RecordsAt bytes.
type Batch []byte

func (b Batch) attributes() uint16 { return binary.BigEndian.Uint16(b[CheckedAt:]) }

// Codec returns the compression of the records.
func (b Batch) Codec() Codec { return Codec(b.attributes() & CodecBits) }

// Count returns the number of records that the header states.
func (b Batch) Count() uint32 { return binary.BigEndian.Uint32(b[countAt:]) }

// CheckHeader verifies that b is one whole batch of messages, with a codec that this package reads. It looks at neither
// the records nor the CRC.
func (b Batch) CheckHeader() error {
	switch {
	case len(b) < RecordsAt || uint64(binary.BigEndian.Uint32(b[LengthEnd-4:])) != uint64(len(b)-LengthEnd):
		return errors.New("its length is wrong")
	case b[MagicAt] != 2:
		return errors.New("its format is not 2")
	case b.attributes()&^(CodecBits|TransactionalBit) != 0:
		return errors.New("it has an attribute that only a broker sets")
	case b.Codec() > LZ4:
		return errors.New("its codec is not gzip, Snappy or LZ4")
	case b.Count() == 0 || binary.BigEndian.Uint32(b[LastAt:]) != b.Count()-1:
		return errors.New("its last offset does not match its count")
	}
	return nil
}

// CheckCRC verifies the checksum that the producer computed.
func (b Batch) CheckCRC() error {
	if crc32.Checksum(b[CheckedAt:], castagnoli) != binary.BigEndian.Uint32(b[CRCAt:]) {
		return errors.New("its CRC does not match")
	}
	return nil
}

// Place prepares a stored batch for a Kafka consumer by writing the offset of its first record, which the producer
// could not know. It also sets the leader's epoch to -1, for unknown. The CRC covers neither field, so it stays valid.
func (b Batch) Place(offset uint64) {
	binary.BigEndian.PutUint64(b, offset)
	binary.BigEndian.PutUint32(b[LengthEnd:], 0xFFFFFFFF)
}
