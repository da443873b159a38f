package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/replica"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

var scrubbing = clustertest.Options{Cluster: func(_ *clustertest.Node, o *cluster.Options) { o.ScrubInterval = 4 * time.Second }}

// replicaDir returns the directory of a topic's first partition.
func replicaDir(c *clustertest.Cluster, topic string) string {
	return path.Join(catalog.Dir(topic, c.Others(nil)[0].Member.Topic(topic).ID), "0")
}

// filesEnding returns the paths of the files below dir whose names end with suffix.
func filesEnding(disk vfs.FS, dir, suffix string) (names []string) {
	entries, _ := disk.ReadDir(dir) // a missing directory has none
	for _, e := range entries {
		name := path.Join(dir, e.Name)
		if e.Dir {
			names = append(names, filesEnding(disk, name, suffix)...)
		} else if strings.HasSuffix(name, suffix) {
			names = append(names, name)
		}
	}
	return names
}

// flip inverts a byte in the first frame of a segment, or in the head of a sealed file.
func flip(t *testing.T, disk vfs.FS, names ...string) {
	t.Helper()
	require.NotEmpty(t, names)
	for _, name := range names {
		f, err := disk.OpenWrite(name)
		require.NoError(t, err)
		b := []byte{0}
		_, err = f.ReadAt(b, protocol.HeaderSize+4)
		require.NoError(t, err)
		_, err = f.WriteAt([]byte{^b[0]}, protocol.HeaderSize+4)
		require.NoError(t, errors.Join(err, f.Sync(), f.Close()))
	}
}

func flipSegment(t *testing.T, disk vfs.FS, dir string) {
	t.Helper()
	flip(t, disk, filesEnding(disk, dir, ".wal")[0])
}

func statOf(n *clustertest.Node, name string) uint64 {
	stats := n.Member.Stats()
	return stats[slices.IndexFunc(stats, func(s protocol.Stat) bool { return s.Name == name })].Value
}

// awaitRebuilds waits until a node has rebuilt so many replicas since its start, and is healthy again.
func awaitRebuilds(t *testing.T, c *clustertest.Cluster, n *clustertest.Node, count uint64) {
	t.Helper()
	c.Await("the rebuild", func() bool { return statOf(n, "cluster_rebuilds") >= count && len(n.Member.Problems()) == 0 })
	c.Settle()
	require.Equal(t, count, statOf(n, "cluster_rebuilds"))
	require.Empty(t, filesEnding(n.Disk, "damaged", ""))
}

// awaitProblem waits until cluster status has a problem with the text.
func awaitProblem(c *clustertest.Cluster, n *clustertest.Node, text string) {
	c.Await("the problem "+text, func() bool { return strings.Contains(fmt.Sprint(n.Status("").Partitions), text) })
}

func TestDamagedReplicaIsRebuilt(t *testing.T) {
	type damage struct {
		apply   func(t *testing.T, disk vfs.FS, dir string)
		serving bool // it is also found without a restart
	}
	for name, d := range map[string]damage{
		"flipped byte": {flipSegment, true},
		"missing segment": {func(t *testing.T, disk vfs.FS, dir string) {
			require.NoError(t, disk.Remove(filesEnding(disk, dir, ".wal")[0]))
		}, true},
		"truncated segment": {func(t *testing.T, disk vfs.FS, dir string) {
			f, err := disk.OpenWrite(filesEnding(disk, dir, ".wal")[0])
			require.NoError(t, err)
			require.NoError(t, errors.Join(f.Truncate(100), f.Close()))
		}, true},
		"missing directory": {func(t *testing.T, disk vfs.FS, dir string) { require.NoError(t, disk.RemoveAll(dir)) }, true},
		"damaged manifests": {func(t *testing.T, disk vfs.FS, dir string) { flip(t, disk, dir+"/MANIFEST", dir+"/MANIFEST.prev") }, false},
	} {
		for _, when := range []string{"at the start", "on a follower", "on the leader"} {
			if when != "at the start" && !d.serving {
				continue
			}
			t.Run(name+" "+when, func(t *testing.T) {
				run(t, func(t *testing.T, c *clustertest.Cluster) {
					publish(t, c.Client(), "orders", 0, 10)
					c.Settle()
					testenv.Sleep(3 * time.Second) // until the frames have left the write buffers
					victim, dir := c.Leader("orders", 0), replicaDir(c, "orders")
					if when == "on a follower" {
						victim = c.Others(victim)[0]
					}
					if when == "at the start" {
						victim.Stop()
					}
					d.apply(t, victim.Disk, dir)
					if !victim.Running() {
						victim.Start()
					}
					awaitRebuilds(t, c, victim, 1)
					publish(t, c.Client(), "orders", 10, 15)
					requireOnEveryNode(t, c, "orders", numbers(0, 15))
				}, scrubbing)
			})
		}
	}
}

