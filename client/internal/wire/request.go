package wire

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/operation"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// refusalWait is how long a call still waits when the cause of its context says that a refusal is on its way.
const refusalWait = time.Second

// request is the state of one Link.Request.
type request struct {
	op      protocol.Opcode
	flags   uint16
	key     string
	payload []byte
	binder  *binding.Sender

	unknownOutcome error // why an attempt may have taken effect; nil = none has, and none can
}

// Request sends a request and returns the response, within ctx and RequestTimeout. It retries after a retriable
// refusal, and after a lost connection if the request is safe to repeat. flags are specific to the opcode. The
// creation of a topic returns NO_SPACE at once, because a full disk usually needs an operator. A request that removes
// or skips data is bound to what exists at its first attempt, and the repeat of a change supersedes the earlier attempts.
//
// Errors: UnknownOutcome if any attempt may have taken effect, or still can; otherwise the broker's refusal, or
// those of Conn.
func (l *Link) Request(ctx context.Context, op protocol.Opcode, flags uint16, topic string, payload []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, l.peer.RequestTimeout)
	defer cancel()
	r := request{op: op, flags: flags, key: topic, payload: payload, binder: binding.NewSender(ctx, op, flags, payload)}
	pause := l.peer.NewBackoff()
	var lastErr error
	for {
		c, done, err := l.connFor(ctx, op)
		if err != nil {
			return nil, r.failure(err)
		}
		reply, pauseFor, err := r.attempt(ctx, c)
		done()
		switch {
		case err == nil:
			return reply, nil
		case ctx.Err() != nil:
			return nil, r.failure(contextError(ctx, lastErr))
		case !r.mayRetry(err):
			return nil, r.failure(err)
		}
		lastErr = err
		if !l.peer.Pause(ctx, max(pauseFor, pause.Next())) {
			if l.peer.Life.Err() != nil {
				return nil, r.failure(ErrClosed)
			}
			return nil, r.failure(contextError(ctx, lastErr))
		}
	}
}

// attempt sends the request at most once. If a request that changes something was sent but got no definite answer,
// attempt records that its outcome is unknown, which limits retries. pause is how long the broker asks the client to
// wait before the next attempt.
func (r *request) attempt(ctx context.Context, c *Conn) (reply []byte, pause time.Duration, err error) {
	handle, pause, err := r.bind(ctx, c)
	if err != nil {
		return nil, pause, err
	}
	if err := ctx.Err(); err != nil { // sending it now would only make its outcome unknown
		return nil, pause, err
	}
	call := NewCall()
	call.Flags = r.flags
	reply, pause, err = awaitAnswer(ctx, c.Start(call, r.op, handle, r.key, r.payload))
	mayHaveRun := err != nil && call.Sent() && !refused(err)
	if mayHaveRun && rpc.HasEffect(r.op, r.flags, r.payload) {
		r.unknownOutcome = cmp.Or(r.unknownOutcome, err)
		r.binder.NoteUnknownOutcome()
	}
	return reply, pause, err
}

// bind sends BIND if the request needs it, and returns the handle for one attempt. BIND ties a request that removes or
// skips data to what existed at its first attempt, so that a retry cannot affect newer data.
func (r *request) bind(ctx context.Context, c *Conn) (handle uint32, pause time.Duration, err error) {
	send := func(m *binding.Request) (reply []byte, err error) {
		call := c.Start(NewCall(), protocol.OpBind, 0, r.key, m.AppendTo(nil))
		reply, pause, err = call.Wait(ctx)
		return reply, err
	}
	handle, err = r.binder.Bind(&c.Hello, send)
	return handle, pause, err
}

// awaitAnswer waits for the response to k, as k.Wait does. If the cause of ctx is a refusal, it waits a little longer.
// That happens inside a broker, which cancels a request of its HTTP API just before it refuses one of that request's
// calls. Only the response shows whether k was the refused call.
func awaitAnswer(ctx context.Context, k *Call) ([]byte, time.Duration, error) {
	select {
	case <-k.Done():
	case <-ctx.Done():
		if refused(context.Cause(ctx)) {
			longer, cancel := context.WithTimeout(context.WithoutCancel(ctx), refusalWait)
			defer cancel()
			return k.Wait(longer)
		}
	}
	return k.Wait(ctx)
}

// refused reports whether err is a definite answer of the broker.
func refused(err error) bool {
	e, ok := errors.AsType[*protocol.Error](err)
	return ok && !errors.Is(err, ErrDisconnected) && e.Code != protocol.UnknownOutcome && e.Code != protocol.Timeout
}

// mayRetry reports whether to send the request again after err. After an unknown outcome, only a request that is safe
// to repeat is sent again.
func (r *request) mayRetry(err error) bool {
	row := operation.Of(r.op)
	// Give up if a request that is unsafe to repeat may have taken effect, or if the disk is too full to create a
	// topic.
	if r.unknownOutcome != nil && !row.Repeatable(r.flags) || r.op == protocol.OpTopicCreate && errors.Is(err, protocol.NoSpace) {
		return false
	}
	return Retriable(err) || row.RepeatableWrite() && errors.Is(err, protocol.UnknownOutcome)
}

// failure returns the error of a request that has ended with err. If any attempt may have taken effect, the error
// matches protocol.UnknownOutcome, whatever the last attempt's answer was.
func (r *request) failure(err error) error {
	if r.unknownOutcome != nil {
		if !errors.Is(err, r.unknownOutcome) {
			err = fmt.Errorf("%w; then: %w", r.unknownOutcome, err)
		}
		err = rpc.UnknownOutcome(err)
	} else if r.binder != nil && rpc.IsInterrupted(err) {
		err = fmt.Errorf("%w; this attempt had no effect, and cannot take effect later", err)
	}
	return fmt.Errorf("client: %v: %w", r.op, err)
}

// Ask is Request without flags, for messages that encode and decode themselves. ask is nil for a request without
// arguments, and answer is nil for an empty response.
func (l *Link) Ask(
	ctx context.Context, op protocol.Opcode, key string,
	ask interface{ AppendTo([]byte) []byte }, answer interface{ Decode([]byte) error },
) error {
	var payload []byte
	if ask != nil {
		payload = ask.AppendTo(nil)
	}
	reply, err := l.Request(ctx, op, 0, key, payload)
	if err != nil || answer == nil {
		return err
	}
	return answer.Decode(reply)
}

// Broker returns the last HELLO response. It fails only if no connection can be made.
func (l *Link) Broker(ctx context.Context) (protocol.HelloReply, error) {
	cn, err := l.Conn(ctx)
	if err != nil {
		return protocol.HelloReply{}, err
	}
	return cn.Hello, nil
}
