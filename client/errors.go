package client

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/client/internal/producer"
	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// Sentinel errors. Errors from the broker are *protocol.Error and match their protocol.Code, as in
// errors.Is(err, protocol.UnknownTopic).
var (
	// ErrClosed is returned by every call on a closed Client or Producer.
	ErrClosed = wire.ErrClosed

	// ErrBufferFull is returned when a producer has reached MaxBuffered: immediately with FailWhenFull,
	// and otherwise after waiting for DeliveryTimeout.
	ErrBufferFull = producer.ErrBufferFull

	// ErrTopicDiffers is returned by CreateTopic with ifMissing when the topic exists with
	// another value of a setting that was asked for.
	ErrTopicDiffers = errors.New("client: topic exists with other settings")

	// ErrAddr is returned by Open for an address that is not host:port.
	ErrAddr = errors.New("client: bad address")

	// ErrSettled is returned when a delivery is settled a second time.
	ErrSettled = queue.ErrSettled

	// ErrDisconnected is wrapped by errors that a lost connection caused.
	ErrDisconnected = wire.ErrDisconnected
)

// DeliveryError describes a message that was not acknowledged.
//
// It matches protocol.UnknownOutcome if the message was sent without a response, so the broker may have
// stored it. It matches protocol.Timeout if the delivery timeout expired before it was sent; it never will
// be. It wraps both Reason and Last.
type DeliveryError struct {
	Topic     string
	Partition uint32
	Sent      bool  // true if the outcome is unknown, false if the message was certainly not stored
	Reason    error // why waiting ended, such as the context's error or ErrClosed
	Last      error // the last error of the broker or the connection before that, or nil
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
	return e.Sent && code == protocol.UnknownOutcome || !e.Sent && code == protocol.Timeout && errors.Is(e.Reason, producer.ErrDeadline)
}

// Unwrap returns Reason and Last. For a sent message it omits Last, so that an unknown outcome does not match the code
// of an earlier refusal.
func (e *DeliveryError) Unwrap() []error {
	if e.Last == nil || e.Sent {
		return []error{e.Reason}
	}
	return []error{e.Reason, e.Last}
}

// SendAllError reports which messages of Producer.SendAll have failed. It matches what any of their errors matches.
type SendAllError struct {
	Errs []error // one for each message; nil if it was acknowledged
}

// sendAllError returns the error for the outcomes of a list of messages, or nil if none has failed.
func sendAllError(errs []error) error {
	if !slices.ContainsFunc(errs, isFailure) {
		return nil
	}
	return &SendAllError{Errs: errs}
}

func isFailure(err error) bool { return err != nil }

// Error counts the failures and gives the first.
func (e *SendAllError) Error() string {
	text := fmt.Sprintf("client: %d of %s failed", len(e.Unwrap()), display.Count(len(e.Errs), "message"))
	if first := slices.IndexFunc(e.Errs, isFailure); first >= 0 {
		text += fmt.Sprintf(", first messages[%d]: %v", first, e.Errs[first])
	}
	return text
}

// Unwrap returns the errors that are not nil.
func (e *SendAllError) Unwrap() []error {
	return slices.DeleteFunc(slices.Clone(e.Errs), func(err error) bool { return err == nil })
}

// IDConflictError reports that a message was not stored, because its partition has one with the same ID that was
// cancelled, or that has another key, value or headers. It matches protocol.IDConflict.
type IDConflictError struct {
	ID    string // the message ID that was used twice
	First Ack    // where the earlier message is
}

// Error names the ID and the earlier message.
func (e *IDConflictError) Error() string { return "client: " + e.Unwrap().Error() }

// Unwrap returns the refusal as a *protocol.Error.
func (e *IDConflictError) Unwrap() error {
	state, hint := "has another key, value or headers", "give each message its own ID"
	if e.First.Cancelled {
		state, hint = "was cancelled", "use another ID"
	}
	if e.First.Cancelled && e.First.Scheduled() { // the answer does not say whether it became due first
		hint += fmt.Sprintf("; or, if it was cancelled before it was due, free the ID: millrace delay cancel --free-id %v", e.First)
	}
	return &protocol.Error{Code: protocol.IDConflict, Hint: hint,
		Detail: fmt.Sprintf("ID %q was already used for %v, which %s", e.ID, e.First, state)}
}

