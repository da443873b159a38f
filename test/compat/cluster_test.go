package compat

import (
	"cmp"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster"
	brokerserver "github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

var withAuth = clustertest.Options{Server: func(o *brokerserver.Options) { o.Auth = true }}

// nodeFrom adds a node whose disk holds a fixture, and sets the time to one second after the fixture's broker stopped.
func nodeFrom(t *testing.T, c *clustertest.Cluster, kind string) *clustertest.Node {
	dir := unpack(t, kind)
	afterStop(t, dir)
	return c.NewNodeWith(filepath.Join(dir, "data"))
}

func TestDataOfTheReleaseBecomesAClusterOfThree(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.New(t, withAuth)
		first := nodeFrom(t, c, killed010.name)
		_, topics, err := cluster.Init(first.Disk, func() int64 { return time.Now().UnixNano() }, 3)
		require.NoError(t, err)
		require.Equal(t, 5, topics)
		first.Start()
		c.Settle()
		killed010.requireWritten(t, first.Client(admin))

		c.NewNode().Start()
		c.NewNode().Start()
		c.Settle()
		for _, n := range c.Nodes {
			c.Await("the archive to be copied", func() bool { return n.Member.Synced(t.Context()) == nil })
		}
		first.Kill()
		c.Settle()
		cl := c.Nodes[2].Client(admin)
		killed010.requireWritten(t, cl)
		require.ElementsMatch(t, []string{"urgent#1", "ready#1", "flush#1"}, work(t, cl, 3))
	})
}

// openCluster starts the members of an unpacked fixture.
func openCluster(t *testing.T, dir string) *clustertest.Cluster {
	c := clustertest.New(t, withAuth)
	peers, err := fs.Glob(os.DirFS(dir), "*.peer")
	require.NoError(t, err)
	for _, peer := range peers {
		data := filepath.Join(dir, strings.TrimSuffix(peer, ".peer"))
		c.NewNodeWith(data).Peer = firstLine(t, dir, peer)
	}
	for _, n := range c.Nodes {
		n.Start()
	}
	c.Settle()
	return c
}

// Guarantee: every release's data opens whole, and the last release's programs work.
func TestClustersOfTheReleaseOpenWhole(t *testing.T) {
	for _, f := range clusterFixtures {
		t.Run(f.name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				dir := unpack(t, f.name)
				afterStop(t, dir)
				nodes, err := filepath.Glob(filepath.Join(dir, "*", "NODE"))
				require.NoError(t, err)
				for _, node := range nodes {
					data, format := filepath.Dir(node), f.format
					if filepath.Base(data) == "data3" {
						format = cmp.Or(f.third, format)
					}
					requireSound(t, data, format)
				}
				c := openCluster(t, dir)
				cl := c.Client(admin)
				for _, n := range c.Nodes { // every node's copy is whole
					for _, p := range append(n.Status("").Partitions, adminwire.Partition{}) {
						c.Transfer(p.Topic, p.Partition, n)
					}
					c.Settle()
					f.requireWritten(t, cl)
					requireAccess(t, dir, n.Client)
					if f.since030 {
						requireLogins(t, dir, n)
					}
				}
				f.requireUsable(t, cl)
			})
		})
	}
}

func TestMembersDirectoryOpensWhole(t *testing.T) {
	requireWhole := func(t *testing.T, dir string) {
		c := clustertest.New(t, withAuth)
		n := c.NewNodeWith(filepath.Join(dir, "data"))
		n.Start()
		c.Settle()
		cl := n.Client(client.User("ann", "ann-fixture-password"))
		require.Equal(t, Parse(`imported: 1 partitions, compacted false, 0 archived
imported/0: ok, ends at 2
imported/0@0 =before []
imported/0@1 =after []
jobs: 2 partitions, compacted false, 0 archived
jobs/0: ok, ends at 0
jobs/1: ok, ends at 1
jobs/1@0 =job []
queue early: {Accepted:2 Ready:2 Leased:0 Retrying:0 Acked:0 Dead:0 Expired:0}
queue workers: {Accepted:1 Ready:1 Leased:0 Retrying:0 Acked:0 Dead:0 Expired:0}
user ann`).String(), contents(t, cl).String())
		workers, err := cl.DescribeSubscription(t.Context(), "jobs", "workers")
		require.NoError(t, err)
		require.EqualValues(t, 60_000, workers.Spec.Settings.Get(protocol.SettingVisibility))
	}
	eachArchive(t, "0.4.0", "metadata", requireWhole)
	testenv.Run(t, func(t *testing.T) {
		dir := unpack(t, "member")
		afterStop(t, dir)
		requireWhole(t, dir)
	})
}
