package clusterapi

import (
	"context"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
)

// Logins are the logins that hold on every node. When a change returns, the nodes that this one reaches have it.
type Logins interface {
	// AddLogin fails with protocol.Unsupported unless every member is known to have a version that stores logins.
	AddLogin(ctx context.Context, l meta.Login, now int64) error
	RemoveLogin(ctx context.Context, id string) error
	// Sync brings this node's copy up to date.
	Sync(ctx context.Context) error
	// CaughtUp reports whether Sync has succeeded since this node started. Until then its copy may hold ended logins.
	CaughtUp() bool
	Login(id string) (meta.Login, bool) // from this node's copy; it does not wait
}