func TestDamagedCopyIsKeptWhileTheRebuildRunsAndOverAKill(t *testing.T) {
	var stalled atomic.Bool
	fault := func(n *clustertest.Node, op vfs.Op) error {
		if stalled.Load() && n.Index == 2 && op.Kind == vfs.OpCreate && strings.HasPrefix(op.Name, "topics/") && strings.HasSuffix(op.Name, ".wal") {
			return errors.New("the disk refuses")
		}
		return nil
	}
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		publish(t, c.Client(), "orders", 0, 10)
		c.Settle()
		victim, dir := c.Nodes[2], replicaDir(c, "orders")
		victim.Stop()
		flip(t, victim.Disk, dir+"/MANIFEST", dir+"/MANIFEST.prev")
		stalled.Store(true)
		for range 2 {
			victim.Start()
			awaitProblem(c, c.Nodes[0], string(adminwire.Rebuilding))
			testenv.Sleep(5 * time.Second)
			require.Len(t, filesEnding(victim.Disk, "damaged", ".wal"), 1)
			require.EqualValues(t, 1, statOf(victim, "cluster_replicas_rebuilding"))
			require.Contains(t, fmt.Sprint(victim.Member.Problems()), "being rebuilt")
			require.Error(t, victim.Member.Synced(t.Context()))
			victim.PowerCut(rand.New(rand.NewPCG(1, 2)))
		}
		stalled.Store(false)
		victim.Start()
		awaitRebuilds(t, c, victim, 1)
		requireOnEveryNode(t, c, "orders", numbers(0, 10))
	}, clustertest.Options{Fault: fault})
}

func TestNoCopyIsGivenUpWithoutAHealthyMajority(t *testing.T) {
	stopped := func(t *testing.T, disk vfs.FS, dir string) { flip(t, disk, dir+"/MANIFEST", dir+"/MANIFEST.prev") }
	for name, tc := range map[string]struct {
		replicas, damaged uint64
		apply             func(t *testing.T, disk vfs.FS, dir string)
		advice            string
	}{
		"the only replica": {1, 1, flipSegment, "it is the only replica"},
		"two stopped":      {3, 2, stopped, "millrace cluster recover"},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T, c *clustertest.Cluster) {
				create(t, c.Client(), "orders", 1, setting(protocol.SettingReplicas, tc.replicas))
				publish(t, c.Client(), "orders", 0, 10)
				c.Settle()
				leader, dir := c.Leader("orders", 0), replicaDir(c, "orders")
				victims := append([]*clustertest.Node{leader}, c.Others(leader)...)[:tc.damaged]
				for _, n := range victims {
					n.Stop()
					tc.apply(t, n.Disk, dir)
				}
				for _, n := range victims {
					n.Start()
				}
				awaitProblem(c, leader, tc.advice)
				testenv.Sleep(5 * time.Second)
				if tc.replicas == 1 { // it still leads, so its broker reports the damage too
					findings := leader.Broker.Health().Findings
					require.NotEmpty(t, findings)
					require.NotContains(t, findings[0].String(), "millrace repair")
				}
				for _, n := range victims {
					require.Len(t, filesEnding(n.Disk, dir, ".wal"), 1)
					require.Zero(t, n.Member.Topic("orders").Partitions[0].Version)
					require.EqualValues(t, 1, statOf(n, "cluster_rebuilds_blocked"))
				}
			}, scrubbing)
		})
	}
}

