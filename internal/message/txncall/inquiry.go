package txncall

import (
	"github.com/millrace-mq/millrace/internal/base/bit"
	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/protocol"
)

// OpInquire is the opcode of a Call with an Inquiry. Only nodes send it. Release 0.6.0 answers UNSUPPORTED.
const OpInquire protocol.Opcode = 0xA8

// Inquiry asks a coordinator whether it will end a transaction that a partition has open.
//
//	producerID u64 | epoch u16 | target
type Inquiry struct {
	Producer Producer
	In       txn.Target
}

// AppendTo appends the message to dst.
func (m *Inquiry) AppendTo(dst []byte) []byte {
	return txn.AppendTarget(m.Producer.AppendTo(dst), m.In)
}

// Decode reads the message from src.
func (m *Inquiry) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = Inquiry{Producer: ReadProducer(&f), In: txn.ReadTarget(&f)}
	return f.Done("inquiry about a transaction")
}

// InquiryReply is the answer to an Inquiry.
//
//	willEnd u8
type InquiryReply struct{ WillEnd bool }

// AppendTo appends the message to dst.
func (m *InquiryReply) AppendTo(dst []byte) []byte { return append(dst, bit.Of[uint8](m.WillEnd)) }

// Decode reads the message from src.
func (m *InquiryReply) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	m.WillEnd = f.U8() != 0
	return f.Done("reply to an inquiry about a transaction")
}
