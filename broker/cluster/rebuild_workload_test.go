package cluster_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// TestRebuildsUnderLoad checks queues, delays and groups while nodes lose data, and a node loses power during each
// rebuild.
func TestRebuildsUnderLoad(t *testing.T) {
	for seed := range uint64(soak.Size(1, 100)) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			run(t, func(t *testing.T, c *clustertest.Cluster) {
				rng := rand.New(rand.NewPCG(seed, 20))
				underLoad(t, c, seed, func() {
					for round := range uint64(2) {
						loseData(t, c, c.Nodes[rng.IntN(len(c.Nodes))], 2*seed+round)
						testenv.Sleep(time.Duration(rng.IntN(2500)) * time.Millisecond)
						n := c.Nodes[rng.IntN(len(c.Nodes))]
						n.PowerCut(rng)
						n.Start()
						testenv.Sleep(2 * time.Second)
						awaitReplacement(c)
					}
				})
			}, clustertest.Options{Nodes: []int{3, 3, 4}[seed%3]})
		})
	}
}

// loseData restarts a node with one of five kinds of loss.
func loseData(t *testing.T, c *clustertest.Cluster, n *clustertest.Node, kind uint64) {
	old, jobs := n.Disk.CrashClean(), replicaDir(c, "jobs")
	testenv.Sleep(3 * time.Second)
	n.Kill()
	switch kind %= 5; kind {
	case 0:
		n.Disk = old
	case 1:
		n.Disk = vfs.NewMem()
	default:
		require.NoError(t, n.Disk.RemoveAll([]string{"raft", "meta", jobs}[kind-2]))
	}
	n.Start()
}

func TestOperatorChoosesWhichOfTwoDamagedReplicasGoesFirst(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		fillSegments(t, c.Client(), "orders", "abc") // the frames just after damage cannot be sent either
		c.Settle()
		testenv.Sleep(3 * time.Second)
		c.Nodes[0].Stop() // so that neither is rebuilt before the other's damage is found
		dir, victims := replicaDir(c, "orders"), c.Nodes[1:]
		for _, n := range victims {
			flipSegment(t, n.Disk, dir)
			c.Await("the damage to be found", func() bool { return statOf(n, "cluster_replicas_damaged") == 1 })
		}
		c.Nodes[0].Start()
		c.Leader("orders", 0)
		testenv.Sleep(10 * time.Second)
		awaitProblem(c, c.Nodes[0], "naming its node in both")
		require.Zero(t, c.Nodes[0].Member.Topic("orders").Partitions[0].Version)

		sound := adminwire.Change{Action: adminwire.Move, Node: c.Nodes[0].Addr, To: c.Nodes[0].Addr}
		require.ErrorContains(t, change(t, c.Client(), "orders", sound), "one of those undamaged")
		require.NoError(t, change(t, c.Client(), "orders", adminwire.Change{Action: adminwire.Move, Node: victims[0].Addr, To: victims[0].Addr}))
		awaitRebuilds(t, c, victims[1], 1)
		requireOnEveryNode(t, c, "orders", slices.Repeat([]string{string(make([]byte, 33<<10))}, 3))
	}, scrubbing)
}

func TestDamageThatVerifyFindsIsRebuilt(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		publish(t, c.Client(), "orders", 0, 3)
		testenv.Sleep(3 * time.Second)
		victim := c.Others(c.Leader("orders", 0))[0]
		flipSegment(t, victim.Disk, replicaDir(c, "orders"))
		compareReplicas(t, c.Client(), "orders")
		awaitRebuilds(t, c, victim, 1)
	})
}

func TestMissingDirectoryOfTheOnlyReplicaCanBePutBack(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		publish(t, c.Client(), "orders", 0, 3)
		n, dir := c.Nodes[0], replicaDir(c, "orders")
		n.Stop()
		require.NoError(t, n.Disk.Rename(dir, "elsewhere"))
		n.Start()
		awaitProblem(c, n, "its directory is missing")
		n.Stop()
		require.NoError(t, n.Disk.Rename("elsewhere", dir))
		n.Start()
		requireOnEveryNode(t, c, "orders", numbers(0, 3))
	}, clustertest.Options{Nodes: 1})
}