func TestRebuildWaitsForANodeThatIsDown(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		publish(t, c.Client(), "orders", 0, 10)
		c.Settle()
		testenv.Sleep(3 * time.Second)
		victim, down := c.Nodes[0], c.Nodes[1]
		down.Stop()
		flipSegment(t, victim.Disk, replicaDir(c, "orders"))
		awaitProblem(c, victim, "start the nodes that are down")
		publish(t, victim.Client(), "orders", 10, 15) // the damaged replica still votes
		down.Start()
		awaitRebuilds(t, c, victim, 1)
		requireOnEveryNode(t, c, "orders", numbers(0, 15))
	}, scrubbing)
}

func TestABadDiskIsNotRebuiltWithoutBound(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		publish(t, c.Client(), "orders", 0, 3)
		victim, dir := c.Nodes[2], replicaDir(c, "orders")
		for range replica.MaxRebuilds + 1 {
			c.Settle()
			victim.Stop()
			require.NoError(t, victim.Disk.RemoveAll(dir))
			victim.Start()
		}
		awaitProblem(c, victim, "replace the disk")
		require.EqualValues(t, 3+replica.MaxRebuilds, victim.Member.Topic("orders").Partitions[0].LastID)
	})
}

func TestRolledBackNodeIsRebuilt(t *testing.T) {
	for _, leaders := range []string{"the same leader", "another leader"} {
		t.Run(leaders, func(t *testing.T) {
			run(t, func(t *testing.T, c *clustertest.Cluster) {
				a, b, victim := c.Nodes[0], c.Nodes[1], c.Nodes[2]
				publish(t, a.Client(), "orders", 0, 5)
				c.Settle()
				c.Transfer("orders", 0, a)
				old := victim.Disk.CrashClean()
				publish(t, a.Client(), "later", 0, 3) // the copy does not know this topic
				for round := 1; round <= 2; round++ {
					publish(t, a.Client(), "orders", 5*round, 5*round+5)
					testenv.Sleep(3 * time.Second)
					victim.Kill()
					if leaders == "another leader" {
						c.Transfer("orders", 0, []*clustertest.Node{a, b}[round%2])
					}
					victim.Disk = old.CrashClean()
					victim.Start()
					awaitRebuilds(t, c, victim, 3)
				}
				victim.Stop() // an ordinary restart is not mistaken for another rollback
				victim.Start()
				testenv.Sleep(5 * time.Second)
				awaitRebuilds(t, c, victim, 0)
				requireOnEveryNode(t, c, "orders", numbers(0, 15))
				requireOnEveryNode(t, c, "later", numbers(0, 3))
			})
		})
	}
}

// requireNoLeader lets many election timeouts pass, and requires that no node has led the topic's first partition.
func requireNoLeader(t *testing.T, c *clustertest.Cluster, id meta.PartitionID) {
	t.Helper()
	for range 40 {
		testenv.Sleep(500 * time.Millisecond)
		for _, n := range c.Others(nil) {
			leader, _ := n.Member.Leader(id)
			require.Zero(t, leader)
		}
	}
}

func TestRolledBackNodeDoesNotElectALaggingOne(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		a, victim, lagging := c.Nodes[0], c.Nodes[1], c.Nodes[2]
		publish(t, a.Client(), "orders", 0, 5)
		c.Settle()
		id, old := meta.PartitionID{Topic: a.Member.Topic("orders").ID}, victim.Disk.CrashClean()
		publish(t, a.Client(), "orders", 5, 10)
		testenv.Sleep(3 * time.Second)
		lagging.Stop()
		publish(t, a.Client(), "orders", 10, 15)
		a.Kill()
		victim.Kill()
		victim.Disk = old
		victim.Start()
		lagging.Start()
		requireNoLeader(t, c, id)
		a.Start()
		awaitRebuilds(t, c, victim, 2)
		requireOnEveryNode(t, c, "orders", numbers(0, 15))
	})
}

