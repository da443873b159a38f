package cluster_test

import (
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/internal/releases"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestAHeldUpgradeReturnsToEachRelease(t *testing.T) {
	for _, version := range releases.Holdable() {
		t.Run(version, func(t *testing.T) {
			r, _ := releases.Find(version)
			released, held := peer.Build{Level: r.Level}, peer.Build{Level: meta.CurrentLevel, Hold: r.Level}
			upgrading(t, func(t *testing.T, c *clustertest.Cluster, restart func(peer.Build, ...*clustertest.Node)) {
				for range 2 { // the second round begins with the rollback
					restart(released, c.Nodes...)
					restart(held, c.Nodes...)
					requireUpgrade(t, adminwire.UpgradeHeld, true, c.Nodes...)
					for _, n := range c.Nodes {
						require.Equal(t, version, n.Status("").PreviousRelease)
						require.NoError(t, n.Member.RequireLevel(r.Level))
						require.ErrorContains(t, n.Member.RequireLevel(r.Level+1), "release "+version+" does not support this")
					}
				}
				restart(newBuild, c.Nodes...)
				requireUpgrade(t, adminwire.UpgradeComplete, false, c.Nodes...)
				require.NoError(t, c.Nodes[0].Member.RequireLevel(meta.CurrentLevel))
			})
		})
	}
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
