package jobwire

import (
	"bytes"
	"fmt"
	"strconv"

	"github.com/millrace-mq/millrace/protocol"
)

// DelayedJob names a delayed message of the topic in the key, and the queue in which SCHEDULE_CANCEL_JOB cancels it.
// The topic's other queues and readers still get the message.
//
//wire:message label=SCHEDULE_CANCEL_JOB
type DelayedJob struct {
	Partition uint32
	Index     uint64 // the ticket
	IDHash    uint64 // the XXH64 of the message's ID; 0 = the ticket's only message
	Queue     string
}

// HeaderCancelledIn is added to a delayed message for each queue in which it is cancelled. Its value is the ticket, a
// space and the queue's name. The ticket keeps the header from applying to a copy of the message.
const HeaderCancelledIn = "x-cancelled-in"

// CancelledInValue returns the value of HeaderCancelledIn.
func CancelledInValue(ticket uint64, queue string) []byte {
	return append(append(strconv.AppendUint(nil, ticket, 10), ' '), queue...)
}

// IsCancelledIn reports whether the delayed message with these headers and that ticket was cancelled in a queue.
func IsCancelledIn(headers protocol.Headers, ticket uint64, queue string) bool {
	for name, value, rest, ok := headers.Next(); ok; name, value, rest, ok = rest.Next() {
		if string(name) == HeaderCancelledIn && bytes.Equal(value, CancelledInValue(ticket, queue)) {
			return true
		}
	}
	return false
}

// MayHaveCancelledJobs is false for most stored frames, without decoding them. The broker does not compress a frame to
// which it has added HeaderCancelledIn.
func MayHaveCancelledJobs(f protocol.Frame, prelude *protocol.Prelude) bool {
	fired := prelude.Flags&protocol.FlagTicket != 0 && prelude.RedriveMark() == protocol.NotRedriven
	return fired && !f.Compressed() && bytes.Contains(f.Body(), []byte(HeaderCancelledIn))
}

// SharedTicketError refuses to cancel a job without its ID, because its ticket has several messages.
func SharedTicketError(ticket protocol.Ticket, messages uint32) error {
	return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("%d delayed messages share the job's ticket", messages),
		Hint: fmt.Sprintf("name it by its ID, or cancel all of them with millrace delay cancel %s", ticket)}
}
