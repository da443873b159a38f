package testenv

import (
	"errors"
	"testing"

	"github.com/millrace-mq/millrace/client"
)

// RefusedAsCancelled takes the result of a publish that repeats a message with an ID, and reports whether it was refused
// because that message was cancelled. Otherwise it must have succeeded as a duplicate.
func RefusedAsCancelled(t testing.TB, ack client.Ack, err error) bool {
	t.Helper()
	if conflict, is := errors.AsType[*client.IDConflictError](err); is && conflict.First.Cancelled {
		return true
	}
	if err != nil || !ack.Duplicate {
		t.Fatalf("the repeat is no duplicate: %v, error %v", ack, err)
	}
	return false
}
