package cluster_test

import (
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/base/releases"
	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/cluster/peer"
	"github.com/millrace-mq/millrace/internal/message/clusterinfo"
	"github.com/millrace-mq/millrace/internal/testenv/clustertest"
	"github.com/millrace-mq/millrace/storage/vfs"
)

var (
	build040  = peer.Build{Level: 3}
	heldAt040 = peer.Build{Level: meta.CurrentLevel, Hold: build040.Level}
)

func requireHeldAt040(t *testing.T, nodes ...*clustertest.Node) {
	t.Helper()
	requireUpgrade(t, clusterinfo.UpgradeHeld, true, nodes...)
	for _, n := range nodes {
		require.Equal(t, "0.4.0", n.Status("").PreviousRelease)
		require.NoError(t, useNewFeature(n))
		require.ErrorContains(t, n.Member.RequireLevel(build040.Level+1), "release 0.4.0 does not support this")
	}
}

func TestAHeldUpgradeReturnsToEachRelease(t *testing.T) {
	for _, version := range releases.Holdable() {
		t.Run(version, func(t *testing.T) {
			r, _ := releases.Find(version)
			released, held := peer.Build{Level: r.Level}, peer.Build{Level: meta.CurrentLevel, Hold: r.Level}
			upgrading(t, func(t *testing.T, c *clustertest.Cluster, restart func(peer.Build, ...*clustertest.Node)) {
				for range 2 { // the second round begins with the rollback
					restart(released, c.Nodes...)
					restart(held, c.Nodes...)
					requireUpgrade(t, clusterinfo.UpgradeHeld, true, c.Nodes...)
					for _, n := range c.Nodes {
						require.Equal(t, version, n.Status("").PreviousRelease)
						require.NoError(t, n.Member.RequireLevel(r.Level))
						require.ErrorContains(t, n.Member.RequireLevel(r.Level+1), "release "+version+" does not support this")
					}
				}
				restart(newBuild, c.Nodes...)
				requireUpgrade(t, clusterinfo.UpgradeComplete, false, c.Nodes...)
				require.NoError(t, c.Nodes[0].Member.RequireLevel(meta.CurrentLevel))
			})
		})
	}
}

func TestAnUpgradeThatSkipsAReleaseWaitsForAMemberThatIsDown(t *testing.T) {
	upgrading(t, func(t *testing.T, c *clustertest.Cluster, restart func(peer.Build, ...*clustertest.Node)) {
		first, absent := c.Nodes[0], c.Nodes[2]
		absent.Stop()
		restart(newBuild, c.Nodes[:2]...)
		require.ErrorContains(t, useNewFeature(first), absent.Addr+" is down")
		require.Error(t, first.Member.RequireLevel(build040.Level))
		require.Equal(t, "0.3.0", first.Status("").PreviousRelease)

		restart(build040, absent)
		absent.Stop()
		restart(newBuild, c.Nodes[:2]...)
		require.NoError(t, useNewFeature(first))
		require.ErrorContains(t, first.Member.RequireLevel(meta.CurrentLevel), absent.Addr+" is down")
		requireUpgrade(t, clusterinfo.UpgradeRolling, true, first)
		require.Equal(t, "0.4.0", first.Status("").PreviousRelease)
	})
}

func TestAHoldMovesForwardButNotBack(t *testing.T) {
	upgrading(t, func(t *testing.T, c *clustertest.Cluster, restart func(peer.Build, ...*clustertest.Node)) {
		first, last := c.Nodes[0], c.Nodes[2]
		restart(heldAt040, c.Nodes[:2]...)
		require.ErrorContains(t, useNewFeature(first), last.Addr+" runs a version", "the hold is not the reason")
		require.Equal(t, "0.4.0", first.Status("").PreviousRelease, "nothing keeps the way back to 0.3.0")

		restart(heldBuild, last)
		require.ErrorContains(t, useNewFeature(first), "held on node "+last.Addr+", and release 0.3.0")
		require.Equal(t, "0.3.0", first.Status("").PreviousRelease)

		restart(heldAt040, last)
		requireHeldAt040(t, c.Nodes...)
		restart(heldBuild, c.Nodes...)
		requireHeldAt040(t, c.Nodes...)
	})
}

func TestANodeLearnsOfAnIntermediateLevelThatItMissed(t *testing.T) {
	upgrading(t, func(t *testing.T, c *clustertest.Cluster, restart func(peer.Build, ...*clustertest.Node)) {
		away := c.Nodes[0]
		restart(build040, c.Nodes[:2]...)
		away.Kill()
		restart(build040, c.Nodes[2])
		restart(heldBuild, away)
		requireHeldAt040(t, away)
	})
}

func TestALevelIsUsedOnlyOnceItIsOnDisk(t *testing.T) {
	var failing atomic.Bool
	fault := func(n *clustertest.Node, op vfs.Op) error {
		if failing.Load() && n.Index == 0 && strings.Contains(op.Name, "CLUSTER") {
			return syscall.EIO
		}
		return nil
	}
	upgradingWith(t, fault, func(t *testing.T, c *clustertest.Cluster, restart func(peer.Build, ...*clustertest.Node)) {
		first := c.Nodes[0]
		restart(newBuild, c.Nodes[:2]...)
		failing.Store(true)
		restart(newBuild, c.Nodes[2])
		require.Equal(t, meta.CurrentLevel, c.Nodes[1].Member.Level())
		require.Equal(t, oldBuild.Level, first.Member.Level())
		require.ErrorContains(t, useNewFeature(first), "has not yet recorded")

		failing.Store(false)
		time.Sleep(10 * time.Second)
		require.Equal(t, meta.CurrentLevel, first.Member.Level())
		require.NoError(t, useNewFeature(first))
	})
}
