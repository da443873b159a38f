package cluster_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/meta"
	"github.com/millrace-mq/millrace/internal/testenv/clustertest"
	"github.com/millrace-mq/millrace/protocol"
)

func TestReplicasShrinkToAnUnfitNode(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		create(t, c.Client(), "orders", 1, setting(protocol.SettingReplicas, 3))
		publish(t, c.Client(), "orders", 0, 10)
		leader := c.Leader("orders", 0)
		full := c.Others(leader)[0]
		fillDisk(full)
		reassign(t, leader, "orders", meta.Move{Nodes: idsOf(full)})
		awaitMoved(c, "orders")
		require.Same(t, full, c.Leader("orders", 0))
		require.Equal(t, numbers(0, 10), read(t, c.Client(), "orders"))
	})
}
