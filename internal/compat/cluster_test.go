package compat

import (
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	brokerserver "github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/cluster"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/internal/testenv/clustertest"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/sealed"
)

var withAuth = clustertest.Options{Server: func(o *brokerserver.Options) { o.Auth = true }}

// nodeFrom adds a node whose disk holds a fixture, and sets the time to one second after the fixture's broker stopped.
func nodeFrom(t *testing.T, c *clustertest.Cluster, kind string) *clustertest.Node {
	dir, n := unpack(t, kind), c.NewNode()
	stopped, err := time.Parse(time.RFC3339Nano, firstLine(t, dir, "stopped"))
	require.NoError(t, err)
	testenv.Sleep(time.Until(stopped) + time.Second)
	data := os.DirFS(filepath.Join(dir, "data"))
	require.NoError(t, fs.WalkDir(data, ".", func(name string, e fs.DirEntry, err error) error {
		if err != nil || name == "." {
			return err
		}
		if e.IsDir() {
			return n.Disk.MkdirAll(name)
		}
		body, err := fs.ReadFile(data, name)
		require.NoError(t, err)
		return sealed.WriteFile(n.Disk, name, body)
	}))
	return n
}

func TestDataOfTheReleaseBecomesAClusterOfThree(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.New(t, withAuth)
		login := client.User("admin", "admin-fixture-password")
		first := nodeFrom(t, c, "0.1.0/killed")
		_, topics, err := cluster.Init(first.Disk, func() int64 { return time.Now().UnixNano() }, 3)
		require.NoError(t, err)
		require.Equal(t, 5, topics)
		first.Start()
		c.Settle()
		require.Equal(t, written().String(), contents(t, first.Client(login)).String())

		c.NewNode().Start()
		c.NewNode().Start()
		c.Settle()
		for _, n := range c.Nodes {
			c.Await("the archive to be copied", func() bool { return n.Member.Synced(t.Context()) == nil })
		}
		first.Kill()
		c.Settle()
		cl := c.Nodes[2].Client(login)
		require.Equal(t, written().String(), contents(t, cl).String())
		require.ElementsMatch(t, []string{"urgent#1", "ready#1", "flush#1"}, work(t, cl, 3))
	})
}

func TestMembersDirectoryOpensWhole(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.New(t, withAuth)
		n := nodeFrom(t, c, "member")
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
queue workers: {Accepted:1 Ready:1 Leased:0 Retrying:0 Acked:0 Dead:0 Expired:0}
user ann`).String(), contents(t, cl).String())
		early, err := cl.DescribeSubscription(t.Context(), "imported", "early")
		require.NoError(t, err)
		require.EqualValues(t, 2, early.Counts.Ready)
		workers, err := cl.DescribeSubscription(t.Context(), "jobs", "workers")
		require.NoError(t, err)
		require.EqualValues(t, 60_000, workers.Spec.Settings.Get(protocol.SettingVisibility))
	})
}
