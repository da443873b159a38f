package kafka

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
)

// refusal is an error of the gateway's own, with its Kafka code.
type refusal struct {
	code *kerr.Error
	text string
}

func refuse(code *kerr.Error, format string, args ...any) error {
	return &refusal{code, fmt.Sprintf(format, args...)}
}

func (r *refusal) Error() string { return r.text }
func (r *refusal) Unwrap() error { return r.code }

// errorCode returns the Kafka code of an error about a topic or a partition; 0 for nil.
func errorCode(err error) int16 {
	if err == nil {
		return 0
	}
	return kafkaError(err).Code
}

// errorMessage returns the text for a response's nullable message field.
func errorMessage(err error) *string {
	if err == nil {
		return nil
	}
	return new(err.Error())
}

// kafkaError returns the Kafka error that stands for err. Clients decide by the code whether to retry, and whether a
// batch may have been stored, so the choice follows those effects and not the names.
func kafkaError(err error) *kerr.Error {
	if own, ok := errors.AsType[*kerr.Error](err); ok {
		return own
	}
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		return kerr.RequestTimedOut
	}
	if errors.Is(err, native.ErrLinkClosed) {
		return kerr.NotLeaderForPartition
	}
	switch protocol.AsError(err).Code {
	case protocol.UnknownTopic, protocol.UnknownPartition:
		return kerr.UnknownTopicOrPartition
	case protocol.NotLeader, protocol.NoQuorum, protocol.ShuttingDown, protocol.UnknownHandle:
		return kerr.NotLeaderForPartition
	case protocol.Timeout, protocol.UnknownOutcome:
		return kerr.RequestTimedOut
	case protocol.Throttled: // every client repeats a batch after this code, and knows that it was not stored
		return kerr.NotEnoughReplicas
	case protocol.Denied, protocol.Unauthenticated:
		return kerr.TopicAuthorizationFailed
	case protocol.OffsetOutOfRange, protocol.LostSuffix:
		return kerr.OffsetOutOfRange
	case protocol.TooLarge:
		return kerr.MessageTooLarge
	case protocol.BadName:
		return kerr.InvalidTopicException
	case protocol.Exists:
		return kerr.TopicAlreadyExists
	case protocol.BadRequest:
		return kerr.InvalidRequest
	case protocol.Fenced:
		return kerr.InvalidProducerEpoch
	case protocol.UnstableOffset:
		return kerr.UnstableOffsetCommit
	case protocol.Corrupt, protocol.BadChecksum:
		return kerr.CorruptMessage
	case protocol.NoSpace, protocol.StorageFailed, protocol.ReadOnly:
		return kerr.KafkaStorageError
	case protocol.Quota, protocol.NoDestination:
		return kerr.PolicyViolation
	}
	return kerr.UnknownServerError
}
