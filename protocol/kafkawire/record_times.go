package kafkawire

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkabatch"
)

// This file defines the timestamp that Kafka clients see in a record, and RECORD_TIMES, which lists those
// timestamps without the records' content.

// TimestampHeader, as the last header of a record, has the producer's time in ms since 1970, in 8 big-endian bytes.
const TimestampHeader = kafkabatch.TimeHeader

// CutLastHeader removes the last header if it has the given name.
func CutLastHeader(headers protocol.Headers, name string) (before protocol.Headers, value []byte, found bool) {
	for from := headers; len(from) > 0; {
		last, value, rest, _ := from.Next()
		if len(rest) == 0 && string(last) == name {
			return headers[:len(headers)-len(from)], value, true
		}
		from = rest
	}
	return headers, nil, false
}

// TimestampOf returns the timestamp that Kafka clients see in a record, in ms. That is the producer's time if the last
// header is TimestampHeader, and otherwise the time of the append. rest is the record's headers without that one.
func TimestampOf(r *protocol.Record) (millis int64, byProducer bool, rest protocol.Headers) {
	if rest, stamp, _ := CutLastHeader(r.Headers, TimestampHeader); len(stamp) == 8 {
		return int64(binary.BigEndian.Uint64(stamp)), true, rest
	}
	return int64(r.Timestamp / 1e6), false, r.Headers
}

// RecordTimesRequest asks for the timestamps that Kafka clients see in a range of offsets.
//
//wire:message name=RecordTimes,label=RECORD_TIMES
type RecordTimesRequest struct {
	Partition uint32
	From      uint64
	To        uint64 // exclusive; at most the visible end
}

// MaxRecordTimes is how many items fit in a control frame.
const MaxRecordTimes = 4000

// RecordTimesPage has the timestamps of up to 4,000 records, or of about 8 MiB of them: all requested ones before next.
//
//wire:message name=RecordTimesPage,label=RECORD_TIMES reply
type RecordTimesPage struct {
	Next  uint64       // where the next request continues
	Items []RecordTime `wire:"max=MaxRecordTimes"`
}

// RecordTime is the timestamp of one record.
type RecordTime struct {
	Offset uint64
	Millis int64 // signed, since 1970: the last header if that is x-time, and otherwise the time of the append
}
