package cluster_test

import (
	"context"
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// emptyNodes returns three nodes with empty disks, and their peer addresses.
func emptyNodes(t *testing.T) (c *clustertest.Cluster, list []string) {
	c = clustertest.New(t)
	for range 3 {
		l, err := memnet.Listen("127.0.0.1:0")
		require.NoError(t, err)
		c.NewNode().Peer = l.Addr().String()
		list = append(list, l.Addr().String())
		require.NoError(t, l.Close())
	}
	return c, list
}

// attempt is a running call of Bootstrap.
type attempt struct {
	result chan error // capacity 1
	stop   func()
}

func bootstrap(t *testing.T, n *clustertest.Node, list ...string) *attempt {
	l, err := memnet.Listen(n.Peer)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	a := &attempt{result: make(chan error, 1), stop: func() { cancel(); <-ended }}
	o := cluster.Options{Disk: n.Disk, Peer: n.Peer, Seeds: list, Dial: func(ctx context.Context, addr string) (net.Conn, error) { return memnet.Dial(ctx, "tcp", addr) }}
	go func() {
		defer close(ended)
		a.result <- cluster.Bootstrap(ctx, o, l, func() error { return nil })
	}()
	t.Cleanup(a.stop)
	return a
}

func (a *attempt) wait(c *clustertest.Cluster) error {
	c.Await("Bootstrap to return", func() bool { return len(a.result) > 0 })
	return <-a.result
}

// requireWaiting lets several rounds pass, and requires that no attempt has ended.
func requireWaiting(t *testing.T, attempts ...*attempt) {
	t.Helper()
	testenv.Sleep(20 * time.Second)
	for _, a := range attempts {
		require.Empty(t, a.result)
	}
}

// bootstrapAll starts the nodes in an order, and returns once they are one cluster.
func bootstrapAll(t *testing.T, order ...int) (*clustertest.Cluster, []string) {
	c, list := emptyNodes(t)
	attempts := make([]*attempt, len(order))
	for i, node := range order {
		for _, earlier := range order[:i] {
			requireWaiting(t, attempts[earlier])
		}
		attempts[node] = bootstrap(t, c.Nodes[node], list...)
	}
	for i, n := range c.Nodes {
		require.NoError(t, attempts[i].wait(c))
		n.Start()
		require.EqualValues(t, c.Nodes[0].Member.Self(), n.Member.ID())
	}
	c.Settle()
	return c, list
}

func TestBootstrapFoundsOneClusterInAnyOrder(t *testing.T) {
	for _, order := range [][]int{{0, 1, 2}, {0, 2, 1}, {1, 0, 2}, {1, 2, 0}, {2, 0, 1}, {2, 1, 0}} {
		t.Run(fmt.Sprint(order), func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				c, _ := bootstrapAll(t, order...)
				require.Len(t, c.Nodes[2].Status("").Nodes, 3)
			})
		})
	}
}

func TestFounderThatLostItsDiskFoundsNoSecondCluster(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, list := bootstrapAll(t, 0, 1, 2)
		for _, n := range c.Nodes {
			n.Kill()
		}
		c.Nodes[0].Disk = vfs.NewMem()
		founder := bootstrap(t, c.Nodes[0], list...)
		requireWaiting(t, founder)

		// A second empty node is not enough while the third is down, or is a member without a quorum.
		kept := c.Nodes[1].Disk
		c.Nodes[1].Disk = vfs.NewMem()
		second := bootstrap(t, c.Nodes[1], list...)
		requireWaiting(t, founder, second)
		c.Nodes[2].Start()
		requireWaiting(t, founder, second)

		second.stop()
		c.Nodes[1].Disk = kept
		c.Nodes[1].Start()
		require.NoError(t, founder.wait(c))
		c.Nodes[0].Start()
		require.Equal(t, c.Nodes[1].Member.ID(), c.Nodes[0].Member.ID())
		awaitReplacement(c)
	})
}

func TestBootstrapIgnoresOldReports(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, list := emptyNodes(t)
		founder, second := bootstrap(t, c.Nodes[0], list...), bootstrap(t, c.Nodes[1], list...)
		requireWaiting(t, founder, second)
		second.stop()
		requireWaiting(t, founder)
		requireWaiting(t, founder, bootstrap(t, c.Nodes[2], list...))
	})
}

func TestNodesWithDifferentListsFoundNothing(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, list := emptyNodes(t)
		requireWaiting(t, bootstrap(t, c.Nodes[0], list...), bootstrap(t, c.Nodes[1], list[1], list[0], list[2]), bootstrap(t, c.Nodes[2], list...))
	})
}

func TestBootstrapRefusesANodeThatIsNotListed(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, list := emptyNodes(t)
		require.ErrorContains(t, bootstrap(t, c.Nodes[0], list[1:]...).wait(c), list[0]+" is not in cluster.join")
	})
}
