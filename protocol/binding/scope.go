package binding

import (
	"context"
	"encoding/base64"
	"fmt"
	"math"

	"github.com/millrace-mq/millrace/protocol"
)

// Any is an ID, version or end that sets no limit, for example because its node is too old to report it.
const Any uint64 = math.MaxUint64

// Scope is what existed when a request was issued. The checks of a nil Scope allow everything.
//
//wire:part unlisted
type Scope struct {
	Opcode    protocol.Opcode
	Confirmed bool // it was taken for a confirmation, so unknown ends are never filled in
	Topic     uint64
	Version   uint64 // see Versioned; 0 = it did not exist
	Ends      []End  `wire:"max=protocol.MaxPartitions"` // by partition

	Attempt Attempt `wire:"-"` // of the request; String leaves it out
}

// WithAttempt returns a copy of s that also carries the attempt a, so that one context value brings both to the place
// of the change. A nil s becomes a Scope that sets no limit. Without an attempt, s is returned as it is.
func (s *Scope) WithAttempt(a Attempt) *Scope {
	if a.Request == 0 {
		return s
	}
	numbered := Scope{Topic: Any, Version: Any}
	if s != nil {
		numbered = *s
	}
	numbered.Attempt = a
	return &numbered
}

// AttemptOf returns the attempt that a broker executes in ctx, or the zero value.
func AttemptOf(ctx context.Context) Attempt {
	if s := From(ctx); s != nil {
		return s.Attempt
	}
	return Attempt{}
}

// End is where a partition ended.
type End struct {
	Known  bool
	Offset uint64
	Index  uint64 // limits the tickets of delayed messages
}

// Limit returns the highest offset that the position p could have meant when the partition ended at e. A bound request
// must not reach further, or it would affect newer messages. For "the last N messages" that is N before the end, and
// otherwise the end itself.
func (e End) Limit(p protocol.Position) uint64 {
	if p.Kind == protocol.PositionLast {
		return e.Offset - min(e.Offset, p.Value)
	}
	return e.Offset
}

// Unlimited is the End that sets no limit.
var Unlimited = End{true, Any, Any}

type contextKey struct{}

// With returns a context that carries s, which may be nil.
func With(ctx context.Context, s *Scope) context.Context {
	if s == nil {
		return ctx
	}
	return context.WithValue(ctx, contextKey{}, s)
}

// Without returns a context that has no Scope, for requests about something else.
func Without(ctx context.Context) context.Context {
	return context.WithValue(ctx, contextKey{}, (*Scope)(nil))
}

// From returns the Scope of a context, or nil.
func From(ctx context.Context) *Scope {
	s, _ := ctx.Value(contextKey{}).(*Scope)
	return s
}

// CheckTopic refuses a topic that was created after the request was issued.
func (s *Scope) CheckTopic(name string, id uint64) error {
	if s == nil || s.Topic == Any || s.Topic == id {
		return nil
	}
	if s.Confirmed { // the caller supplied it, and it holds no name that would tell the two cases apart
		return s.refuse(protocol.Fenced, "the binding is for another topic, or %s was deleted and created again", name)
	}
	return s.refuse(protocol.UnknownTopic, "topic %s was deleted and created again", name)
}

// CheckVersion refuses the request if what it names has another version now. Version 0 passes, because there is
// nothing to lose.
func (s *Scope) CheckVersion(name string, version uint64) error {
	if s == nil || s.Version == Any || s.Version == version || version == 0 {
		return nil
	}
	switch Rules[s.Opcode].Version {
	case Queue:
		if s.Confirmed {
			return s.refuse(protocol.Fenced, "the binding is for another queue, or %q was created again", name)
		}
		return s.refuse(protocol.UnknownSubscription, "queue %q was created again", name)
	case Schema:
		return s.refuse(protocol.Fenced, "the schema of %s was changed", name)
	case Schedule:
		return s.refuse(protocol.Fenced, "schedule %q was changed", name)
	}
	return s.refuse(protocol.Fenced, "the offsets of group %q changed", name)
}

// End returns where a partition ended when the request was issued, which limits what the request may remove or skip.
// Without a scope there is no limit, and a partition that was added later counts as empty. If the end could not be read
// then, the request is refused for that partition.
func (s *Scope) End(partition uint32) (End, error) {
	switch {
	case s == nil || s.Opcode == 0:
		return Unlimited, nil
	case uint64(partition) >= uint64(len(s.Ends)):
		return End{Known: true}, nil
	case !s.Ends[partition].Known:
		return End{}, s.refuse(protocol.NoQuorum, "partition %s only became available", fmt.Sprint(partition))
	}
	return s.Ends[partition], nil
}

// refuse returns the error for a request whose target has changed since it was issued. An ordinary request gets code,
// the error that it would have got a moment earlier, which its caller already handles. A request that a user has
// confirmed gets FENCED, because the user must be asked again.
func (s *Scope) refuse(code protocol.Code, format, name string) error {
	if s.Confirmed {
		code = protocol.Fenced
	}
	return &protocol.Error{Code: code, Detail: fmt.Sprintf(format, name) + " after the request was issued, and the request was not applied",
		Hint: "check the present state before you repeat it"}
}

// String encodes the Scope as URL-safe text. That of a Scope that is nil or has only an attempt is empty.
func (s *Scope) String() string {
	if s == nil || s.Opcode == 0 {
		return ""
	}
	return base64.RawURLEncoding.EncodeToString(s.appendTo(nil))
}

// Parse reverses String for a Scope of op.
func Parse(op protocol.Opcode, text string) (*Scope, error) {
	if text == "" {
		return nil, nil
	}
	b, err := base64.RawURLEncoding.DecodeString(text)
	f := protocol.FieldsOf(b)
	s := new(Scope)
	s.decode(&f)
	if err != nil || f.Done("scope") != nil || s.Opcode != op {
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "the binding is malformed, or belongs to another operation"}
	}
	return s, nil
}

// ParseReply returns the Scope in an encoded Reply.
func ParseReply(op protocol.Opcode, payload []byte) (*Scope, error) {
	var reply Reply
	if err := reply.Decode(payload); err != nil {
		return nil, err
	}
	return reply.scope(op)
}

func (m *Reply) scope(op protocol.Opcode) (*Scope, error) {
	if m.Scope == "" {
		return nil, &protocol.Error{Code: protocol.BadFrame, Detail: "BIND: the response has no scope"}
	}
	return Parse(op, m.Scope)
}
