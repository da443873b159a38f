package cluster_test

import (
	"errors"
	"fmt"
	"path"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// checkpointOrders leaves the topic "orders", led by the first node, with a group's position that only its two
// checkpoints hold. It returns the partition's directory.
func checkpointOrders(t *testing.T, c *clustertest.Cluster) string {
	cl := c.Nodes[0].Client()
	publish(t, cl, "orders", 0, 10)
	c.Settle()
	c.Transfer("orders", 0, c.Nodes[0])
	require.NoError(t, cl.CommitGroup(t.Context(), "g", "orders", map[uint32]uint64{0: 10}))
	_, err := cl.TrimTopic(t.Context(), "orders", 0, protocol.End, false)
	require.NoError(t, err)
	publish(t, cl, "orders", 10, 12)
	testenv.Sleep(3 * time.Second)
	return replicaDir(c, "orders")
}

// spoilCheckpoints gives the newest checkpoints of a log a body that cannot be restored, and a valid checksum.
func spoilCheckpoints(t *testing.T, disk vfs.FS, dir string, count int) {
	t.Helper()
	log := vfs.Folder(disk, dir)
	list, err := checkpointfile.List(log)
	require.NoError(t, err)
	require.NotEmpty(t, list)
	for _, index := range list[:min(count, len(list))] {
		require.NoError(t, errors.Join((&checkpointfile.File{Rest: []byte{checkpoint.VersionDated, 0xFF}}).Write(log, dir, checkpointfile.Name(index)), log.Remove(checkpointfile.Name(index)+".prev")))
	}
}

func requirePositionOn(t *testing.T, c *clustertest.Cluster, n *clustertest.Node) {
	t.Helper()
	if c.Leader("orders", 0) != n {
		c.Transfer("orders", 0, n)
	}
	positions, err := n.Client().Committed(t.Context(), "g", "orders", 0)
	require.NoError(t, err)
	require.EqualValues(t, 10, positions[0].Committed)
}

func TestLeaderFallsBackToTheOlderCheckpoint(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		dir, victim := checkpointOrders(t, c), c.Nodes[0]
		c.Transfer("orders", 0, c.Nodes[1])
		spoilCheckpoints(t, victim.Disk, dir, 1)
		testenv.Sleep(10 * time.Second) // the scrub lets it pass
		requirePositionOn(t, c, victim)
		require.Len(t, filesEnding(victim.Disk, path.Join(dir, "quarantine"), ".state"), 1)
		require.Zero(t, statOf(victim, "cluster_rebuilds"))
	}, scrubbing)
}

func TestReplicaThatCannotRestoreItsCheckpointsIsRebuilt(t *testing.T) {
	for _, finder := range []string{"takeover", "verify", "scrub"} {
		t.Run(finder, func(t *testing.T) {
			var options []clustertest.Options
			if finder == "scrub" {
				options = append(options, scrubbing)
			}
			run(t, func(t *testing.T, c *clustertest.Cluster) {
				dir, victim := checkpointOrders(t, c), c.Nodes[2]
				spoilCheckpoints(t, victim.Disk, dir, 2)
				switch finder {
				case "takeover":
					_ = victim.Member.Transfer(t.Context(), "orders", &adminwire.Transfer{To: victim.Member.Self().String()}) // it wins and gives up
				case "verify":
					require.Contains(t, fmt.Sprint(compareReplicas(t, c.Client(), "orders")), "a checkpoint cannot be restored")
				}
				awaitRebuilds(t, c, victim, 1)
				requirePositionOn(t, c, victim)
			}, options...)
		})
	}
}

func TestPartitionWhoseReplicasAllHaveUnrestorableCheckpointsIsRepaired(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		dir := checkpointOrders(t, c)
		for _, n := range c.Nodes {
			spoilCheckpoints(t, n.Disk, dir, 2)
		}
		c.Nodes[0].Kill()
		c.Nodes[0].Start()
		awaitProblem(c, c.Nodes[1], "run millrace repair on its data directory")
		for _, n := range c.Nodes { // the others must not pass their checkpoints back to it
			n.Stop()
			faults, err := partition.CheckpointFaults(n.Disk, dir)
			require.NoError(t, err)
			require.True(t, n != c.Nodes[0] || faults[0].Fatal) // the others may have copied new ones from it
			for _, f := range faults {
				require.NoError(t, n.Disk.Remove(path.Join(dir, f.File)))
			}
			n.Start()
			testenv.Sleep(5 * time.Second)
		}
		c.Settle()
		requireOnEveryNode(t, c, "orders", numbers(10, 12))
	})
}

func TestFollowerRefusesAnUnrestorableCheckpoint(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		dir, follower := checkpointOrders(t, c), c.Nodes[2]
		follower.Stop()
		spoilCheckpoints(t, c.Nodes[0].Disk, dir, 1)
		for _, name := range filesEnding(follower.Disk, dir, ".state") {
			require.NoError(t, follower.Disk.Remove(name))
		}
		follower.Start()
		testenv.Sleep(4 * time.Second)
		require.NotZero(t, statOf(follower, "cluster_copied_bytes"))
		require.Empty(t, filesEnding(follower.Disk, dir, ".state"))
	})
}
