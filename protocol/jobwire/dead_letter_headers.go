package jobwire

import (
	"slices"
	"strconv"
)

// This file has the layout of a dead letter's headers, shared by the broker that writes them and the
// client and command line that read them.
//
//	x-origin-topic … x-dead-at │ the message's own headers, unchanged │ x-redriven, if it was redriven before
//
// The parts are told apart by position, not by name, so a message may have headers of any name.

// Names of the headers that the broker writes.
const (
	HeaderOriginTopic     = "x-origin-topic"
	HeaderOriginPartition = "x-origin-partition"
	HeaderOriginOffset    = "x-origin-offset"
	HeaderOriginGroup     = "x-origin-group" // in place of the next two, in the letter of a consumer group
	HeaderSubscription    = "x-subscription"
	HeaderGeneration      = "x-subscription-generation"
	HeaderAttempts        = "x-attempts"
	HeaderFirstDelivery   = "x-first-delivery"
	HeaderLastDelivery    = "x-last-delivery"
	HeaderLastHolder      = "x-last-holder"
	HeaderDeadReason      = "x-dead-reason"
	HeaderDeadError       = "x-dead-error"
	HeaderIncomplete      = "x-dead-incomplete"
	HeaderDeadAt          = "x-dead-at"
)

// Values of the header HeaderIncomplete: what the letter lacks.
const (
	LacksHeaders = "headers" // some of the message's headers did not fit
	LacksMessage = "message" // the broker could not read the message
)

// HeaderRedriven is the header that a redrive appends; it counts the redrives of a message.
const HeaderRedriven = "x-redriven"

// The reasons with which a letter is acked. A trace reads them.
const (
	ReasonRedriven = "redriven to " // followed by the address of the copy
	ReasonDropped  = "dropped"
)

var deadLetterHeaders = []string{HeaderOriginTopic, HeaderOriginPartition, HeaderOriginOffset, HeaderSubscription, HeaderGeneration, HeaderAttempts,
	HeaderFirstDelivery, HeaderLastDelivery, HeaderLastHolder, HeaderDeadReason, HeaderDeadError, HeaderIncomplete,
	HeaderDeadAt, HeaderOriginGroup}

// IsDeadLetterHeader reports whether the broker writes a header of that name.
func IsDeadLetterHeader(name []byte) bool { return slices.Contains(deadLetterHeaders, string(name)) }

// HeaderList is protocol.Headers, which this package may not import.
type HeaderList[H any] interface {
	~[]byte
	Next() (name, value []byte, rest H, ok bool)
}

// SplitDeadLetterHeaders separates the headers that the broker has added to a dead letter from the message's own. The
// broker's come first, from HeaderOriginTopic to HeaderDeadAt, so the split is by position and the message may use the
// same names. In a letter without that layout, such as one published by hand, every header with a reserved name counts
// as the broker's.
func SplitDeadLetterHeaders[H HeaderList[H]](h H) (broker, message H) {
	// Look for the broker's layout at the start of the headers.
	for name, _, rest, ok := h.Next(); ok && IsDeadLetterHeader(name); name, _, rest, ok = rest.Next() {
		n := len(h) - len(rest)
		if string(name) == HeaderDeadAt && startsWithOrigin(h) {
			return h[:n:n], rest
		}
	}
	// The letter does not have it, so sort the headers by their names.
	for name, _, rest, ok := h.Next(); ok; name, _, rest, ok = rest.Next() {
		pair := h[:len(h)-len(rest)]
		if IsDeadLetterHeader(name) {
			broker = append(broker, pair...)
		} else {
			message = append(message, pair...)
		}
		h = rest
	}
	return broker, message
}

func startsWithOrigin[H HeaderList[H]](h H) bool {
	name, _, _, _ := h.Next()
	return string(name) == HeaderOriginTopic
}

// CutRedriven returns a message's headers without the redrive counter, and the count. The counter is the last
// header, if it is named HeaderRedriven and holds a positive decimal number; any other header of that name is the user's.
func CutRedriven[H HeaderList[H]](h H) (own H, count uint64) {
	for at := h; ; {
		name, value, rest, ok := at.Next()
		if !ok {
			return h, 0
		}
		if len(rest) == 0 && string(name) == HeaderRedriven {
			if count, err := strconv.ParseUint(string(value), 10, 32); err == nil && value[0] != '0' {
				n := len(h) - len(at)
				return h[:n:n], count
			}
		}
		at = rest
	}
}