// producerErrors implements producer.Errors with the types that applications know.
type producerErrors struct{}

func (producerErrors) Delivery(f producer.Failure) error { return (*DeliveryError)(&f) }

func (producerErrors) AsDelivery(err error) (*producer.Failure, bool) {
	e, ok := errors.AsType[*DeliveryError](err)
	return (*producer.Failure)(e), ok
}

func (producerErrors) Conflict(id string, first producer.Ack) error {
	return &IDConflictError{ID: id, First: Ack(first)}
}

// IsBacklogFull reports whether a message was not stored because its partition had reached max_backlog.
func IsBacklogFull(err error) bool { return producer.IsBacklogFull(err) }

// UndeliveredError counts a producer's messages that were not acknowledged. Close and Flush count those
// that failed without a callback, and Close also those still pending. Its fields are:
//
//	NotSent  certainly not stored
//	Unknown  sent without a response
//	Refused  refused by the broker
//	First    the error of the first of them
type UndeliveredError = producer.UndeliveredError

// SettleError reports that settling a delivery failed or has an unknown outcome.
//
// It matches protocol.UnknownOutcome if the request was sent without a response, so it may have taken
// effect. If it also matches protocol.LeaseLost, a retry found no lease: either the first request took
// effect or the message is being redelivered. Its fields are:
//
//	Topic, Partition, Offset  the position of the message
//	Verb                      the operation
//	Sent                      true if the outcome is unknown, false if it certainly had no effect
//	Err                       the broker's error, the context's error, or ErrClosed
type SettleError = queue.SettleError

// PanicError is passed to QueueHooks.Failed when a handler panics. Its text, which has the value and the
// stack, is the reason of the nack. Its fields are:
//
//	Value  the value of the panic
//	Stack  the stack from the point of the panic
type PanicError = queue.PanicError

// UnfinishedError lists the deliveries that Work could not settle before DrainTimeout expired or an error, such as
// the deletion of the topic, ended it: those whose handler was cancelled and gave up, which were released, and those
// whose settlement got no response.
type UnfinishedError struct {
	Deliveries []*Delivery // the unfinished deliveries
}

// maxNamed bounds the deliveries that an error's text names.
const maxNamed = 10

// Error counts the unfinished deliveries and names the first ten.
func (e *UnfinishedError) Error() string {
	var b strings.Builder
	fmt.Fprintf(&b, "client: Work ended with %s:", display.Count(len(e.Deliveries), "unfinished message"))
	for _, d := range e.Deliveries[:min(len(e.Deliveries), maxNamed)] {
		b.WriteString(" " + d.String())
	}
	if len(e.Deliveries) > maxNamed {
		b.WriteString(" …")
	}
	return b.String()
}

// CorruptError reports stored records that are damaged, missing or fail their checksum. It matches
// protocol.Corrupt. Its fields are:
//
//	Topic, Partition  the partition that was read
//	From              the first damaged offset
//	To                the first offset after the damage, as far as is known
//	Err               what was found
type CorruptError = wire.CorruptError

// RemovedError reports that records were removed before a group read them. The group continues after them.
// It matches protocol.OffsetOutOfRange or protocol.LostSuffix.
type RemovedError struct {
	Topic     string
	Partition uint32
	From      uint64 // the first removed offset
	To        uint64 // the first offset after the range

	// Lost is true if a crash truncated the log, and the group continues at From. It is false if retention or a trim
	// removed the records.
	Lost bool
	Err  error // the broker's error
}

// Error names the range.
func (e *RemovedError) Error() string { return (*wire.RemovedError)(e).Error() }

// Unwrap returns Err.
func (e *RemovedError) Unwrap() error { return e.Err }
