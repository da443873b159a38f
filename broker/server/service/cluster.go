package service

import (
	"github.com/millrace-mq/millrace/internal/releases"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/clusterinfo"
)

var _ = serve(protocol.OpClusterStatus, func(c *call, m *clusterinfo.StatusRequest) (Reply, error) {
	if c.Cluster == nil {
		refusal := *clusterinfo.ErrStandalone
		refusal.Detail += " (upgrade: " + c.Broker.UpgradeState().Describe(releases.At(c.Level()).Version) + ")"
		return nil, &refusal
	}
	return c.Cluster.Status(c.ctx, c.key, m.From, func(topic string) bool { return c.may(protocol.RightDescribe, access.ResourceTopic, topic) })
})

var _ = serve(protocol.OpClusterVerify, func(c *call, m *clusterinfo.VerifyRequest) (Reply, error) {
	if c.Cluster == nil {
		return nil, clusterinfo.ErrStandalone
	}
	return c.Cluster.Verify(c.ctx, c.key, m)
})

var _ = serve(protocol.OpClusterChange, func(c *call, m *clusterinfo.Change) (Reply, error) {
	if c.Cluster == nil {
		return nil, clusterinfo.ErrStandalone
	}
	return c.Cluster.Change(c.ctx, c.key, m)
})

var _ = serve(protocol.OpClusterTransfer, func(c *call, m *clusterinfo.Transfer) (Reply, error) {
	if c.Cluster == nil {
		return nil, clusterinfo.ErrStandalone
	}
	return nil, c.Cluster.Transfer(c.ctx, c.key, m)
})