func TestPowerCutNodeDoesNotElectALaggingOne(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		a, b, lagging := c.Nodes[0], c.Nodes[1], c.Nodes[2]
		publish(t, a.Client(), "orders", 0, 5)
		c.Settle()
		lagging.Isolate()
		publish(t, a.Client(), "orders", 5, 15)
		b.PowerCut(rand.New(rand.NewPCG(5, 6)))
		a.Kill()
		c.Heal()
		b.Start()
		publish(t, b.Client(), "orders", 15, 20)
		a.Start()
		requireOnEveryNode(t, c, "orders", numbers(0, 20))
		require.Zero(t, b.Member.Topic("orders").Partitions[0].Version, "a power cut is not damage")
	})
}

func TestSingleNodeLosesNothingInAPowerCutAtAnyFlush(t *testing.T) {
	type image struct {
		disk  *vfs.Mem
		acked int
	}
	var mu sync.Mutex
	var watched *vfs.Mem
	var images []image
	acked, rng := 0, rand.New(rand.NewPCG(7, 8))
	locked := func(f func()) { mu.Lock(); defer mu.Unlock(); f() }
	cut := func() {
		if watched != nil {
			images = append(images, image{watched.Crash(rng), acked})
		}
	}
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		n := c.Nodes[0]
		cl := n.Client()
		publish(t, cl, "orders", 0, 1)
		locked(func() { watched, acked = n.Disk, 1 })
		for i := 1; i < 4; i++ {
			publish(t, cl, "orders", i, i+1)
			locked(func() { acked++; cut() })
		}
		testenv.Sleep(time.Second) // includes a write of raft/RUNS
		locked(func() { watched = nil })
		require.NoError(t, cl.Close())
		for _, at := range images {
			n.Kill()
			n.Disk = at.disk
			n.Start()
			cl := n.Client()
			got := read(t, cl, "orders")
			require.Equal(t, numbers(0, max(at.acked, len(got))), got)
			require.NoError(t, cl.Close())
		}
	}, clustertest.Options{Nodes: 1, Fault: func(_ *clustertest.Node, op vfs.Op) error {
		if op.Kind == vfs.OpSync || op.Kind == vfs.OpSyncDir {
			locked(cut)
		}
		return nil
	}})
}

func TestDamagedMetadataOrRaftStateIsRebuilt(t *testing.T) {
	remove := func(t *testing.T, disk vfs.FS, dir string) { require.NoError(t, disk.RemoveAll(dir)) }
	for name, tc := range map[string]struct {
		dir      string
		apply    func(t *testing.T, disk vfs.FS, dir string)
		rebuilds uint64
	}{
		"meta flipped": {"meta", flipSegment, 1},
		"meta missing": {"meta", remove, 1},
		"raft flipped": {"raft", flipSegment, 2},
		"raft missing": {"raft", remove, 2},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T, c *clustertest.Cluster) {
				create(t, c.Client(), "single", 1, setting(protocol.SettingReplicas, 1))
				publish(t, c.Client(), "single", 0, 5)
				publish(t, c.Client(), "orders", 0, 10)
				c.Settle()
				victim := c.Leader("single", 0)
				victim.Stop()
				tc.apply(t, victim.Disk, tc.dir)
				victim.Start()
				awaitRebuilds(t, c, victim, tc.rebuilds)
				c.Transfer("", 0, victim)
				create(t, victim.Client(), "later", 1)
				require.Equal(t, numbers(0, 5), read(t, c.Client(), "single"))
				requireOnEveryNode(t, c, "orders", numbers(0, 10))
			})
		})
	}
}

func TestMetadataThatIsDamagedWhileServingIsRebuilt(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		publish(t, c.Client(), "orders", 0, 5)
		testenv.Sleep(3 * time.Second)
		victim := c.Leader("", 0)
		flipSegment(t, victim.Disk, "meta")
		awaitRebuilds(t, c, victim, 1)
		publish(t, victim.Client(), "later", 0, 5)
		victim.Kill()
		victim.Start()
		requireOnEveryNode(t, c, "later", numbers(0, 5))
	}, scrubbing)
}

