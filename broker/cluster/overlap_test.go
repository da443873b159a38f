package cluster_test

import (
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// These tests combine a rebuild, a move or a removal with another one.

func TestRollbackIsHandledAfterTheMetadataWasRebuilt(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		cl, victim := c.Nodes[0].Client(), c.Nodes[2]
		publish(t, cl, "orders", 0, 5)
		c.Settle()
		old := victim.Disk.CrashClean()
		publish(t, cl, "orders", 5, 10)
		testenv.Sleep(3 * time.Second)
		victim.Stop()
		victim.Disk = old
		require.NoError(t, old.RemoveAll("meta"))
		victim.Start()
		awaitRebuilds(t, c, victim, 2)
		requireOnEveryNode(t, c, "orders", numbers(0, 10))
	})
}

func TestTheOnlyReplicaSurvivesLostRaftStateAfterAMove(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		create(t, c.Client(), "single", 1, setting(protocol.SettingReplicas, 1))
		from := c.Leader("single", 0)
		to, cl := c.Others(from)[0], from.Client()
		publish(t, cl, "single", 0, 5)
		reassign(t, from, "single", meta.Move{Nodes: idsOf(to)})
		awaitMoved(c, "single")
		to.Stop()
		require.NoError(t, to.Disk.RemoveAll("raft"))
		to.Start()
		awaitRebuilds(t, c, to, 1)
		publish(t, cl, "single", 5, 10)
		reassign(t, from, "single", meta.Move{Nodes: idsOf(from)})
		awaitMoved(c, "single")
		require.Equal(t, numbers(0, 10), read(t, cl, "single"))
	})
}

func TestADroppedReplicaIsDeletedWithoutItsRaftState(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		keeper, absent := c.Nodes[0], c.Nodes[2]
		publish(t, keeper.Client(), "orders", 0, 3)
		c.Settle()
		absent.Stop()
		reassign(t, keeper, "orders", meta.Move{Nodes: idsOf(keeper)})
		awaitMoved(c, "orders")
		require.NoError(t, absent.Disk.RemoveAll("raft"))
		absent.Start()
		awaitRebuilds(t, c, absent, 1)
		require.False(t, storesFirst(absent, "orders"))
	})
}

func TestTheLastSoundReplicaIsNotDropped(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		damaged, sound, dead := c.Nodes[0], c.Nodes[1], c.Nodes[2]
		cl := sound.Client()
		publish(t, cl, "orders", 0, 10)
		c.Settle()
		testenv.Sleep(3 * time.Second)
		dead.Stop()
		flipSegment(t, damaged.Disk, replicaDir(c, "orders"))
		awaitProblem(c, damaged, "start the nodes that are down")
		reassign(t, sound, "orders", meta.Move{Nodes: idsOf(damaged)}) // as remove --shrink or replicas=1 may choose
		testenv.Sleep(10 * time.Second)
		require.True(t, storesFirst(sound, "orders"))

		require.NoError(t, change(t, cl, "orders", adminwire.Change{Action: adminwire.Move, Node: damaged.Addr, To: sound.Addr}))
		awaitMoved(c, "orders")
		require.Equal(t, numbers(0, 10), read(t, cl, "orders"))
	}, scrubbing)
}

func TestNoReplicaIsDiscardedWhileTheSoundOneLags(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		lagging, damaged := c.Nodes[0], c.Nodes[1:]
		cl := damaged[0].Client()
		create(t, cl, "orders", 1, setting(protocol.SettingSegmentBytes, 64<<10))
		c.Settle()
		lagging.Stop()
		fillSegments(t, cl, "orders", "abc")
		testenv.Sleep(3 * time.Second)
		for _, n := range damaged {
			flip(t, n.Disk, filesEnding(n.Disk, replicaDir(c, "orders"), ".wal")[1])
			c.Await("the damage to be found", func() bool { return statOf(n, "cluster_replicas_damaged") == 1 })
		}
		lagging.Start()
		testenv.Sleep(5 * time.Second)
		err := change(t, cl, "orders", adminwire.Change{Action: adminwire.Move, Node: damaged[0].Addr, To: damaged[0].Addr})
		require.ErrorContains(t, err, "a majority of the others in sync")
	}, scrubbing)
}

// stalling is Options whose last node cannot create the directory of a replica while the result is true.
func stalling(nodes int) (clustertest.Options, *atomic.Bool) {
	stalled := new(atomic.Bool)
	o := scrubbing
	o.Nodes, o.Fault = nodes, func(n *clustertest.Node, op vfs.Op) error {
		if stalled.Load() && n.Index == nodes-1 && op.Kind == vfs.OpMkdirAll && strings.HasPrefix(op.Name, "topics/") {
			return syscall.EACCES
		}
		return nil
	}
	return o, stalled
}

func TestFaultsDuringARemoval(t *testing.T) {
	wipe := func(c *clustertest.Cluster, n *clustertest.Node) {
		n.Kill()
		n.Disk = vfs.NewMem()
		n.Start()
	}
	for name, fault := range map[string]func(t *testing.T, c *clustertest.Cluster){
		"a staying replica is lost": func(t *testing.T, c *clustertest.Cluster) {
			require.NoError(t, c.Nodes[1].Disk.RemoveAll(replicaDir(c, "orders")))
			c.Await("a new id", func() bool { return c.Nodes[1].Member.Topic("orders").Partitions[0].LastID == 5 })
		},
		"a staying node is wiped": func(t *testing.T, c *clustertest.Cluster) { wipe(c, c.Nodes[1]) },
		"the target is wiped":     func(t *testing.T, c *clustertest.Cluster) { wipe(c, c.Nodes[3]) },
		"the leaving node loses raft": func(t *testing.T, c *clustertest.Cluster) {
			c.Nodes[0].Kill()
			require.NoError(t, c.Nodes[0].Disk.RemoveAll("raft"))
			c.Nodes[0].Start()
		},
	} {
		t.Run(name, func(t *testing.T) {
			options, stalled := stalling(4)
			run(t, func(t *testing.T, c *clustertest.Cluster) {
				gone, cl := c.Nodes[0], c.Nodes[2].Client()
				publish(t, cl, "orders", 0, 10)
				_, p := placementOf(t, gone, "orders")
				require.ElementsMatch(t, idsOf(c.Nodes[:3]...), p.Nodes())
				c.Settle()
				stalled.Store(true)
				require.NoError(t, change(t, cl, "", adminwire.Change{Action: adminwire.Remove, Node: gone.Addr}))
				testenv.Sleep(2 * time.Second)
				fault(t, c)
				stalled.Store(false)
				awaitRemoval(c, gone)
				awaitMoved(c, "orders")
				c.Await("three members", func() bool { return len(c.Nodes[2].Member.Nodes()) == 3 })
				requireOnEveryNode(t, c, "orders", numbers(0, 10))
			}, options)
		})
	}
}
