package rpc

import (
	"context"
	"errors"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/operation"
)

// This file holds one rule for clients, brokers and gateways: an error that means "no effect" is returned only if
// no attempt of the request can have taken effect, or still can. Otherwise the error is UNKNOWN_OUTCOME.

// HasEffect reports whether a request can change something that its caller must know of. If such a request is
// interrupted, its error must be UNKNOWN_OUTCOME. A preview changes nothing; for other requests the table of operations
// decides.
func HasEffect(op protocol.Opcode, flags uint16, args []byte) bool {
	switch op {
	case protocol.OpTopicTrim, protocol.OpTopicCompact, protocol.OpSubscriptionRewind, protocol.OpRewindWithdraw, protocol.OpBacklogFilter:
		return flags&protocol.CleanupPreview == 0
	case protocol.OpSeek:
		var m protocol.Seek
		return m.Decode(args) == nil && m.Flags&protocol.SeekPreview == 0
	}
	row := operation.Of(op)
	return row.Repeat != operation.Always || row.RepeatableWrite() || row.Audit == operation.Changes
}

// IsInterrupted reports whether err only says that the caller stopped waiting.
func IsInterrupted(err error) bool {
	return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) || errors.Is(err, protocol.Timeout)
}

// IsLimited reports whether a limit of the broker has refused a request, which can succeed when there is room again.
func IsLimited(err error) bool {
	return errors.Is(err, protocol.Throttled) || errors.Is(err, protocol.Quota) || errors.Is(err, protocol.NoSpace)
}

// UnknownOutcome returns UNKNOWN_OUTCOME with the text of cause, or nil for nil. The result also matches what cause matches,
// except the retriable refusals, which promise that nothing happened.
func UnknownOutcome(cause error) error {
	if cause == nil {
		return nil
	}
	e := protocol.AsError(cause)
	if e.Code != protocol.UnknownOutcome {
		e = &protocol.Error{Code: protocol.UnknownOutcome, Detail: "the request may or may not have taken effect: " + cause.Error()}
		return &unknownError{e, e.Error(), cause}
	}
	return &unknownError{e, cause.Error(), cause}
}

type unknownError struct {
	wire  *protocol.Error
	text  string
	cause error
}

func (e *unknownError) Error() string { return e.text }

// Is matches the error and its cause, but no retriable code except Timeout. A caller would take such a code to mean
// that the request had no effect.
func (e *unknownError) Is(target error) bool {
	if code, ok := target.(protocol.Code); ok && code.Retriable() && code != protocol.Timeout {
		return false
	}
	return e.wire.Is(target) || errors.Is(e.cause, target)
}

// As gives UnknownOutcome as the error's code, whatever the code of its cause.
func (e *unknownError) As(target any) bool {
	if code, ok := target.(*protocol.Code); ok {
		*code = protocol.UnknownOutcome
		return true
	}
	return errors.As(e.wire, target) || errors.As(e.cause, target)
}

// FailedItems returns the items that failed. One with an unknown outcome comes first, so that the first code is true of
// the whole request.
func FailedItems(items []protocol.CleanupItem) []protocol.CleanupItem {
	failed := slices.DeleteFunc(slices.Clone(items), func(it protocol.CleanupItem) bool { return it.Status == protocol.OK })
	if i := slices.IndexFunc(failed, func(it protocol.CleanupItem) bool { return it.Status == protocol.UnknownOutcome }); i > 0 {
		failed[0], failed[i] = failed[i], failed[0]
	}
	return failed
}
