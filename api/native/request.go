package native

import (
	"context"
	"errors"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/operation"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// request is a request that names no handle, over all its attempts.
type request struct {
	op    protocol.Opcode
	flags uint16
	key   string
	args  Message

	binder         *binding.Sender
	changes        bool
	unknownOutcome bool // an attempt may have taken effect
}

// newRequest prepares a request for one or more attempts. For an administrative request it notes whether the request
// changes anything, so that a lost answer is reported as an unknown outcome, and creates the binder that keeps a retry
// from affecting newer data.
func newRequest(ctx context.Context, op protocol.Opcode, flags uint16, key string, m Message) *request {
	r := &request{op: op, flags: flags, key: key, args: m}
	if !operation.Of(op).Handler.InService() { // the state that it changes ends with the link, or its caller repeats it
		return r
	}
	var args []byte
	if m != nil {
		args = m.AppendTo(nil)
	}
	r.binder, r.changes = binding.NewSender(ctx, op, flags, args), rpc.HasEffect(op, flags, args)
	return r
}

// attempt sends the request at most once, after BIND if it needs that, and waits for the response. If a request that
// changes something was sent but not answered, attempt records that its outcome is unknown.
func (r *request) attempt(ctx context.Context, l *sharedLink) ([]byte, error) {
	sendBind := func(m *binding.Request) ([]byte, error) { return l.ask(ctx, protocol.OpBind, r.key, m) }
	handle, err := r.binder.Bind(&l.hello, sendBind)
	if err != nil {
		return nil, err
	}
	// If ctx has ended, a change is not sent, because that would only make its outcome unknown.
	if r.changes && ctx.Err() != nil {
		return nil, ctx.Err()
	}
	p := &pending{done: make(chan struct{})}
	l.mu.Lock()
	sent := l.err == nil
	l.request(l.nextSequence(), r.op, r.flags, handle, r.key, r.args, p.answer)
	l.mu.Unlock()
	payload, err := p.wait(ctx)
	unanswered := err != nil && (errors.Is(err, ErrLinkClosed) || rpc.IsInterrupted(err))
	if sent && r.changes && unanswered {
		r.unknownOutcome = true
		r.binder.NoteUnknownOutcome()
	}
	return payload, err
}

// result returns the error to report for a request that has ended with err. If any attempt may have taken effect, that
// is UNKNOWN_OUTCOME, whatever the last attempt's answer was.
func (r *request) result(err error) error {
	if r.unknownOutcome && err != nil {
		return unknownOutcome(err)
	}
	return err
}
