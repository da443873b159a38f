package cluster_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestFinishedChangesCanBeRepeated(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		create(t, c.Client(), "orders", 1, setting(protocol.SettingReplicas, 1))
		gone := c.Leader("orders", 0)
		heir, other, id := c.Others(gone)[0], c.Others(gone)[1], gone.Member.Self().String()
		ask := func(m adminwire.Change) error { return change(t, heir.Client(), "orders", m) }
		move := adminwire.Change{Action: adminwire.Move, Node: gone.Addr, To: heir.Addr}
		stranger := adminwire.Change{Action: adminwire.Remove, Node: "stranger:7656"}
		require.ErrorContains(t, ask(stranger), "is not a member")
		require.NoError(t, ask(move))
		awaitMoved(c, "orders")
		require.NoError(t, ask(move))
		require.NoError(t, ask(adminwire.Change{Action: adminwire.Remove, Node: gone.Addr}))
		awaitRemoval(c, gone)
		require.ErrorContains(t, ask(stranger), "is not a member")

		for range 2 {
			for _, name := range []string{gone.Addr, gone.Peer, id} {
				require.NoError(t, ask(adminwire.Change{Action: adminwire.Remove, Node: name}))
				require.Error(t, ask(adminwire.Change{Action: adminwire.CancelRemove, Node: name}))
			}
			require.NoError(t, ask(move))
			require.ErrorContains(t, ask(adminwire.Change{Action: adminwire.Move, Node: gone.Addr, To: other.Addr}), "is not a member")
			require.ErrorContains(t, ask(stranger), "is not a member")
			heir.Stop()
			heir.Start()
			c.Settle()
		}
	}, clustertest.Options{Nodes: 4})
}