func TestNodeThatCannotBeRebuiltRefusesAndKeepsItsData(t *testing.T) {
	for name, tc := range map[string]struct {
		nodes  int
		files  []string
		remove bool
		advice string
	}{
		"CLUSTER damaged":    {3, []string{"CLUSTER", "CLUSTER.prev"}, false, "on an empty one"},
		"CLUSTER missing":    {3, []string{"CLUSTER", "CLUSTER.prev"}, true, "on an empty one"},
		"NODE damaged":       {3, []string{"NODE", "NODE.prev"}, false, "on an empty one"},
		"NODE and raft gone": {3, []string{"NODE", "NODE.prev", "raft"}, true, "on an empty one"},
		"meta of one node":   {1, []string{"meta"}, true, "millrace cluster recover"},
		"one copy of each":   {3, []string{"CLUSTER", "NODE"}, false, ""},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T, c *clustertest.Cluster) {
				publish(t, c.Client(), "orders", 0, 5)
				c.Settle()
				n := c.Nodes[0]
				n.Stop()
				before := filesEnding(n.Disk, "topics", "")
				for _, file := range tc.files {
					if tc.remove {
						require.NoError(t, n.Disk.RemoveAll(file))
					} else {
						flip(t, n.Disk, file)
					}
				}
				err := n.TryStart()
				if tc.advice == "" {
					require.NoError(t, err)
					requireOnEveryNode(t, c, "orders", numbers(0, 5))
				} else {
					require.ErrorContains(t, err, tc.advice)
					require.Equal(t, before, filesEnding(n.Disk, "topics", ""))
				}
			}, clustertest.Options{Nodes: tc.nodes})
		})
	}
}

// awaitReplacement waits until the cluster has no other members than its running nodes.
func awaitReplacement(c *clustertest.Cluster) {
	c.Await("the former member to be gone", func() bool {
		return !slices.ContainsFunc(c.Nodes, func(n *clustertest.Node) bool { return len(n.Member.Nodes()) != len(c.Nodes) })
	})
	c.Settle()
}

func TestWipedNodeTakesOverItsPredecessorsReplicas(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		create(t, c.Client(), "orders", 3)
		for i, n := range c.Nodes { // in the end no founder is left
			publish(t, c.Client(), "orders", 5*i, 5*i+5)
			old := n.Member.Self()
			n.Kill()
			n.Disk = vfs.NewMem()
			n.Start()
			require.NotEqual(t, old, n.Member.Self())
			awaitReplacement(c)
		}
		requireOnEveryNode(t, c, "orders", numbers(0, 15))
	})
}

func TestWipedNodeDoesNotElectALaggingOne(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		a, wiped, lagging := c.Nodes[0], c.Nodes[1], c.Nodes[2]
		publish(t, a.Client(), "orders", 0, 5)
		c.Settle()
		id := meta.PartitionID{Topic: a.Member.Topic("orders").ID}
		lagging.Isolate()
		publish(t, a.Client(), "orders", 5, 15)
		a.Kill()
		wiped.Kill()
		wiped.Disk = vfs.NewMem()
		joining := bootstrap(t, wiped, a.Peer, wiped.Peer, lagging.Peer)
		c.Heal()
		requireNoLeader(t, c, id)
		require.Empty(t, joining.result)
		a.Start()
		require.NoError(t, joining.wait(c))
		wiped.Start()
		awaitReplacement(c)
		requireOnEveryNode(t, c, "orders", numbers(0, 15))
	})
}

func TestClaimingAnAddressEvictsNoMember(t *testing.T) {
	var claimed atomic.Pointer[string]
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		member, other := c.Nodes[1], c.NewNode()
		claimed.Store(new(member.Peer))
		require.ErrorContains(t, other.TryStart(), "this data directory is not that member's")
		member.Kill() // nor does it suffice that the member is down
		require.ErrorIs(t, other.TryStart(), context.DeadlineExceeded)
		member.Start()
		c.Settle()
		require.Len(t, c.Nodes[0].Member.Nodes(), 3)
	}, clustertest.Options{Cluster: func(n *clustertest.Node, o *cluster.Options) {
		if n.Index == 3 {
			o.Peer = *claimed.Load()
		}
	}})
}

