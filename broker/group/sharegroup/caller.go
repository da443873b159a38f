package sharegroup

import (
	"context"

	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/server/gate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

type gateKey struct{}

// WithGate returns a context that subjects a request to the rights of a connection's user; nil = no authentication. The
// signature of coordinator.Groups.Call is released, and has no other place for it.
func WithGate(ctx context.Context, g *gate.Gate) context.Context {
	return context.WithValue(ctx, gateKey{}, g)
}

// Require returns a denial, and audits it, unless the user of a context from WithGate has a right.
func Require(ctx context.Context, q *kafkawire.GroupCall, right protocol.Right, on access.Resource, name string) error {
	return callerOf(ctx, q).require(right, on, name)
}

// caller is the sender of a request.
type caller struct {
	gate *gate.Gate // nil = it has all rights
	user string
	verb kafkawire.Verb
}

func callerOf(ctx context.Context, q *kafkawire.GroupCall) caller {
	g, _ := ctx.Value(gateKey{}).(*gate.Gate)
	return caller{gate: g, user: q.User, verb: q.Verb}
}

func (c caller) may(right protocol.Right, on access.Resource, name string) bool {
	return c.gate == nil || c.gate.View().Allows(on, name, right)
}

// require returns a denial, and audits it, unless the user has the right on all names.
func (c caller) require(right protocol.Right, on access.Resource, names ...string) error {
	for _, name := range names {
		if !c.may(right, on, name) {
			return c.gate.Denied(string(c.verb), right, on, name)
		}
	}
	return nil
}

// audit records that the request has changed a group.
func (c caller) audit(group, detail string) {
	if c.gate != nil {
		c.gate.Audit(guard.AuditChanged, string(c.verb), "group "+group, detail)
	}
}
