package cluster_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

func TestCopiesOfAllNodesLeaveTheOriginalsAlone(t *testing.T) {
	for _, name := range []string{"intact", "without metadata"} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				var log system.Output
				causes := make(chan error, 3)
				c := clustertest.Start(t, clustertest.Options{Log: &log, Cluster: func(n *clustertest.Node, o *cluster.Options) {
					o.Duplicate = func(cause error) { causes <- cause }
				}})
				originals := slices.Clone(c.Nodes)
				before := originals[0].Member.Nodes()
				for _, n := range originals {
					clone := c.NewNode()
					clone.Disk = n.Disk.CrashClean()
					if name == "intact" {
						clone.Start()
						testenv.Sleep(time.Second)
						require.Len(t, causes, 1)
						require.ErrorContains(t, <-causes, "already runs at "+n.Peer)
						clone.Kill()
					} else {
						require.NoError(t, clone.Disk.Rename("meta", "lost"))
						require.ErrorContains(t, clone.TryStart(), "already runs at "+n.Peer)
					}
				}
				c.Settle()
				require.Equal(t, before, originals[0].Member.Nodes())
				require.NotRegexp(t, `(stop voting|rebuilding|node is down).* at=[012]`, log.String())

				originals[0].Stop()
				require.ErrorIs(t, c.Nodes[3].TryStart(), cluster.ErrDuplicate)
				originals[0].Start()
				c.Settle()
			})
		})
	}
}

func TestAllNodesMoveAtOnce(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		for _, n := range c.Nodes {
			n.Kill()
			n.Peer = "127.0.0.1:0"
		}
		for _, n := range c.Nodes {
			n.Start()
		}
		c.Settle()
	})
}
