package jobwire

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/protocol"
)

// OtherReaders asks who reads a partition besides one subscription. Unlike the lists of subscriptions and groups, the
// answer covers readers that the user may not describe.
//
//	partition u32 | name str
type OtherReaders struct {
	Partition uint32
	Name      string
}

// AppendTo appends the message to dst.
func (m *OtherReaders) AppendTo(dst []byte) []byte {
	return protocol.AppendStr(binary.BigEndian.AppendUint32(dst, m.Partition), m.Name)
}

// Decode reads the message from src.
func (m *OtherReaders) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = OtherReaders{Partition: f.U32(), Name: f.Str()}
	return f.Done("OTHER_READERS")
}

// Readers is the response to OtherReaders. A name is empty if there is no such reader, and "?" if it is hidden.
//
//	subscription str | group str
type Readers struct{ Subscription, Group string }

// AppendTo appends the message to dst.
func (m *Readers) AppendTo(dst []byte) []byte {
	return protocol.AppendStr(protocol.AppendStr(dst, m.Subscription), m.Group)
}

// Decode reads the message from src.
func (m *Readers) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = Readers{Subscription: f.Str(), Group: f.Str()}
	return f.Done("OTHER_READERS reply")
}
