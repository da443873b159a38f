package client

import (
	"errors"
	"fmt"
	"strings"

	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/internal/display"
)

// Sentinel errors. Errors from the broker are *protocol.Error and match their protocol.Code, as in
// errors.Is(err, protocol.UnknownTopic).
var (
	// ErrClosed is returned by every call on a closed Client or Producer.
	ErrClosed = wire.ErrClosed

	// ErrBufferFull is returned when a producer has reached MaxBuffered: immediately with FailWhenFull,
	// and otherwise after waiting for DeliveryTimeout.
	ErrBufferFull = errors.New("client: producer buffer is full")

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
// be. It wraps both Reason and Last. Its fields are:
//
//	Topic, Partition  where the message was to be stored
//	Sent              true if the outcome is unknown, false if it was certainly not stored
//	Reason            why waiting ended, such as the context's error or ErrClosed
//	Last              the last broker or connection error before that, or nil
type DeliveryError = wire.DeliveryError

// UndeliveredError counts a producer's messages that were not acknowledged. Close and Flush count those
// that failed without a callback, and Close also those still pending. Its fields are:
//
//	NotSent  certainly not stored
//	Unknown  sent without a response
//	Refused  refused by the broker
//	First    the error of the first of them
type UndeliveredError = wire.UndeliveredError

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
// It matches protocol.OffsetOutOfRange or protocol.LostSuffix. Its fields are:
//
//	Topic, Partition  the partition that was read
//	From, To          the first removed offset, and the first offset after the range
//	Lost              true if a crash truncated the log, and the group continues at From;
//	                  false if retention or a trim removed the records
//	Err               the broker's error
type RemovedError = wire.RemovedError
