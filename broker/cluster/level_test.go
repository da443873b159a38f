package cluster_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestNewFeaturesWaitUntilEveryNodeIsUpgraded(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		last := peer.Build{Release: "old", Level: meta.BaseLevel}
		c := clustertest.Start(t, clustertest.Options{Cluster: func(n *clustertest.Node, o *cluster.Options) {
			if n.Index == 2 {
				o.Build = last
			}
		}})
		first, old := c.Nodes[0], c.Nodes[2]
		create(t, c.Client(), "orders", 1)
		require.Equal(t, "old", first.Status("").Nodes[2].Version)
		err := useNewFeature(first)
		require.ErrorIs(t, err, protocol.Unsupported)
		require.ErrorContains(t, err, old.Addr)

		level := func() meta.Level {
			var reply rpc.PreflightReply
			require.NoError(t, raw.Of(first.Client()).Ask(t.Context(), protocol.OpPreflight, "",
				&rpc.Preflight{}, &reply))
			return meta.Level(reply.Level)
		}
		require.Equal(t, meta.BaseLevel, level())
		err = raw.Of(first.Client()).Ask(t.Context(), protocol.OpPreflight, "", rpc.PreflightOf(protocol.OpTransact, 0, nil), nil)
		require.ErrorIs(t, err, protocol.BadRequest, "a transaction's rights cannot be checked in advance")

		old.Stop()
		c.Settle()
		require.Equal(t, meta.BaseLevel, level(), "a node that is down may return with its old version")
		last = peer.Build{Release: "new", Level: meta.CurrentLevel}
		old.Start()
		c.Settle()
		require.Equal(t, meta.CurrentLevel, level())
		require.Equal(t, "new", first.Status("").Nodes[2].Version)
		require.NoError(t, useNewFeature(first))
	})
}

func TestLevelWaitsForEveryMemberAndSurvivesRestarts(t *testing.T) {
	const old = meta.BaseLevel
	levels := map[int]meta.Level{}
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		first, second, last := c.Nodes[0], c.Nodes[1], c.Nodes[2]
		startAt := func(n *clustertest.Node, level meta.Level) {
			levels[n.Index] = level
			n.Start()
			time.Sleep(10 * time.Second)
		}
		last.Stop()
		for _, n := range c.Nodes[:2] {
			n.Stop()
			startAt(n, meta.CurrentLevel)
			require.True(t, n.Member.CaughtUp())
			require.Equal(t, old, n.Member.Level(), "a member has not been seen")
		}
		startAt(last, meta.CurrentLevel)
		for _, n := range c.Nodes {
			require.Equal(t, meta.CurrentLevel, n.Member.Level())
		}

		last.Kill()
		first.Kill()
		first.Start()
		require.Equal(t, meta.CurrentLevel, first.Member.Level(), "the upgrade is remembered")
		joined := c.NewNode()
		startAt(joined, meta.CurrentLevel)
		require.Equal(t, meta.CurrentLevel, joined.Member.Level(), "a new member is told")

		startAt(last, old)
		last.Stop()
		second.Kill()
		startAt(second, meta.CurrentLevel)
		require.Equal(t, old, second.Member.Level(), "a member that went back is remembered")
	}, clustertest.Options{Cluster: func(n *clustertest.Node, o *cluster.Options) {
		o.Build = peer.Build{Level: max(old, levels[n.Index])}
	}})
}

func TestLevelWaitsForTheCurrentListOfMembers(t *testing.T) {
	level := meta.BaseLevel
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		c.Nodes[0].Stop()
		c.Settle()
		founders := c.Nodes[:3]
		for range 2 {
			c.NewNode().Start()
			time.Sleep(10 * time.Second)
		}
		for _, n := range c.Nodes[1:] {
			n.Stop()
		}
		level = meta.CurrentLevel
		for _, n := range founders {
			n.Start()
		}
		for range 1000 {
			require.Less(t, founders[0].Member.Level(), meta.CurrentLevel, "old members joined while it was down")
			time.Sleep(10 * time.Millisecond)
		}
	}, clustertest.Options{Cluster: func(_ *clustertest.Node, o *cluster.Options) { o.Build = peer.Build{Level: level} }})
}