func TestEmptyDirectoryDoesNotReplaceTheOnlyCopy(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		create(t, c.Client(), "single", 1, setting(protocol.SettingReplicas, 1))
		publish(t, c.Client(), "single", 0, 5)
		n := c.Leader("single", 0)
		n.Stop()
		unmounted := n.Disk
		n.Disk = vfs.NewMem()
		require.ErrorIs(t, n.TryStart(), context.DeadlineExceeded)
		n.Disk = unmounted
		n.Start()
		require.Equal(t, numbers(0, 5), read(t, n.Client(), "single"))
	})
}

func TestTombstoneIsNotMissedByANodeThatWasDownOrRebuilt(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		cl, absent, rebuilt := c.Nodes[0].Client(), c.Nodes[2], c.Nodes[1]
		create(t, cl, "state", 1, setting(protocol.SettingCleanup, uint64(protocol.CleanupCompact)), setting(protocol.SettingDeleteRetention, 1000))
		send := func(key string, value []byte) {
			p, err := cl.NewProducer()
			require.NoError(t, err)
			_, err = p.Send(t.Context(), client.Message{Topic: "state", Key: []byte(key), Value: value})
			require.NoError(t, errors.Join(err, p.Close(t.Context())))
		}
		send("k", []byte("old"))
		c.Settle()
		absent.Stop()
		send("k", nil)
		send("other", []byte("kept"))
		c.Await("the tombstone to go", func() bool {
			_, err := cl.CompactTopic(t.Context(), "state", protocol.AllPartitions)
			require.NoError(t, err)
			testenv.Sleep(2 * time.Second)
			return len(read(t, cl, "state")) == 1
		})
		absent.Start()
		c.Settle()
		rebuilt.Stop()
		require.NoError(t, rebuilt.Disk.RemoveAll(replicaDir(c, "state")))
		rebuilt.Start()
		awaitRebuilds(t, c, rebuilt, 1)
		testenv.Sleep(6 * time.Second) // compacted segments pass the scrub
		requireOnEveryNode(t, c, "state", []string{"kept"})
		require.EqualValues(t, 4, rebuilt.Member.Topic("state").Partitions[0].LastID)
	}, scrubbing)
}

func TestReplicaWithoutAUsableCheckpointIsRebuiltInsteadOfLeading(t *testing.T) {
	for _, when := range []string{"at the start", "at a takeover"} {
		t.Run(when, func(t *testing.T) {
			run(t, func(t *testing.T, c *clustertest.Cluster) {
				cl, victim := c.Nodes[0].Client(), c.Nodes[2]
				publish(t, cl, "orders", 0, 10)
				c.Settle()
				c.Transfer("orders", 0, c.Nodes[0])
				require.NoError(t, cl.CommitGroup(t.Context(), "g", "orders", map[uint32]uint64{0: 10}))
				_, err := cl.TrimTopic(t.Context(), "orders", 0, protocol.End, false)
				require.NoError(t, err)
				publish(t, cl, "orders", 10, 12)
				testenv.Sleep(3 * time.Second)
				if when == "at the start" {
					victim.Stop()
				}
				flip(t, victim.Disk, filesEnding(victim.Disk, replicaDir(c, "orders"), ".state")...)
				if victim.Running() {
					_ = victim.Member.Transfer(t.Context(), "orders", &adminwire.Transfer{To: victim.Member.Self().String()}) // it wins and gives up
				} else {
					victim.Start()
				}
				awaitRebuilds(t, c, victim, 1)
				c.Transfer("orders", 0, victim)
				positions, err := cl.Committed(t.Context(), "g", "orders", 0)
				require.NoError(t, err)
				require.EqualValues(t, 10, positions[0].Committed)
			})
		})
	}
}
