package jobwire

import (
	"bytes"
	"fmt"
	"iter"
	"slices"
	"strconv"

	"github.com/millrace-mq/millrace/protocol"
)

// DelayedJob names a delayed message of the topic in the key, and the queue in which SCHEDULE_CANCEL_JOB cancels it.
// The topic's other queues and readers still get the message.
//
//wire:message label=SCHEDULE_CANCEL_JOB
type DelayedJob struct {
	Partition uint32
	Queue     string
	Index     uint64 // the ticket
	IDHash    uint64 // the XXH64 of the message's ID; 0 = the ticket's only message
}

// HeaderCancelledIn is added to a delayed message for each queue in which it is cancelled. Its value is the DeliverAt of
// its frame, a space and the queue's name. The time keeps the header from applying to a copy of the message.
const HeaderCancelledIn = "x-cancelled-in"

// CancelledInValue returns the value of HeaderCancelledIn for a message whose frame has that prelude.
func CancelledInValue(prelude *protocol.Prelude, queue string) []byte {
	return append(append(strconv.AppendUint(nil, prelude.DeliverAt, 10), ' '), queue...)
}

// CancelledIn yields the queues in which a message was cancelled while it was delayed.
func CancelledIn(prelude *protocol.Prelude, headers protocol.Headers) iter.Seq[string] {
	return func(yield func(string) bool) {
		if prelude.Flags&protocol.FlagDeliverAt == 0 {
			return
		}
		for name, value, rest, ok := headers.Next(); ok; name, value, rest, ok = rest.Next() {
			if string(name) != HeaderCancelledIn {
				continue
			}
			if queue, applies := bytes.CutPrefix(value, CancelledInValue(prelude, "")); applies && !yield(string(queue)) {
				return
			}
		}
	}
}

// IsCancelledIn reports whether CancelledIn has a queue.
func IsCancelledIn(prelude *protocol.Prelude, headers protocol.Headers, queue string) bool {
	return slices.Contains(slices.Collect(CancelledIn(prelude, headers)), queue)
}

// MayHaveCancelledJobs is false for most stored frames, without decoding them. The broker does not compress a frame to
// which it has added HeaderCancelledIn.
func MayHaveCancelledJobs(f protocol.Frame, prelude *protocol.Prelude) bool {
	return prelude.Flags&protocol.FlagDeliverAt != 0 && !f.Compressed() && mentionsCancelledIn(f)
}

func mentionsCancelledIn(f protocol.Frame) bool {
	return bytes.Contains(f.Body(), []byte(HeaderCancelledIn))
}

// CheckNotCancelled refuses a new delayed frame whose messages claim to be cancelled. Otherwise any publisher could hide
// a message from one of the topic's queues.
func CheckNotCancelled(f protocol.Frame) error {
	if !f.Compressed() && !mentionsCancelledIn(f) {
		return nil
	}
	prelude := f.Prelude()
	for it := protocol.Records(f); it.Next(); {
		for range CancelledIn(&prelude, it.Record.Headers) {
			return &protocol.Error{Code: protocol.BadRequest, Detail: "the header " + HeaderCancelledIn + " is reserved"}
		}
	}
	return nil
}

// SharedTicketError refuses to cancel a job without its ID, because its ticket has several messages.
func SharedTicketError(ticket protocol.Ticket, messages uint32) error {
	return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("%d delayed messages share the job's ticket", messages),
		Hint: fmt.Sprintf("name it by its ID, or cancel all of them with millrace delay cancel %s", ticket)}
}
