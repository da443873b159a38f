package jobwire

import "github.com/millrace-mq/millrace/protocol"

// Lookup names a job in a queue of the topic in the key, by the first of offset, ticket and id that it has.
type Lookup struct {
	Partition uint32
	Name      string // of the queue
	Offset    uint64 // 2^64 − 1 = none
	Ticket    uint64 // 0 = none
	ID        string // a message ID; with a ticket, it chooses among the messages of the batch
	TopicID   uint64 // UNKNOWN_JOB if the topic has another id; 0 = any
}

// Status is what has become of a job.
//
//wire:message name=JobStatus,label=job status
type Status struct {
	Offset   uint64                // 2^64 − 1 if it is delayed or cancelled
	Ticket   uint64                // 0 unless it was found through its ticket
	State    protocol.MessageState `wire:"means=message state"`
	Attempts uint16                // deliveries that counted
	At       uint64                `wire:"means=time"` // the next attempt, the end of the lease, or the end of the job, ns since 1970; 0 = none
	Holder   string                // leased: the consumer
	Error    string                // of the last failure, at most 256 bytes
	Result   string                // of its ack
	TopicID  uint64                // the id of the topic
}

// ReasonFiltered is the Error of a settled job that the queue's filter kept out.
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
