package queue

import (
	"errors"
	"fmt"
	"strings"

	"github.com/millrace-mq/millrace/protocol"
)

// PanicError is a handler's panic.
type PanicError struct {
	Value any
	Stack string // the stack from the panicking function on
}

// Error returns the value and the stack, as they appear in the reason of the nack.
func (e *PanicError) Error() string { return fmt.Sprintf("panic: %v\n%s", e.Value, e.Stack) }

// ErrSettled is returned by a second settle of a delivery.
var ErrSettled = errors.New("client: delivery was already settled")

// SettleError reports that a settle of a delivery did not take effect, or that its outcome is unknown.
//
// errors.Is(err, protocol.UnknownOutcome) holds if the settle was sent but not answered, so it may have taken effect.
// If the error also matches protocol.LeaseLost, the message is delivered again unless the settle took effect.
type SettleError struct {
	Topic     string
	Partition uint32
	Offset    uint64
	Verb      protocol.SettleVerb
	Sent      bool  // true = the outcome is unknown; false = the settle had no effect
	Err       error // the broker's refusal, the context's error, or ErrClosed
}

// Error names the message and the verb.
func (e *SettleError) Error() string {
	what := e.Verb.String()
	if e.Sent {
		what += ", outcome unknown"
	}
	return fmt.Sprintf("client: %s/%d@%d: %s: %v", e.Topic, e.Partition, e.Offset, what, e.Err)
}

// Is matches protocol.UnknownOutcome.
func (e *SettleError) Is(target error) bool {
	return e.Sent && target == error(protocol.UnknownOutcome)
}

// Unwrap returns the cause.
func (e *SettleError) Unwrap() error { return e.Err }

// ReasonOf describes a handler's error for its dead letter. It adds the causes that the error's text leaves out. Of a
// long text it keeps the end too, which is where Go errors have their cause, and it leaves room for a panic's stack.
func ReasonOf(err error) string {
	if p, ok := err.(*PanicError); ok {
		return (&PanicError{Value: Shorten(fmt.Sprint(p.Value), protocol.MaxReason/2), Stack: p.Stack}).Error()
	}
	const maxCauses = 8
	text := err.Error()
	for range maxCauses {
		err = errors.Unwrap(err)
		if err == nil {
			break
		}
		if cause := fmt.Sprint(err); !strings.Contains(text, cause) {
			text += "; caused by " + cause
		}
	}
	return Shorten(text, protocol.MaxReason-len("max-attempts: ")) // the broker prepends that
}

// Shorten replaces the middle of a text that has more than limit bytes.
func Shorten(text string, limit int) string {
	const gap = " … "
	if len(text) <= limit {
		return text
	}
	tail := limit / 4
	return strings.ToValidUTF8(text[:limit-tail-len(gap)]+gap+text[len(text)-tail:], "")
}
