package protocol

import (
	"errors"
	"fmt"
	"strings"
	"unicode/utf8"
)

// Code is a wire status. As an error it is its own sentinel: errors.Is(err, UnknownTopic).
type Code uint16

// The status codes. 0 is success.
const (
	OK               Code = 0
	BadFrame         Code = 1
	BadChecksum      Code = 2
	Unsupported      Code = 3
	TooLarge         Code = 4
	Unauthenticated  Code = 5
	Denied           Code = 6
	UnknownTopic     Code = 7
	UnknownPartition Code = 8
	Exists           Code = 9
	BadName          Code = 10
	BadRequest       Code = 11
	OffsetOutOfRange Code = 12
	LostSuffix       Code = 13
	Corrupt          Code = 14
	Fenced           Code = 15
	LeaseLost        Code = 16
	OutOfSequence    Code = 17
	NoSpace          Code = 18
	StorageFailed    Code = 19
	ReadOnly         Code = 20
	Throttled        Code = 21
	Quota            Code = 22
	Timeout          Code = 23
	UnknownOutcome   Code = 24
	NotLeader        Code = 25
	NoQuorum         Code = 26
	NoDestination    Code = 27
	ShuttingDown     Code = 28
	Internal         Code = 29
	UnknownHandle    Code = 30

	UnknownSubscription Code = 31
	UnknownUser         Code = 32

	IDConflict  Code = 33
	UnknownCron Code = 34

	SchemaViolation Code = 35
	UnknownSchema   Code = 36

	UnknownJob Code = 37

	NoTransaction  Code = 38
	UnstableOffset Code = 39
)

// ErrorSpec is one row of the error table.
type ErrorSpec struct {
	Code      Code
	Name      string
	Retriable bool   // the same request may succeed later, unchanged
	Text      string // a one-sentence description
}

// Errors defines the wire status codes.
var Errors = []ErrorSpec{
	{OK, "OK", false, "success"},
	{BadFrame, "BAD_FRAME", false, "the frame is malformed"},
	{BadChecksum, "BAD_CHECKSUM", true, "the frame's checksum does not match: it was altered in transit"},
	{Unsupported, "UNSUPPORTED", false, "this broker does not support the opcode, version or feature"},
	{TooLarge, "TOO_LARGE", false, "a frame, message or count is over its limit"},
	{Unauthenticated, "UNAUTHENTICATED", false, "send HELLO, and AUTH if required, first"},
	{Denied, "DENIED", false, "permission denied"},
	{UnknownTopic, "UNKNOWN_TOPIC", false, "the topic does not exist and may not be created on demand"},
	{UnknownPartition, "UNKNOWN_PARTITION", false, "the topic has no such partition"},
	{Exists, "EXISTS", false, "the name is already in use"},
	{BadName, "BAD_NAME", false, "the name is invalid"},
	{BadRequest, "BAD_REQUEST", false, "the request's arguments are invalid"},
	{OffsetOutOfRange, "OFFSET_OUT_OF_RANGE", false, "the position is before the first or after the last offset"},
	{LostSuffix, "LOST_SUFFIX", false, "the position is in a suffix of the log that was not durable and was lost"},
	{Corrupt, "CORRUPT", false, "stored bytes are damaged; the range can be skipped explicitly"},
	{Fenced, "FENCED", false, "a newer owner took over"},
	{LeaseLost, "LEASE_LOST", false, "the lease expired or another consumer holds it; the message was or will be redelivered"},
	{OutOfSequence, "OUT_OF_SEQUENCE", false, "a producer's sequence number is not the expected one"},
	{NoSpace, "NO_SPACE", true, "the disk is full; nothing was appended"},
	{StorageFailed, "STORAGE_FAILED", false, "the disk failed; whether the last records are durable is unknown"},
	{ReadOnly, "READ_ONLY", false, "the partition is read-only"},
	{Throttled, "THROTTLED", true, "a rate or resource limit was reached; retry after the delay in the response"},
	{Quota, "QUOTA", false, "a limit was reached"},
	{Timeout, "TIMEOUT", true, "no result within the given time"},
	{UnknownOutcome, "UNKNOWN_OUTCOME", false, "it is unknown whether the request took effect"},
	{NotLeader, "NOT_LEADER", true, "another node leads the partition"},
	{NoQuorum, "NO_QUORUM", true, "no majority of replicas is reachable"},
	{NoDestination, "NO_DESTINATION", false, "the topic requires a queue and has none, or with require_match none that wants the message; from and to then number the first such records of the run"},
	{ShuttingDown, "SHUTTING_DOWN", true, "the broker is stopping; nothing was appended"},
	{Internal, "INTERNAL", false, "a bug in the broker; see its log"},
	{UnknownHandle, "UNKNOWN_HANDLE", false, "no OPEN on this connection returned that handle"},
	{UnknownSubscription, "UNKNOWN_SUBSCRIPTION", false, "the topic has no such queue, or it was removed"},
	{UnknownUser, "UNKNOWN_USER", false, "the broker has no such user, token or rule"},
	{IDConflict, "ID_CONFLICT", false, "the ID belongs to a message that was cancelled, or that has another key, value or headers"},
	{UnknownCron, "UNKNOWN_CRON", false, "the topic has no such recurring schedule"},
	{SchemaViolation, "SCHEMA_VIOLATION", false, "a value does not match its topic's schema; nothing was stored. from and to number the first records of the run that have the violation, actual the share of a transaction, epoch the schema's version, and setting the rule, a space and the path"},
	{UnknownSchema, "UNKNOWN_SCHEMA", false, "the topic has no schema, or does not keep that version"},
	{UnknownJob, "UNKNOWN_JOB", false, "the queue has no such job, retention has removed it, or its ID is no longer remembered"},
	{NoTransaction, "NO_TRANSACTION", false, "the producer has no open transaction in the partition; nothing was appended"},
	{UnstableOffset, "UNSTABLE_OFFSET", true, "an open transaction holds an offset of the group"},
	{UnknownTransaction, "UNKNOWN_TRANSACTION", false, "the transactional ID was never initialized, or has expired"},
	{TransactionAborted, "TRANSACTION_ABORTED", false, "the broker has aborted the transaction after its timeout or for an operator; the producer can begin another"},
	{TransactionState, "TRANSACTION_STATE", false, "no transaction is open, or it has ended with the other outcome"},
}

