package jobwire

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/protocol"
)

// DelayedPart is the number of bytes of a frame that one response to a DelayedRead holds.
const DelayedPart = 60_000

// DelayedRead is the payload of SCHEDULE_READ. The response is a DelayedPage with one item, whose Value is a part of
// the ticket's frame.
//
//	partition u32 | index u64 | from u32
type DelayedRead struct {
	Partition uint32
	Index     uint64
	From      uint32 // the first byte
}

// AppendTo appends the message to dst.
func (m *DelayedRead) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint32(dst, m.Partition), m.Index)
	return binary.BigEndian.AppendUint32(dst, m.From)
}

// Decode reads the message from src.
func (m *DelayedRead) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = DelayedRead{Partition: f.U32(), Index: f.U64(), From: f.U32()}
	return f.Done("SCHEDULE_READ")
}
