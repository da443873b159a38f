package producer

import (
	"context"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// ErrBufferFull is client.ErrBufferFull.
var ErrBufferFull = errors.New("client: producer buffer is full")

// Failure has the fields of client.DeliveryError, which documents them.
type Failure struct {
	Topic     string
	Partition uint32
	Sent      bool
	Reason    error
	Last      error
}

// Errors makes and recognizes the errors whose types package client declares. Applications look for those types, and
// this package cannot import them.
type Errors interface {
	Delivery(Failure) error
	AsDelivery(error) (*Failure, bool)
	Conflict(id string, first Ack) error
}

// ErrDeadline is the Reason of a message that was not sent within its delivery timeout.
var ErrDeadline = fmt.Errorf("delivery timeout: %w", context.DeadlineExceeded)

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

// countUndelivered adds n messages that failed with err to the counts of e, and keeps the first error. A Failure
// says whether the messages were sent. Any other error is a refusal by the broker.
func (p *Producer) countUndelivered(e *UndeliveredError, n int, err error) {
	if n == 0 {
		return
	}
	if e.First == nil {
		e.First = err
	}
	switch failure, ok := p.set.Errors.AsDelivery(err); {
	case !ok:
		e.Refused += n
	case failure.Sent:
		e.Unknown += n
	default:
		e.NotSent += n
	}
}

// merge adds the counts of o.
func (e *UndeliveredError) merge(o *UndeliveredError) {
	if e.First == nil {
		e.First = o.First
	}
	e.NotSent += o.NotSent
	e.Unknown += o.Unknown
	e.Refused += o.Refused
}

// orNil returns e, or nil if all its counts are 0.
func (e *UndeliveredError) orNil() error {
	if e.NotSent+e.Unknown+e.Refused == 0 {
		return nil
	}
	return e
}

// IsBacklogFull reports whether a message was not stored because its partition had reached max_backlog.
func IsBacklogFull(err error) bool {
	e, ok := errors.AsType[*protocol.Error](err)
	return ok && e.Code == protocol.Throttled && e.Setting == protocol.SettingMaxBacklog.Spec().Name
}
