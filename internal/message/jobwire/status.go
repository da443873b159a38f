package jobwire

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/protocol"
)

// Lookup is the payload of JOB_STATUS. It names a job by the first of Offset, Ticket and ID that it has. With a ticket,
// the ID chooses among the messages of its batch.
//
//	partition u32 | name str | offset u64 | ticket u64 | id str | topicID u64
type Lookup struct {
	Partition uint32
	Name      string // of the subscription
	Offset    uint64 // protocol.NoStop = none
	Ticket    uint64 // 0 = none
	ID        string
	TopicID   uint64 // 0 = whichever topic has the name
}

// AppendTo appends the message to dst.
func (m *Lookup) AppendTo(dst []byte) []byte {
	dst = protocol.AppendStr(binary.BigEndian.AppendUint32(dst, m.Partition), m.Name)
	dst = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(dst, m.Offset), m.Ticket)
	return binary.BigEndian.AppendUint64(protocol.AppendStr(dst, m.ID), m.TopicID)
}

// Decode reads the message from src.
func (m *Lookup) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = Lookup{Partition: f.U32(), Name: f.Str(), Offset: f.U64(), Ticket: f.U64(), ID: f.Str(), TopicID: f.U64()}
	return f.Done("JOB_STATUS")
}

// Status is the response to a Lookup.
//
//	offset u64 | ticket u64 | state u8 | attempts u16 | at u64 | holder str | error str | result str | topicID u64
type Status struct {
	Offset   uint64 // protocol.NoStop if it is delayed, or was cancelled then
	Ticket   uint64 // 0 unless it was found through its ticket
	State    protocol.MessageState
	Attempts uint16
	At       uint64 // ns since 1970: the next attempt, the end of the lease, or the end of the job; 0 = none
	Holder   string
	Error    string // at most MaxError bytes
	Result   string
	TopicID  uint64
}

// AppendTo appends the message to dst.
func (m *Status) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(dst, m.Offset), m.Ticket)
	dst = binary.BigEndian.AppendUint16(append(dst, uint8(m.State)), m.Attempts)
	dst = protocol.AppendStr(binary.BigEndian.AppendUint64(dst, m.At), m.Holder)
	return binary.BigEndian.AppendUint64(protocol.AppendStr(protocol.AppendStr(dst, m.Error), m.Result), m.TopicID)
}

// Decode reads the message from src.
func (m *Status) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = readStatus(&f)
	return f.Done("JOB_STATUS reply")
}

func readStatus(f *protocol.Fields) Status {
	return Status{Offset: f.U64(), Ticket: f.U64(), State: protocol.MessageState(f.U8()), Attempts: f.U16(), At: f.U64(),
		Holder: f.Str(), Error: f.Str(), Result: f.Str(), TopicID: f.U64()}
}

// ReasonFiltered is the Error of a settled job that the queue's filter kept out. Clients up to 0.6.0 show it as it is.
const ReasonFiltered = "filtered: it did not match the queue's filter"

// Filtered reports whether the queue's filter kept the job out.
func (m *Status) Filtered() bool {
	return m.State == protocol.StateSettled && m.Error == ReasonFiltered
}

// Ended reports whether a queue will not deliver a job in this state again.
func Ended(state protocol.MessageState) bool {
	switch state {
	case protocol.StateAcked, protocol.StateDead, protocol.StateExpired, protocol.StateSettled, protocol.StateCancelled:
		return true
	}
	return false
}
