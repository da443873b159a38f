// Package deadheader is the layout of a dead letter's headers, shared by the broker that writes them and the
// client and command line that read them.
//
//	x-origin-topic … x-dead-at │ the message's own headers, unchanged │ x-redriven, if it was redriven before
//
// The parts are told apart by position, not by name, so a message may have headers of any name.
package deadheader

import (
	"slices"
	"strconv"
)

// Names of the headers that the broker writes.
const (
	OriginTopic     = "x-origin-topic"
	OriginPartition = "x-origin-partition"
	OriginOffset    = "x-origin-offset"
	Subscription    = "x-subscription"
	Generation      = "x-subscription-generation"
	Attempts        = "x-attempts"
	FirstDelivery   = "x-first-delivery"
	LastDelivery    = "x-last-delivery"
	LastHolder      = "x-last-holder"
	DeadReason      = "x-dead-reason"
	DeadError       = "x-dead-error"
	Incomplete      = "x-dead-incomplete"
	DeadAt          = "x-dead-at"
)

// Values of the header Incomplete: what the letter lacks.
const (
	LacksHeaders = "headers" // some of the message's headers did not fit
	LacksMessage = "message" // the broker could not read the message
)

// Redriven is the header that a redrive appends; it counts the redrives of a message.
const Redriven = "x-redriven"

// The reasons with which a letter is acked. A trace reads them.
const (
	AckRedriven = "redriven to " // followed by the address of the copy
	AckDropped  = "dropped"
)

var names = []string{OriginTopic, OriginPartition, OriginOffset, Subscription, Generation, Attempts,
	FirstDelivery, LastDelivery, LastHolder, DeadReason, DeadError, Incomplete, DeadAt}

// Reserved reports whether the broker writes a header of that name.
func Reserved(name []byte) bool { return slices.Contains(names, string(name)) }

// List is protocol.Headers, which this package may not import.
type List[H any] interface {
	~[]byte
	Next() (name, value []byte, rest H, ok bool)
}

// Split separates the broker's headers from those of the message. In a letter that the broker did not lay out,
// such as one published by hand, every header with a reserved name counts as the broker's.
func Split[H List[H]](h H) (broker, message H) {
	for name, _, rest, ok := h.Next(); ok && Reserved(name); name, _, rest, ok = rest.Next() {
		n := len(h) - len(rest)
		if string(name) == DeadAt && startsWithOrigin(h) {
			return h[:n:n], rest
		}
	}
	for name, _, rest, ok := h.Next(); ok; name, _, rest, ok = rest.Next() {
		pair := h[:len(h)-len(rest)]
		if Reserved(name) {
			broker = append(broker, pair...)
		} else {
			message = append(message, pair...)
		}
		h = rest
	}
	return broker, message
}

func startsWithOrigin[H List[H]](h H) bool {
	name, _, _, _ := h.Next()
	return string(name) == OriginTopic
}

// CutRedriven returns a message's headers without the redrive counter, and the count. The counter is the last
// header, if it is named Redriven and holds a positive decimal number; any other header of that name is the user's.
func CutRedriven[H List[H]](h H) (own H, count uint64) {
	for at := h; ; {
		name, value, rest, ok := at.Next()
		if !ok {
			return h, 0
		}
		if len(rest) == 0 && string(name) == Redriven {
			if count, err := strconv.ParseUint(string(value), 10, 32); err == nil && value[0] != '0' {
				n := len(h) - len(at)
				return h[:n:n], count
			}
		}
		at = rest
	}
}
