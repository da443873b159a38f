// Package recordtime defines the timestamp that Kafka clients see in a record, and RECORD_TIMES, which lists those
// timestamps without the records' content.
package recordtime

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/internal/protocol/kafkabatch"
	"github.com/millrace-mq/millrace/protocol"
)

// Header, as the last header of a record, has the producer's time in ms since 1970, in 8 big-endian bytes.
const Header = kafkabatch.TimeHeader

// CutLast removes the last header if it has the given name.
func CutLast(headers protocol.Headers, name string) (before protocol.Headers, value []byte, found bool) {
	for from := headers; len(from) > 0; {
		last, value, rest, _ := from.Next()
		if len(rest) == 0 && string(last) == name {
			return headers[:len(headers)-len(from)], value, true
		}
		from = rest
	}
	return headers, nil, false
}

// Of returns the timestamp that Kafka clients see, whether it is the producer's, and the remaining headers.
func Of(r *protocol.Record) (millis int64, byProducer bool, rest protocol.Headers) {
	if rest, stamp, _ := CutLast(r.Headers, Header); len(stamp) == 8 {
		return int64(binary.BigEndian.Uint64(stamp)), true, rest
	}
	return int64(r.Timestamp / 1e6), false, r.Headers
}

// Request asks for the records from offset From up to, but not including, To.
//
//	partition u32 | from u64 | to u64
type Request struct {
	Partition uint32
	From, To  uint64
}

// AppendTo appends the message to dst.
func (m *Request) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(dst, m.Partition)
	dst = binary.BigEndian.AppendUint64(dst, m.From)
	return binary.BigEndian.AppendUint64(dst, m.To)
}

// Decode reads the message from src.
func (m *Request) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = Request{f.U32(), f.U64(), f.U64()}
	return f.Done("RECORD_TIMES")
}

// MaxItems is how many items fit in a control frame.
const MaxItems = 4000

// Page has all requested records before the offset Next.
//
//	next u64 | count u32 | count × ( offset u64 | millis u64 )
type Page struct {
	Next  uint64
	Items []Item
}

// Item is the timestamp of one record.
type Item struct {
	Offset uint64
	Millis int64
}

// AppendTo appends the message to dst.
func (m *Page) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint64(dst, m.Next)
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(m.Items)))
	for _, it := range m.Items {
		dst = binary.BigEndian.AppendUint64(dst, it.Offset)
		dst = binary.BigEndian.AppendUint64(dst, uint64(it.Millis))
	}
	return dst
}

// Decode reads the message from src.
func (m *Page) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = Page{Next: f.U64()}
	for range protocol.Room(&m.Items, f.Count(MaxItems, 16)) {
		m.Items = append(m.Items, Item{f.U64(), int64(f.U64())})
	}
	return f.Done("RECORD_TIMES reply")
}
