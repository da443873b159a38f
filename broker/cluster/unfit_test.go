package cluster_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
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
		for _, r := range c.Nodes[0].Status("t").Partitions[0].Replicas {
			require.Equal(t, r.Client == c.Nodes[2].Addr, r.DiskFull)
		}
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

// The follower's first flush ends soon enough for it to keep pace, and its second one hangs.
func TestFollowerThatLacksAnAcknowledgedMessageIsNotSynced(t *testing.T) {
	var flush atomic.Pointer[func()]
	fault := func(n *clustertest.Node, op vfs.Op) error {
		if wait := flush.Load(); wait != nil && n.Index == 2 && op.Kind == vfs.OpSync {
			(*wait)()
		}
		return nil
	}
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		create(t, c.Client(), "orders", 1)
		c.Settle()
		c.Transfer("orders", 0, c.Nodes[0])
		cl := c.Client()
		publish(t, cl, "orders", 0, 1)
		c.Settle()
		healed := make(chan struct{})
		defer close(healed)
		flush.Store(new(func() { <-time.After(190 * time.Millisecond) }))
		publish(t, cl, "orders", 1, 2)
		testenv.Sleep(10 * time.Millisecond)
		flush.Store(new(func() { <-healed }))
		publish(t, cl, "orders", 2, 3)
		require.ErrorContains(t, c.Nodes[2].Member.Synced(t.Context()), "1 replica on this node is not in sync")
	}, clustertest.Options{Fault: fault})
}
