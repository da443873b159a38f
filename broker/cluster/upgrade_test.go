package cluster_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

var (
	oldBuild  = peer.Build{Level: meta.BaseLevel}
	heldBuild = peer.Build{Level: meta.CurrentLevel, Hold: meta.BaseLevel}
	newBuild  = peer.Build{Level: meta.CurrentLevel}
)

// upgrading runs a test on a cluster of release 0.10.0 with the topic orders.
func upgrading(t *testing.T, test func(t *testing.T, c *clustertest.Cluster, restart func(peer.Build, ...*clustertest.Node))) {
	upgradingWith(t, nil, test)
}

func upgradingWith(t *testing.T, fault func(*clustertest.Node, vfs.Op) error, test func(*testing.T, *clustertest.Cluster, func(peer.Build, ...*clustertest.Node))) {
	next := oldBuild
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		create(t, c.Client(), "orders", 1)
		test(t, c, func(b peer.Build, nodes ...*clustertest.Node) {
			next = b
			for _, n := range nodes {
				if n.Running() {
					n.Kill()
				}
				n.Start()
				time.Sleep(10 * time.Second)
			}
		})
	}, clustertest.Options{Fault: fault, Cluster: func(_ *clustertest.Node, o *cluster.Options) { o.Build = next }})
}

func useNewFeature(n *clustertest.Node) error { return n.Member.RequireLevel(meta.CurrentLevel) }

func requireUpgrade(t *testing.T, state adminwire.UpgradeState, canReturn bool, nodes ...*clustertest.Node) {
	t.Helper()
	for _, n := range nodes {
		s := n.Status("")
		require.Equal(t, string(state), s.Upgrade, "node %d", n.Index)
		require.Equal(t, &canReturn, s.CanReturn)
	}
}

func TestAnUpgradeIsHeldUntilTheLastNodeLetsGo(t *testing.T) {
	upgrading(t, func(t *testing.T, c *clustertest.Cluster, restart func(peer.Build, ...*clustertest.Node)) {
		first, last := c.Nodes[0], c.Nodes[2]
		restart(newBuild, c.Nodes[:2]...)
		last.Stop()
		c.Settle()
		requireUpgrade(t, adminwire.UpgradeRolling, true, first)
		require.ErrorContains(t, useNewFeature(first), last.Addr+" runs a version", "an old node counts while it is down")

		restart(heldBuild, last)
		requireUpgrade(t, adminwire.UpgradeHeld, true, c.Nodes...)
		for _, n := range c.Nodes {
			require.Equal(t, meta.BaseLevel, n.Member.Level())
			require.ErrorContains(t, useNewFeature(n), "the upgrade is held on node "+last.Addr)
		}
		last.Kill()
		restart(newBuild, c.Nodes[:2]...)
		require.ErrorContains(t, useNewFeature(first), last.Addr+" is down")

		restart(newBuild, last)
		requireUpgrade(t, adminwire.UpgradeComplete, false, c.Nodes...)
		require.NoError(t, useNewFeature(first))

		restart(heldBuild, c.Nodes...)
		restart(heldBuild, c.NewNode())
		requireUpgrade(t, adminwire.UpgradeComplete, false, c.Nodes...)
		require.NoError(t, useNewFeature(first), "a late hold turns nothing off")
	})
}

func TestANodeThatMissedTheEndOfAnUpgradePromisesNoWayBack(t *testing.T) {
	upgrading(t, func(t *testing.T, c *clustertest.Cluster, restart func(peer.Build, ...*clustertest.Node)) {
		away := c.Nodes[0]
		restart(newBuild, c.Nodes[:2]...)
		away.Isolate()
		restart(newBuild, c.Nodes[2])
		requireUpgrade(t, adminwire.UpgradeComplete, false, c.Nodes[1:]...)
		requireUpgrade(t, adminwire.UpgradeUnknown, false, away)

		away.Kill()
		c.Heal()
		restart(heldBuild, away)
		requireUpgrade(t, adminwire.UpgradeComplete, false, away)
		require.NoError(t, useNewFeature(away))
	})
}

func TestInitKeepsTheUpgradeStateOfAStandaloneBroker(t *testing.T) {
	for hold, want := range map[string]adminwire.UpgradeState{"0.10.0": adminwire.UpgradeHeld, "": adminwire.UpgradeComplete} {
		testenv.Run(t, func(t *testing.T) {
			c := clustertest.New(t, clustertest.Options{Cluster: func(_ *clustertest.Node, o *cluster.Options) { o.Build = heldBuild }})
			n, now := c.NewNode(), func() int64 { return time.Now().UnixNano() }
			b, err := broker.Open(broker.Options{FS: n.Disk, Now: now, UpgradeHold: hold})
			require.NoError(t, err)
			require.NoError(t, b.Close())
			_, _, err = cluster.Init(n.Disk, now, 3)
			require.NoError(t, err)
			n.Start()
			c.Settle()
			requireUpgrade(t, want, hold != "", n)
		})
	}
}

func TestRecoveryKeepsTheUpgradeState(t *testing.T) {
	for want, build := range map[adminwire.UpgradeState]peer.Build{adminwire.UpgradeHeld: heldBuild, adminwire.UpgradeComplete: newBuild} {
		upgrading(t, func(t *testing.T, c *clustertest.Cluster, restart func(peer.Build, ...*clustertest.Node)) {
			survivor, other := c.Nodes[0], c.Nodes[1]
			restart(build, survivor, other)
			survivor.Kill() // so only the other directory knows how the upgrade ended
			restart(build, c.Nodes[2])
			other.Kill()
			c.Nodes[2].Kill()
			_, err := cluster.Recover(t.Context(), recovery(c, survivor, other))
			require.NoError(t, err)
			restart(heldBuild, survivor)
			requireUpgrade(t, want, want == adminwire.UpgradeHeld, survivor)
		})
	}
}
