package wire

import (
	"context"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// Reschedule sends a request about tickets, retries it after an unknown outcome, and decodes the reply.
//
// If the reply is that of a retry, unanswered is the UnknownOutcome of the earlier attempt. The tickets that the reply
// reports as done are done. The outcome of the others stays unknown, because that attempt may have taken effect.
func (l *Link) Reschedule(
	ctx context.Context, op protocol.Opcode, flags uint16, topic string, args []byte,
	reply interface{ Decode([]byte) error },
) (unanswered, err error) {
	ctx, cancel := context.WithTimeout(ctx, l.peer.RequestTimeout)
	defer cancel()
	// Bind all attempts to the same topic, because a new topic of that name would reuse the ticket numbers.
	ctx = binding.NewSender(ctx, op, flags, args).Share(ctx)
	for {
		payload, err := l.Request(ctx, op, flags, topic, args)
		if err == nil {
			err = reply.Decode(payload)
		}
		switch {
		case errors.Is(err, protocol.UnknownOutcome) && ctx.Err() == nil:
			unanswered = err
		case err != nil && unanswered != nil:
			return nil, rpc.UnknownOutcome(fmt.Errorf("%w; then: %w", unanswered, err))
		default:
			return unanswered, err
		}
	}
}
