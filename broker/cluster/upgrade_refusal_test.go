package cluster_test

import (
	"regexp"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/tlstest"
)

// admits reports whether a release that reads CLUSTER up to a version can read either copy of it on a node.
func admits(n *clustertest.Node, newest int) bool {
	return sealed.EitherIsBelow(n.Disk, "CLUSTER", "cluster", newest+1)
}

// leaveAsRelease090 gives a stopped node the CLUSTER file that release 0.9.0 would have left.
func leaveAsRelease090(t *testing.T, n *clustertest.Node) {
	body, _, err := sealed.Read(n.Disk, "CLUSTER", "cluster", 7)
	require.NoError(t, err)
	body = regexp.MustCompile(`"(level|reached)":9`).ReplaceAll(body, []byte(`"$1":8`))
	for range 2 {
		require.NoError(t, sealed.Write(n.Disk, "CLUSTER", "cluster", 6, body))
	}
}

func TestTheLastReleaseIsKeptOutOnceTheUpgradeIsComplete(t *testing.T) {
	upgrading(t, func(t *testing.T, c *clustertest.Cluster, restart func(peer.Build, ...*clustertest.Node)) {
		requireAdmitted := func(want bool) {
			t.Helper()
			for _, n := range c.Nodes {
				require.Equal(t, want, admits(n, 7), "node %d", n.Index)
			}
		}
		restart(heldBuild, c.Nodes...)
		requireAdmitted(true)
		restart(newBuild, c.Nodes...)
		requireAdmitted(false)
		restart(newBuild, c.NewNode())
		requireAdmitted(false)
	})
}

func TestAnOldDirectoryIsUpgradedOnlyOnceAllOldNodesHaveStopped(t *testing.T) {
	next := oldBuild
	disagree := func(*cluster.Options) {}
	var changed []string
	var full atomic.Bool
	fault := func(n *clustertest.Node, op vfs.Op) error {
		if n.Index != 0 || op.Kind != vfs.OpCreate || !full.Load() {
			return nil
		}
		changed = append(changed, op.Name)
		return syscall.ENOSPC
	}
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		create(t, c.Client(), "orders", 1)
		first := c.Nodes[0]
		first.Stop()
		leaveAsRelease090(t, first)
		next = heldBuild
		full.Store(true)
		require.ErrorIs(t, first.TryStart(), cluster.ErrOldCluster)
		otherSecret := func() peer.Secrets { return peer.Secrets{First: []byte("one that the old nodes lack")} }
		for _, disagree = range []func(*cluster.Options){
			func(o *cluster.Options) { o.Secrets = otherSecret },
			func(o *cluster.Options) { o.TLS = tlstest.Config(t) },
			func(o *cluster.Options) { o.Auth = true },
		} {
			require.ErrorContains(t, first.TryStart(), "does not tell its release")
		}
		disagree = func(*cluster.Options) {}
		require.Empty(t, changed)

		for _, n := range c.Others(first) {
			n.Stop()
			leaveAsRelease090(t, n)
		}
		require.ErrorContains(t, first.TryStart(), "free some space")
		require.Equal(t, []string{"CLUSTER.tmp"}, changed)
		require.True(t, admits(first, 6))

		full.Store(false)
		for _, n := range c.Nodes {
			n.Start()
			require.False(t, admits(n, 6))
		}
		c.Settle()
		requireUpgrade(t, adminwire.UpgradeHeld, true, c.Nodes...)
	}, clustertest.Options{Fault: fault, Cluster: func(_ *clustertest.Node, o *cluster.Options) {
		o.Build = next
		disagree(o)
		if next == heldBuild {
			o.Seeds = nil // only the metadata log has the addresses
		}
	}})
}

func TestAMemberBelowTheBaseLevelIsRefused(t *testing.T) {
	upgrading(t, func(t *testing.T, c *clustertest.Cluster, restart func(peer.Build, ...*clustertest.Node)) {
		last := c.Nodes[2]
		for _, tooOld := range []peer.Build{{Level: meta.BaseLevel - 1}, {Level: meta.BaseLevel, Hold: meta.BaseLevel - 1}} {
			restart(tooOld, last)
			require.False(t, last.Member.CaughtUp())
			require.Equal(t, meta.BaseLevel, c.Nodes[0].Member.Level())
		}
		restart(oldBuild, last)
		require.True(t, last.Member.CaughtUp())
	})
}

func TestAnOlderReleaseJoinsOnlyUntilTheUpgradeIsComplete(t *testing.T) {
	for _, test := range []struct {
		members  peer.Build
		joining  meta.Level
		admitted bool
	}{
		{heldBuild, meta.BaseLevel - 1, false},
		{heldBuild, meta.BaseLevel, true},
		{newBuild, meta.BaseLevel, false},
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