var specs = func() map[Code]*ErrorSpec {
	m := make(map[Code]*ErrorSpec, len(Errors))
	for i := range Errors {
		m[Errors[i].Code] = &Errors[i]
	}
	return m
}()

// Name is the code's upper-case name.
func (c Code) Name() string {
	if s := specs[c]; s != nil {
		return s.Name
	}
	return "CODE_" + itoa(uint64(c))
}

// Retriable reports whether the same request may succeed later, unchanged.
func (c Code) Retriable() bool { s := specs[c]; return s != nil && s.Retriable }

// Error makes a code an error, so that it can be matched with errors.Is.
func (c Code) Error() string {
	if s := specs[c]; s != nil {
		return s.Name + ": " + s.Text
	}
	return c.Name()
}

// Error describes a refused request: what happened and, if a limit was exceeded, the value, the limit and its setting.
// It is the payload of a RESPONSE or ACK with a status, and of GOAWAY; the code is in the header.
//
// Bounds: encoding truncates each text field to 1,024 bytes, at a character boundary. Zero numbers and empty strings
// mean unset.
//
//wire:part
type Error struct {
	Code    Code   `wire:"-"` // in the frame's header
	Detail  string // what happened, with names; at most 1,024 bytes, like setting and hint
	Actual  uint64 // the value that was refused
	Limit   uint64 // the limit that was exceeded; 0 = none
	Setting string // the name of the setting or limit that gives the limit

	// From is the start of a range; OFFSET_OUT_OF_RANGE: first offset; CORRUPT: first damaged offset; OUT_OF_SEQUENCE:
	// the expected sequence, with the received one in actual.
	From uint64

	To    uint64 // OFFSET_OUT_OF_RANGE, LOST_SUFFIX: end; CORRUPT: first offset after the damage
	Epoch uint32 // LOST_SUFFIX: the partition's epoch; FENCED, OUT_OF_SEQUENCE of a producer: its newest known epoch
	Hint  string // what to do

	whole bool // Detail says it all, with the range
}

// Is matches a Code.
func (e *Error) Is(target error) bool {
	c, ok := target.(Code)
	return ok && c == e.Code
}

// Retriable reports whether the same request may succeed later, unchanged.
func (e *Error) Retriable() bool { return e.Code.Retriable() }

// Error formats the code's name, the detail, the value and its limit, the range and the hint.
func (e *Error) Error() string {
	return e.Code.Name() + ": " + e.Text()
}

// Text is Error without the code's name, for responses that have a single text field.
func (e *Error) Text() string {
	var b strings.Builder
	if e.Detail != "" {
		b.WriteString(e.Detail)
	} else if s := specs[e.Code]; s != nil {
		b.WriteString(s.Text)
	}
	if e.Limit != 0 {
		format := ": %d exceeds the limit of %d"
		if e.Actual <= e.Limit {
			format = ": the value is %d and the limit is %d"
		}
		fmt.Fprintf(&b, format, e.Actual, e.Limit)
		if e.Setting != "" && !strings.Contains(e.Detail, e.Setting) {
			fmt.Fprintf(&b, " (%s)", e.Setting)
		}
	}
	switch {
	case e.whole:
		// Detail already includes the range.
	case e.Code == OffsetOutOfRange, e.Code == Corrupt:
		fmt.Fprintf(&b, " [%d, %d)", e.From, e.To)
	case e.Code == LostSuffix:
		fmt.Fprintf(&b, " end %d, epoch %d", e.To, e.Epoch)
	}
	if e.Hint != "" {
		b.WriteString("; ")
		b.WriteString(e.Hint)
	}
	return b.String()
}

// AsError returns the *Error in err, or wraps err as INTERNAL. An error with the code OK also becomes INTERNAL, so
// that the peer does not take it for success. It returns nil for nil.
func AsError(err error) *Error {
	if err == nil {
		return nil
	}
	if e, ok := errors.AsType[*Error](err); ok {
		return e
	}
	var c Code
	if errors.As(err, &c) && c != OK {
		return &Error{Code: c, Detail: err.Error()}
	}
	return &Error{Code: Internal, Detail: err.Error()}
}

const maxErrorText = 1024

// clip cuts a text to maxErrorText bytes.
func clip(s string) string { return clipTo(s, maxErrorText) }

// clipTo cuts a text to at most bytes, before the character that the cut would split.
func clipTo(s string, most int) string {
	if len(s) <= most {
		return s
	}
	n := most
	for n > most-utf8.UTFMax && !utf8.RuneStart(s[n]) {
		n--
	}
	return s[:n]
}

// AppendTo appends the payload of a refusal to dst.
func (e *Error) AppendTo(dst []byte) []byte {
	clipped := *e
	clipped.Detail, clipped.Setting, clipped.Hint = clip(e.Detail), clip(e.Setting), clip(e.Hint)
	return clipped.appendTo(dst)
}

// Decode decodes the payload of a refusal. The code is in the frame header.
func (e *Error) Decode(code Code, src []byte) error {
	c := cursor{b: src}
	e.decode(&c)
	e.Code = code
	return c.done("error")
}
