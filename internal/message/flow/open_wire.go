package flow

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/internal/base/bit"
	"github.com/millrace-mq/millrace/protocol"
)

// List is the payload of JOB_FLOWS. The response is a Page.
//
//	partition u32 | name str | cursor | limit u32
type List struct {
	Partition uint32
	Queue     string
	After     Cursor
	Limit     uint32
}

// AppendTo appends the message to dst.
func (m *List) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(dst, m.Partition)
	dst = protocol.AppendStr(dst, m.Queue)
	dst = appendCursor(dst, m.After)
	return binary.BigEndian.AppendUint32(dst, m.Limit)
}

// Decode reads the message from src.
func (m *List) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = List{Partition: f.U32(), Queue: f.Str(), After: readCursor(&f), Limit: f.U32()}
	return f.Done("JOB_FLOWS")
}

func appendCursor(dst []byte, c Cursor) []byte {
	dst = binary.BigEndian.AppendUint64(dst, uint64(c.At))
	dst = binary.BigEndian.AppendUint64(dst, c.TopicID)
	dst = binary.BigEndian.AppendUint32(dst, c.Partition)
	return binary.BigEndian.AppendUint64(dst, c.Offset)
}

func readCursor(f *protocol.Fields) Cursor {
	return Cursor{At: int64(f.U64()), TopicID: f.U64(), Partition: f.U32(), Offset: f.U64()}
}

// openMin is the length in bytes of a flow with empty strings.
const openMin = 80

// AppendTo appends the message to dst.
//
//	more u8 | count u32 | ( cursor | topic str | depth u64 | jobs u64 | delayed u64 | batches u64 | offset u64 | ticket u64 | type str )…
func (m *Page) AppendTo(dst []byte) []byte {
	dst = append(dst, bit.Of[uint8](m.More))
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(m.Flows)))
	for i := range m.Flows {
		o := &m.Flows[i]
		dst = appendCursor(dst, o.Cursor())
		dst = protocol.AppendStr(dst, o.First.Topic)
		for _, n := range [...]uint64{o.Depth, o.Jobs, o.Delayed, o.Batches, o.Offset, o.Ticket} {
			dst = binary.BigEndian.AppendUint64(dst, n)
		}
		dst = protocol.AppendStr(dst, o.Type)
	}
	return dst
}

// Decode reads the message from src.
func (m *Page) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = Page{More: f.U8() != 0}
	for range protocol.Room(&m.Flows, f.Count(MaxPage, openMin)) {
		c := readCursor(&f)
		first := protocol.Address{Topic: f.Str(), Partition: c.Partition, Offset: c.Offset}
		origin := Origin{First: first, TopicID: c.TopicID, At: c.At, Depth: f.U64()}
		m.Flows = append(m.Flows, Open{Origin: origin, Jobs: f.U64(), Delayed: f.U64(), Batches: f.U64(), Offset: f.U64(), Ticket: f.U64(), Type: f.Str()})
	}
	return f.Done("JOB_FLOWS reply")
}
