package txn

import (
	"github.com/millrace-mq/millrace/protocol"
)

// OpInquire is the opcode of a Call with an Inquiry. Only nodes send it.
const OpInquire protocol.Opcode = 0xA8

// Inquiry asks a coordinator whether it will end a transaction that a partition has open.
//
//wire:message unlisted,label=inquiry about a transaction
type Inquiry struct {
	Producer Producer
	In       Target
}

// InquiryReply is the answer to an Inquiry.
//
//wire:message unlisted,label=reply to an inquiry about a transaction
type InquiryReply struct{ WillEnd bool }
