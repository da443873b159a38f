package cluster_test

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/cluster"
	"github.com/millrace-mq/millrace/internal/cluster/peer"
	"github.com/millrace-mq/millrace/internal/testenv/clustertest"
	"github.com/millrace-mq/millrace/storage/sealed"
)

func TestRelease050IsKeptOutOnceTheUpgradeIsComplete(t *testing.T) {
	upgrading(t, func(t *testing.T, c *clustertest.Cluster, restart func(peer.Build, ...*clustertest.Node)) {
		requireRefused := func(refused bool) {
			t.Helper()
			for _, n := range c.Nodes {
				for _, name := range []string{"CLUSTER", "CLUSTER.prev"} {
					_, _, err := sealed.Read(n.Disk, name, "cluster", 2)
					require.Equal(t, refused, errors.Is(err, sealed.ErrNewer), "node %d: %v", n.Index, err)
				}
			}
		}
		restart(peer.Build{Level: 5, Hold: 4}, c.Nodes...)
		requireRefused(false)
		restart(newBuild, c.Nodes...)
		requireRefused(true)
		restart(newBuild, c.NewNode())
		requireRefused(true)

		// This stands for a member that was down when the upgrade completed, and so has the older format.
		first, old := c.Nodes[0], c.Nodes[2]
		_, err := first.Client().NewTransactionalProducer(t.Context(), "billing")
		require.NoError(t, err)
		restart(peer.Build{Level: 4}, old)
		require.False(t, old.Member.CaughtUp())
		require.Equal(t, newBuild.Level, first.Member.Level())
		restart(newBuild, old)
		require.True(t, old.Member.CaughtUp())
	})
}

func TestAnOlderReleaseJoinsOnlyUntilTheUpgradeIsComplete(t *testing.T) {
	for _, test := range []struct {
		members  peer.Build
		joining  meta.Level
		admitted bool
	}{
		{peer.Build{Level: 6, Hold: 5}, 5, true},
		{peer.Build{Level: 6}, 5, false},
		{peer.Build{Level: 7, Hold: 6}, 6, true},
		{peer.Build{Level: 7}, 6, false},
		{peer.Build{Level: 8, Hold: 7}, 7, true},
		{peer.Build{Level: 8}, 7, false},
		{peer.Build{Level: 9, Hold: 8}, 8, true},
		{peer.Build{Level: 9}, 8, false},
	} {
		next := test.members
		run(t, func(t *testing.T, c *clustertest.Cluster) {
			next = peer.Build{Level: test.joining}
			err := c.NewNode().TryStart()
			if test.admitted {
				require.NoError(t, err)
			} else {
				require.ErrorContains(t, err, "cannot read the data of this cluster")
			}
		}, clustertest.Options{Cluster: func(_ *clustertest.Node, o *cluster.Options) { o.Build = next }})
	}
}
