package protocol_test

import (
	"encoding/binary"
	"reflect"
	"slices"

	. "github.com/millrace-mq/millrace/protocol"
)

// The tests state these sizes and encodings themselves. An export_test.go would make Go compile this package again,
// and every package of messages with it.
const (
	flagsKnown        = FlagProducer | FlagDeliverAt | FlagExpireAt | FlagLane | FlagTicket
	recordPrefix      = 8 // the lengths of the key, the headers and the value
	readerMin         = 64 << 10
	readerMax         = 4 << 20
	maxBars           = 64
	maxPayload        = MaxControlFrame - HeaderSize
	maxErrorText      = 1024
	minTraceEventSize = 49
	minSettledSize    = 33
)

var minSettleItemSize = len(new(Settle{Items: make([]SettleItem, 1)}).AppendTo(nil)) - len(new(Settle).AppendTo(nil))

func preludeSize(flags uint8) int { return len(new(Prelude{Flags: flags}).AppendTo(nil)) }

// appendRecord appends a plain record without checking its bounds.
func appendRecord(dst, key, value []byte, headers Headers) []byte {
	keyLen, valueLen := uint16(len(key)), uint32(len(value))
	if key == nil {
		keyLen = NoKeyLen
	}
	if value == nil {
		valueLen = TombstoneLen
	}
	dst = binary.BigEndian.AppendUint16(dst, keyLen)
	dst = binary.BigEndian.AppendUint16(dst, uint16(len(headers)))
	dst = binary.BigEndian.AppendUint32(dst, valueLen)
	return slices.Concat(dst, key, []byte(headers), value)
}

// recordSize returns the size of the plain record at the start of b, and whether b holds all of it.
func recordSize(b []byte) (size uint64, ok bool) {
	if len(b) < recordPrefix {
		return 0, false
	}
	size = recordPrefix + uint64(binary.BigEndian.Uint16(b[2:]))
	if keyLen := binary.BigEndian.Uint16(b); keyLen != NoKeyLen {
		size += uint64(keyLen)
	}
	if valueLen := binary.BigEndian.Uint32(b[4:]); valueLen != TombstoneLen {
		size += uint64(valueLen)
	}
	return size, size <= uint64(len(b))
}

// bufferSize is the memory that a reader holds, which its API does not show.
func bufferSize(r *Reader) int { return reflect.ValueOf(r).Elem().FieldByName("buf").Len() }

// countedSize is the running total by which a record decides what still fits.
func countedSize(m *SettleRecord) int {
	return int(reflect.ValueOf(m).Elem().FieldByName("size").Int())
}
