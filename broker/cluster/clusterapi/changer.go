package clusterapi

import (
	"context"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/protocol/binding"
)

// Changer is a member of a cluster that keeps the late attempts of a repeated change from taking effect.
type Changer interface {
	// Supersede records an attempt in the metadata, which then refuses the earlier ones of its request.
	Supersede(ctx context.Context, a binding.Attempt) error
	// Superseded reports whether this node's copy of the metadata has a later attempt.
	Superseded(a binding.Attempt) bool
	// ChangeAccess is guard.Guard.Change on behalf of the attempt of ctx.
	ChangeAccess(ctx context.Context, change func(*auth.Table) (*auth.Table, error)) error
}
