package cluster_test

import (
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestRestartedNodeIsSyncedOnlyOnceItHasCaughtUp(t *testing.T) {
	var full atomic.Bool
	fault := func(n *clustertest.Node, op vfs.Op) error {
		if full.Load() && n.Index == 2 && (op.Kind == vfs.OpWrite || op.Kind == vfs.OpWritev) && strings.Contains(op.Name, "orders") {
			return syscall.ENOSPC
		}
		return nil
	}
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		cl, n := c.Nodes[0].Client(), c.Nodes[2]
		create(t, cl, "orders", 1)
		c.Settle()
		require.NoError(t, n.Member.Synced(t.Context()))

		n.Stop()
		publish(t, cl, "orders", 0, 10)
		c.Settle()
		require.NoError(t, c.Nodes[0].Member.Synced(t.Context()), "another node's absence does not count")

		n.Isolate()
		n.Start()
		require.ErrorContains(t, n.Member.Synced(t.Context()), "no leader that this node can reach")
		full.Store(true)
		c.Heal()
		testenv.Sleep(20 * time.Second)
		require.ErrorContains(t, n.Member.Synced(t.Context()), "1 replica on this node is not in sync")

		full.Store(false)
		c.Await("the node to catch up", func() bool { return n.Member.Synced(t.Context()) == nil })
		require.NoError(t, c.Nodes[0].Member.Restartable(t.Context()))
	}, clustertest.Options{Fault: fault})
}

func TestWipedNodeIsSyncedOnlyOnceItsPredecessorIsGone(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		create(t, c.Client(), "orders", 3)
		c.Settle()
		n := c.Nodes[2]
		n.Kill()
		n.Disk = vfs.NewMem()
		n.Start()
		c.Await("the new node to be in sync", func() bool { return n.Member.Synced(t.Context()) == nil })
		require.Len(t, n.Member.Nodes(), len(c.Nodes))
	})
}

func TestAMoveToADeadNodeDelaysAReplacement(t *testing.T) {
	for _, remedy := range []string{"start", "remove"} {
		t.Run(remedy, func(t *testing.T) {
			run(t, func(t *testing.T, c *clustertest.Cluster) {
				create(t, c.Client(), "orders", 1)
				publish(t, c.Client(), "orders", 0, 20)
				c.Settle()
				var holders, canSpare []*clustertest.Node
				for _, n := range c.Nodes {
					if storesFirst(n, "orders") {
						holders = append(holders, n)
					} else {
						canSpare = append(canSpare, n)
					}
				}
				dead, stays, wiped := canSpare[0], holders[1], holders[2]
				target, old := idsOf(dead, stays, wiped), wiped.Member.Self().String()
				dead.Kill()
				c.Settle()
				reassign(t, stays, "orders", meta.Move{Nodes: target})
				wiped.Kill()
				wiped.Disk = vfs.NewMem()
				wiped.Start()
				testenv.Sleep(10 * time.Second)
				require.ErrorContains(t, wiped.Member.Synced(t.Context()), "millrace cluster remove "+old)

				if remedy == "start" {
					dead.Start()
				} else {
					require.NoError(t, change(t, stays.Client(), "", adminwire.Change{Action: adminwire.Remove, Node: old}))
				}
				c.Await("the new node to be in sync", func() bool { return wiped.Member.Synced(t.Context()) == nil })
				require.Equal(t, numbers(0, 20), read(t, wiped.Client(), "orders"))
			}, clustertest.Options{Nodes: 5})
		})
	}
}
