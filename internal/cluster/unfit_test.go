package cluster_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/meta"
	"github.com/millrace-mq/millrace/internal/testenv"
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

func TestRestartDoesNotRelyOnAFullNode(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		createLedBy(t, c, c.Nodes[0])
		fillDisk(c.Nodes[2])
		require.ErrorContains(t, c.Nodes[0].Member.Restartable(t.Context()), "3 partitions need this node")
		require.NoError(t, c.Nodes[2].Member.Restartable(t.Context()))
		fillDisk(c.Nodes...)
		c.Settle()
		require.NoError(t, c.Nodes[0].Member.Restartable(t.Context()), "full nodes can be restarted to enlarge their disks")
	})
}

func TestFullNodeTakesNoLeadershipWhenItStarts(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		createLedBy(t, c, c.Nodes[0])
		fillDisk(c.Nodes[1:]...)
		fillDisk(c.Nodes[0])
		c.Nodes[2].Kill()
		testenv.Sleep(time.Second)
		c.Nodes[2].Start()
		testenv.Sleep(3 * time.Second)
		require.Zero(t, counterOf("cluster_leader_changes", c.Nodes[2]))
	})
}
