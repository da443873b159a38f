package wire

import (
	"context"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// ErrDeadline is the Reason of a message that was not sent within its delivery timeout.
var ErrDeadline = fmt.Errorf("delivery timeout: %w", context.DeadlineExceeded)

// DeliveryError describes a message that was not acknowledged. Package client documents it.
type DeliveryError struct {
	Topic     string
	Partition uint32
	Sent      bool  // outcome unknown; false = certainly not appended
	Reason    error // why waiting ended
	Last      error // last refusal or connection error before that; nil = none
}

// Error states whether the message was sent, and then the reason.
func (e *DeliveryError) Error() string {
	what := "message not sent"
	if e.Sent {
		what = "outcome unknown, message was sent"
	}
	s := fmt.Sprintf("client: %s/%d: %s: %v", e.Topic, e.Partition, what, e.Reason)
	if e.Last != nil {
		s += fmt.Sprintf(" (last: %v)", e.Last)
	}
	return s
}

// Is matches protocol.UnknownOutcome and protocol.Timeout.
func (e *DeliveryError) Is(target error) bool {
	code, ok := target.(protocol.Code)
	if !ok {
		return false
	}
	return e.Sent && code == protocol.UnknownOutcome || !e.Sent && code == protocol.Timeout && errors.Is(e.Reason, ErrDeadline)
}

// Unwrap returns Reason and Last. For a sent message it omits Last, so that an unknown outcome does not match the code
// of an earlier refusal.
func (e *DeliveryError) Unwrap() []error {
	if e.Last == nil || e.Sent {
		return []error{e.Reason}
	}
	return []error{e.Reason, e.Last}
}

// UndeliveredError counts a producer's messages that were not acknowledged. Package client documents it.
type UndeliveredError struct {
	NotSent int   // certainly not appended
	Unknown int   // sent, and no answer came
	Refused int   // refused by the broker
	First   error // error of the first of them
}

// Error gives the counts and the first error.
func (e *UndeliveredError) Error() string {
	return fmt.Sprintf("client: %s undelivered (%d not sent, %d unknown, %d refused), first: %v",
		display.Count(e.NotSent+e.Unknown+e.Refused, "message"), e.NotSent, e.Unknown, e.Refused, e.First)
}

// Unwrap returns the first error.
func (e *UndeliveredError) Unwrap() error { return e.First }

// AddUndelivered adds n messages that failed with err to the counts of e, and keeps the first error. A DeliveryError
// says whether the messages were sent. Any other error is a refusal by the broker.
func AddUndelivered(e *UndeliveredError, n int, err error) {
	if n == 0 {
		return
	}
	if e.First == nil {
		e.First = err
	}
	var d *DeliveryError
	switch {
	case !errors.As(err, &d):
		e.Refused += n
	case d.Sent:
		e.Unknown += n
	default:
		e.NotSent += n
	}
}

// MergeUndelivered adds the counts of o.
func MergeUndelivered(e, o *UndeliveredError) {
	if e.First == nil {
		e.First = o.First
	}
	e.NotSent += o.NotSent
	e.Unknown += o.Unknown
	e.Refused += o.Refused
}

// UndeliveredOrNil returns e, or nil if all its counts are 0.
func UndeliveredOrNil(e *UndeliveredError) error {
	if e.NotSent+e.Unknown+e.Refused == 0 {
		return nil
	}
	return e
}
