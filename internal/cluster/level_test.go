package cluster_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/cluster"
	"github.com/millrace-mq/millrace/internal/cluster/peer"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/internal/testenv/clustertest"
	"github.com/millrace-mq/millrace/protocol"
)

func TestNewCommandsWaitUntilEveryNodeIsUpgraded(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		last := peer.Build{Release: "old"}
		c := clustertest.Start(t, clustertest.Options{Cluster: func(n *clustertest.Node, o *cluster.Options) {
			if n.Index == 2 {
				o.Build = last
			}
		}})
		first, old := c.Nodes[0], c.Nodes[2]
		create(t, c.Client(), "orders", 1)
		require.Equal(t, "old", first.Status("").Nodes[2].Version)
		id, p := placementOf(t, first, "orders")
		err := first.Member.Propose(t.Context(), meta.Command{Reassign: []meta.Move{{PartitionID: id, Version: p.Version, Nodes: idsOf(first)}}})
		require.ErrorIs(t, err, protocol.Unsupported)
		require.ErrorContains(t, err, old.Addr)

		old.Stop()
		last = peer.Build{Release: "new", Level: meta.CurrentLevel}
		old.Start()
		c.Settle()
		require.Equal(t, "new", first.Status("").Nodes[2].Version)
		reassign(t, first, "orders", meta.Move{Nodes: idsOf(first)})
		awaitMoved(c, "orders")
	})
}
