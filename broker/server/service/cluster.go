package service

import (
	"context"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/internal/releases"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/binding"
)

// Cluster is what the handlers need from the cluster.
type Cluster interface {
	adminwire.Admin

	// Supersede records an attempt in the metadata, which then refuses the earlier ones of its request.
	Supersede(ctx context.Context, a binding.Attempt) error
	// Superseded reports whether this node's copy of the metadata has a later attempt.
	Superseded(a binding.Attempt) bool
	// ChangeAccess is guard.Guard.Change on behalf of the attempt of ctx.
	ChangeAccess(ctx context.Context, change func(*auth.Table) (*auth.Table, error)) error

	// CountReplicas returns a function that describes the partitions of a topic, or returns nil if it does not exist.
	CountReplicas(ctx context.Context) func(topic string) []adminwire.ReplicaCount
}

var _ = serve(protocol.OpClusterStatus, func(c *call, m *adminwire.StatusRequest) (Reply, error) {
	if c.Cluster == nil {
		refusal := *adminwire.ErrStandalone
		refusal.Detail += " (upgrade: " + c.Broker.UpgradeState().Describe(releases.At(c.Broker.Level()).Version) + ")"
		return nil, &refusal
	}
	return c.Cluster.Status(c.ctx, c.key, m.From, func(topic string) bool { return c.may(protocol.RightDescribe, access.ResourceTopic, topic) })
})

var _ = serve(protocol.OpClusterVerify, func(c *call, m *adminwire.VerifyRequest) (Reply, error) {
	if c.Cluster == nil {
		return nil, adminwire.ErrStandalone
	}
	return c.Cluster.Verify(c.ctx, c.key, m)
})

var _ = serve(protocol.OpClusterChange, func(c *call, m *adminwire.Change) (Reply, error) {
	if c.Cluster == nil {
		return nil, adminwire.ErrStandalone
	}
	return c.Cluster.Change(c.ctx, c.key, m)
})

var _ = serve(protocol.OpClusterTransfer, func(c *call, m *adminwire.Transfer) (Reply, error) {
	if c.Cluster == nil {
		return nil, adminwire.ErrStandalone
	}
	return nil, c.Cluster.Transfer(c.ctx, c.key, m)
})
