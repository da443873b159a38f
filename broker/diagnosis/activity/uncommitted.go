package activity

import (
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/protocol"
)

// The hints tell these refusals from those of an offset that the log does not have, whose code they share.
const (
	abortedHint = "only a reader of uncommitted messages gets it"
	heldHint    = "try again when that transaction has ended"
)

// HeldBack says why a message at or after the stable offset is not delivered. It follows the name of the message.
func HeldBack(stable uint64) string {
	return fmt.Sprintf("waits for the transaction that begins at offset %d, which is still open", stable)
}

// AbortedMessage is the refusal to show a message of an aborted transaction.
func AbortedMessage(at protocol.Address) *protocol.Error {
	return &protocol.Error{Code: protocol.OffsetOutOfRange, Actual: at.Offset, Detail: fmt.Sprintf("the transaction of message %s was aborted", at), Hint: abortedHint}
}

// HeldMessage is the refusal to show a message at or after the stable offset.
func HeldMessage(at protocol.Address, stable uint64) *protocol.Error {
	return &protocol.Error{Code: protocol.OffsetOutOfRange, Actual: at.Offset, Detail: fmt.Sprintf("message %s %s", at, HeldBack(stable)), Hint: heldHint}
}

// IsUncommitted reports whether err comes from AbortedMessage or HeldMessage. Its Detail then needs no range of offsets.
func IsUncommitted(err error) bool {
	e, ok := errors.AsType[*protocol.Error](err)
	return ok && e.Code == protocol.OffsetOutOfRange && (e.Hint == abortedHint || e.Hint == heldHint)
}
