package binding

import (
	"context"
	"encoding/binary"

	"github.com/millrace-mq/millrace/protocol"
)

// Sender binds all attempts of one request to the same Scope, and numbers them. A nil Sender binds nothing.
type Sender struct {
	request        Request
	confirmed      bool
	attempts       *sequence // nil = they are not numbered
	unknownOutcome bool      // the last attempt may still take effect
}

// NewSender returns the Sender that a client uses for all attempts of one request, or nil if the request needs no BIND.
// A destructive request is bound to a scope, and a change gets numbered attempts. If ctx has a scope that a user has
// confirmed for this opcode (see Observe), that scope is used, even for a preview. If ctx comes from Share, its Sender
// is returned.
func NewSender(ctx context.Context, op protocol.Opcode, flags uint16, args []byte) *Sender {
	if shared, ok := ctx.Value(senderKey{}).(*Sender); ok {
		return shared
	}
	scope := From(ctx)
	confirmed, numbered := scope != nil && scope.Opcode == op, Numbered(op, flags, args)
	if !confirmed && !numbered && !Destructive(op, flags, args) {
		return nil
	}
	s := &Sender{confirmed: confirmed}
	// A request that is neither confirmed nor destructive needs no scope, and its BIND carries only the attempt.
	if confirmed || Destructive(op, flags, args) {
		s.request = Request{Opcode: op, Flags: flags, Args: string(args)}
	}
	if confirmed {
		s.request.Scope = scope.String()
	}
	if numbered {
		s.attempts = sequenceOf(ctx)
	}
	return s
}

// NoteUnknownOutcome notes that an attempt got no definite answer, so that the next one supersedes it.
func (s *Sender) NoteUnknownOutcome() {
	if s != nil {
		s.unknownOutcome = true
	}
}

// nextAttempt returns the attempt to send to a broker with these features, or the zero value if attempts are not
// numbered or the broker is too old for that. The number rises only after an attempt with an unknown outcome, since
// only such an attempt can still take effect.
func (s *Sender) nextAttempt(features uint64) Attempt {
	if s.attempts == nil || features&protocol.FeatureAttempts == 0 {
		return Attempt{}
	}
	if s.unknownOutcome {
		s.unknownOutcome = false
		s.attempts.number.Add(1)
	}
	return Attempt{s.attempts.request, s.attempts.number.Load()}
}

type senderKey struct{}

// Share returns a context in which NewSender returns s, for a caller that repeats the request itself.
func (s *Sender) Share(ctx context.Context) context.Context {
	return context.WithValue(ctx, senderKey{}, s)
}

// Bind sends the BIND that must precede each attempt of the request, and returns the handle to send the request with.
// It keeps the scope from the reply, so that later attempts are limited to the same data. The handle is 0 if there is
// nothing to bind or the broker is too old, which is an error for a confirmed scope. ask sends BIND on the connection
// that has answered with hello. After an error the attempt must not be sent.
func (s *Sender) Bind(hello *protocol.HelloReply, ask func(*Request) ([]byte, error)) (handle uint32, err error) {
	if s == nil {
		return 0, nil
	}
	if hello.Features&protocol.FeatureBind == 0 {
		if s.confirmed {
			err = &protocol.Error{Code: protocol.Unsupported, Hint: "repeat it",
				Detail: "the connection has moved to an older node, which cannot limit the request to what was confirmed"}
		}
		return 0, err
	}
	s.request.Attempt = s.nextAttempt(hello.Features)
	// There is neither a scope nor a numbered attempt to send.
	if s.request == (Request{}) {
		return 0, nil
	}
	payload, err := ask(&s.request)
	if err != nil {
		return 0, err
	}
	var reply Reply
	if err := reply.Decode(payload); err != nil {
		return 0, err
	}
	s.request.Scope = reply.Scope
	return reply.Handle, nil
}

// Client is the Go client's connection, or a raw.Client.
type Client interface {
	Broker(context.Context) (protocol.HelloReply, error)
	Ask(ctx context.Context, op protocol.Opcode, key string, ask interface{ AppendTo([]byte) []byte }, answer interface{ Decode([]byte) error }) error
}

// Observe returns a context in which requests of op affect only what exists now. Call it before reading what the user
// is asked to confirm. name is the queue, schedule or group in the request's arguments, if it has one. With an older
// broker, and with an error, it returns ctx.
func Observe(ctx context.Context, c Client, op protocol.Opcode, key, name string) (context.Context, error) {
	return ObserveArgs(ctx, c, op, key, leadingArgs(op, name))
}

// ObserveArgs is Observe for a request whose rights depend on all of its arguments, as those of TOPIC_ALTER do.
func ObserveArgs(ctx context.Context, c Client, op protocol.Opcode, key string, args []byte) (context.Context, error) {
	hello, err := c.Broker(ctx)
	if err != nil || hello.Features&protocol.FeatureBind == 0 {
		return ctx, err
	}
	var reply Reply
	if err := c.Ask(ctx, protocol.OpBind, key, &Request{Opcode: op, Args: string(args)}, &reply); err != nil {
		return ctx, err
	}
	s, err := reply.scope(op)
	if err != nil {
		return ctx, err
	}
	s.Confirmed = true
	return With(ctx, s), nil
}

// leadingArgs builds the start of the arguments of a request op that names a queue, schedule or group, for all
// partitions. Observe needs no more, because BIND and its authorization read only that much.
func leadingArgs(op protocol.Opcode, name string) (args []byte) {
	if op == protocol.OpSubscriptionCreate {
		return (&protocol.SubscriptionSpec{Name: name}).AppendTo(nil)
	}
	if startsWithPartition(op) {
		args = binary.BigEndian.AppendUint32(args, protocol.AllPartitions)
	}
	return protocol.AppendStr(args, name)
}
