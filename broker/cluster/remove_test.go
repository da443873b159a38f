package cluster_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

func change(t *testing.T, cl *client.Client, topic string, m adminwire.Change) error {
	return raw.Of(cl).Ask(t.Context(), protocol.OpClusterChange, topic, &m, new(adminwire.ChangeReply))
}

// awaitRemoval waits until a node is no member and nothing moves, and stops the node if it runs.
func awaitRemoval(c *clustertest.Cluster, gone *clustertest.Node) {
	if gone.Running() {
		c.Await("the node to learn of its removal", gone.Removed)
		gone.Stop()
	}
	for _, n := range c.Others(nil) {
		c.Await("the removal", func() bool {
			s := n.Status("")
			return s.Moving == 0 && !slices.ContainsFunc(s.Nodes, func(m adminwire.Node) bool { return m.Peer == gone.Peer })
		})
	}
}

func metadataVoters(n *clustertest.Node) int {
	return len(slices.DeleteFunc(n.Status("").Metadata.Replicas, func(r adminwire.Replica) bool { return !r.Voter }))
}

func TestTheMetadataLeaderRemovesItselfUnderLoad(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		underLoad(t, c, 1, func() {
			testenv.Sleep(time.Second)
			gone := c.Leader("", 0)
			require.NoError(t, change(t, gone.Client(), "", adminwire.Change{Action: adminwire.Remove, Node: gone.Addr}))
			awaitRemoval(c, gone)
			require.Equal(t, 3, metadataVoters(c.Others(nil)[0]))
			require.ErrorIs(t, gone.TryStart(), cluster.ErrRemoved)

			gone.Disk = vfs.NewMem()
			gone.Start() // under the same addresses
			c.Await("five voters", func() bool { return metadataVoters(gone) == 5 })
		})
	}, clustertest.Options{Nodes: 5})
}

func TestADeadNodeIsReplacedAndLockedOut(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		dead, cl := c.Nodes[0], c.Nodes[1].Client()
		create(t, cl, "orders", 2)
		publish(t, cl, "orders", 0, 20)
		remove := adminwire.Change{Action: adminwire.Remove, Node: dead.Member.Self().String()}
		dead.Kill()
		c.Settle()
		require.ErrorContains(t, change(t, cl, "", remove), "could hold only 1")
		c.NewNode().Start()
		c.Settle()
		require.NoError(t, change(t, cl, "", remove))
		awaitRemoval(c, dead)
		require.NoError(t, change(t, cl, "", remove), "a repetition")
		require.Equal(t, 3, metadataVoters(c.Nodes[1]))

		dead.Start()
		awaitRemoval(c, dead)
		requireOnEveryNode(t, c, "orders", numbers(0, 20))
	})
}

func TestThreeNodesShrinkToOne(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		cl := c.Nodes[2].Client()
		create(t, cl, "orders", 3)
		publish(t, cl, "orders", 0, 20)
		c.Nodes[0].Kill()
		c.Settle()
		for _, gone := range c.Nodes[:2] {
			require.NoError(t, change(t, cl, "", adminwire.Change{Action: adminwire.Shrink, Node: gone.Addr}))
			awaitRemoval(c, gone)
		}
		c.Nodes[2].Kill()
		c.Nodes[2].Start()
		publish(t, cl, "orders", 20, 30)
		require.Equal(t, numbers(0, 30), read(t, cl, "orders"))
	})
}

func TestANodeFindsAClusterWhoseOtherMembersAreAllNew(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		away, old := c.Nodes[0], c.Nodes[1:3]
		away.Kill()
		for _, gone := range old {
			heir := c.NewNode()
			heir.Start()
			c.Settle()
			require.NoError(t, change(t, heir.Client(), "", adminwire.Change{Action: adminwire.Remove, Node: gone.Addr}))
			awaitRemoval(c, gone)
		}
		away.Start()
		c.Settle()
		require.Len(t, away.Member.Nodes(), 3)
	})
}

// stuckMove starts the move of the only replica of orders/0 to a node whose disk refuses its directory.
func stuckMove(t *testing.T, test func(t *testing.T, c *clustertest.Cluster, cl *client.Client, from, to *clustertest.Node)) {
	var refusing sync.Map
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		create(t, c.Client(), "orders", 1, setting(protocol.SettingReplicas, 1))
		from := c.Leader("orders", 0)
		to, cl := c.Others(from)[0], from.Client()
		publish(t, cl, "orders", 0, 20)
		refusing.Store(to, true)
		for range 2 {
			require.NoError(t, change(t, cl, "orders", adminwire.Change{Action: adminwire.Move, Node: from.Addr, To: to.Addr}))
		}
		testenv.Sleep(time.Second)
		s := from.Status("")
		require.Equal(t, []int{1, 0}, []int{s.Moving, s.UnderReplicated})
		require.Equal(t, from.Addr, s.Partitions[0].Leaving[0].Client)
		require.True(t, s.Partitions[0].Replicas[0].Joining)
		require.Contains(t, from.Member.Stats(), protocol.Stat{Name: "cluster_partitions_moving", Value: 1})
		to.Kill()
		refusing.Delete(to)
		c.Leader("", 0)
		test(t, c, cl, from, to)
	}, clustertest.Options{Fault: func(n *clustertest.Node, op vfs.Op) error {
		if _, refuses := refusing.Load(n); refuses && op.Kind == vfs.OpMkdirAll {
			return errors.New("refused by the test")
		}
		return nil
	}})
}

func TestAMoveWhoseTargetDied(t *testing.T) {
	t.Run("is cancelled", func(t *testing.T) {
		stuckMove(t, func(t *testing.T, c *clustertest.Cluster, cl *client.Client, from, to *clustertest.Node) {
			require.NoError(t, change(t, cl, "orders", adminwire.Change{Action: adminwire.CancelMove}))
			to.Start()
			awaitMoved(c, "orders")
			require.Equal(t, []bool{true, false}, []bool{storesFirst(from, "orders"), storesFirst(to, "orders")})
			require.Equal(t, numbers(0, 20), read(t, cl, "orders"))
		})
	})
	t.Run("gets more replicas", func(t *testing.T) {
		stuckMove(t, func(t *testing.T, c *clustertest.Cluster, cl *client.Client, _, to *clustertest.Node) {
			_, err := cl.AlterTopic(t.Context(), "orders", protocol.TopicSettings{setting(protocol.SettingReplicas, 3)})
			require.NoError(t, err)
			to.Start()
			awaitMoved(c, "orders")
			requireOnEveryNode(t, c, "orders", numbers(0, 20))
		})
	})
	t.Run("ends with its topic", func(t *testing.T) {
		stuckMove(t, func(t *testing.T, c *clustertest.Cluster, cl *client.Client, _, to *clustertest.Node) {
			require.NoError(t, cl.DeleteTopic(t.Context(), "orders"))
			to.Start()
			c.Settle()
			for _, n := range c.Nodes {
				left, err := n.Disk.ReadDir("topics")
				require.NoError(t, err)
				require.Empty(t, left)
			}
		})
	})
}

func TestBadChangesAreRefused(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		create(t, c.Client(), "orders", 1, setting(protocol.SettingReplicas, 1))
		has := c.Leader("orders", 0)
		a, b := c.Others(has)[0], c.Others(has)[1]
		cl := a.Client()
		has.Kill()
		c.Leader("", 0)
		for want, m := range map[string]adminwire.Change{
			"unknown action":      {},
			"has 1 partition":     {Action: adminwire.Move, Partition: 1},
			"is not a member":     {Action: adminwire.Remove, Node: a.Member.Self().String()[:1]},
			"has no replica on":   {Action: adminwire.Move, Node: a.Addr, To: b.Addr},
			"is down":             {Action: adminwire.Move, Node: has.Addr, To: has.Addr},
			"has no majority":     {Action: adminwire.Move, Node: has.Addr, To: a.Addr},
			"could lose messages": {Action: adminwire.Shrink, Node: has.Addr},
		} {
			require.ErrorContains(t, change(t, cl, "orders", m), want)
		}
	})
}

func TestLoweringReplicasDeletesCopies(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		cl := c.Client()
		create(t, cl, "orders", 3)
		publish(t, cl, "orders", 0, 20)
		_, err := cl.AlterTopic(t.Context(), "orders", protocol.TopicSettings{setting(protocol.SettingReplicas, 1)})
		require.NoError(t, err)
		awaitMoved(c, "orders")
		for _, n := range c.Nodes {
			require.Contains(t, n.Member.Stats(), protocol.Stat{Name: "cluster_replicas", Value: 1})
		}
		require.Equal(t, numbers(0, 20), read(t, cl, "orders"))
	})
}

// tripwire fails a node's disk from the operation at which a countdown of all nodes' syncs and deletions ends.
type tripwire struct {
	mu      sync.Mutex
	left    int // 0 = not armed
	broken  *clustertest.Node
	tripped chan *clustertest.Node
}

func (w *tripwire) set(left int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.left, w.broken = left, nil
}

func (w *tripwire) fault(n *clustertest.Node, op vfs.Op) error {
	if op.Kind != vfs.OpSync && op.Kind != vfs.OpSyncDir && op.Kind != vfs.OpRemoveAll {
		return nil
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.left--; w.left == 0 {
		w.broken = n
		w.tripped <- n
	}
	if w.broken == n {
		return errors.New("the power is about to fail")
	}
	return nil
}

// TestRemovalSurvivesACrashAtEachStep cuts the power of the node that is at the nth durable step of a removal. A soak run
// takes every step, and other runs a seeded sample.
func TestRemovalSurvivesACrashAtEachStep(t *testing.T) {
	const steps = 200
	sample := rand.New(rand.NewPCG(20, 1)).Perm(steps)
	if !soak.Enabled() {
		sample = sample[:6]
	}
	for _, step := range sample {
		t.Run(fmt.Sprint("step ", step), func(t *testing.T) {
			wire := new(tripwire)
			run(t, func(t *testing.T, c *clustertest.Cluster) {
				rng, cl := rand.New(rand.NewPCG(uint64(step), 2)), c.Client()
				create(t, cl, "orders", 1)
				create(t, cl, "single", 1, setting(protocol.SettingReplicas, 1))
				publish(t, cl, "orders", 0, 10)
				publish(t, cl, "single", 0, 10)
				gone := c.Leader("single", 0)
				if _, p := placementOf(t, gone, "orders"); !slices.Contains(p.Nodes(), gone.Member.Self()) {
					reassign(t, gone, "orders", meta.Move{Nodes: append(p.Nodes()[1:], gone.Member.Self())})
					awaitMoved(c, "orders")
				}
				c.Transfer("orders", 0, gone)
				remove := adminwire.Change{Action: adminwire.Remove, Node: gone.Member.Self().String()}
				wire.tripped = make(chan *clustertest.Node, 1)
				wire.set(step + 1)
				_ = change(t, cl, "", remove) // it is repeated below
				select {
				case n := <-wire.tripped:
					victims := []*clustertest.Node{n}
					if step%4 == 0 {
						victims = c.Nodes
					}
					for _, n := range victims {
						n.PowerCut(rng)
					}
					wire.set(0)
					testenv.Sleep(time.Duration(rng.IntN(2000)) * time.Millisecond)
					for _, n := range victims {
						if err := n.TryStart(); n != gone || !errors.Is(err, cluster.ErrRemoved) {
							require.NoError(t, err)
						}
					}
				case <-time.After(3 * time.Second):
					t.Log("the removal has fewer steps")
					wire.set(0)
				}
				stays := c.Others(gone)[0].Client()
				c.Await("the repetition", func() bool { return change(t, stays, "", remove) == nil })
				awaitRemoval(c, gone)
				requireOnEveryNode(t, c, "orders", numbers(0, 10))
				require.Equal(t, numbers(0, 10), read(t, stays, "single"))
			}, clustertest.Options{Nodes: 4, Fault: wire.fault})
		})
	}
}

// breakSomething injects a random fault for a few seconds.
func breakSomething(c *clustertest.Cluster, rng *rand.Rand) {
	testenv.Sleep(time.Duration(300+rng.IntN(1500)) * time.Millisecond)
	n, other := c.Nodes[rng.IntN(len(c.Nodes))], c.Nodes[rng.IntN(len(c.Nodes))]
	switch rng.IntN(7) {
	case 0:
		n.Kill()
	case 1:
		n.PowerCut(rng)
	case 2:
		n.Stop()
	case 3, 4:
		n.Isolate()
	case 5:
		c.Cut(n, other)
	case 6:
		for _, n := range c.Nodes {
			n.Isolate()
		}
		for _, n := range c.Nodes {
			n.PowerCut(rng)
		}
	}
	testenv.Sleep(time.Duration(rng.IntN(3000)) * time.Millisecond)
	c.Heal()
	for _, n := range c.Nodes {
		if !n.Running() {
			n.Start()
		}
	}
}

// TestMovesUnderFaults moves, redirects, cancels and renews replicas at random between faults, under load.
func TestMovesUnderFaults(t *testing.T) {
	seeds := uint64(1)
	if soak.Enabled() {
		seeds = 40
	}
	for seed := range seeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			run(t, func(t *testing.T, c *clustertest.Cluster) {
				rng, cl, accepted := rand.New(rand.NewPCG(seed, 20)), c.Client(), 0
				underLoad(t, c, seed, func() {
					for range 4 {
						c.Settle()
						for range 6 {
							topic := loadTopics[rng.IntN(len(loadTopics))]
							m := adminwire.Change{Action: adminwire.Move, Node: c.Nodes[rng.IntN(4)].Addr, To: c.Nodes[rng.IntN(4)].Addr}
							if change(t, cl, topic, m) == nil { // many make no sense, and are refused
								accepted++
							}
							testenv.Sleep(time.Duration(rng.IntN(150)) * time.Millisecond)
							if rng.IntN(3) == 0 {
								_ = change(t, cl, topic, adminwire.Change{Action: adminwire.CancelMove}) // likewise
							}
						}
						victim := c.Nodes[rng.IntN(4)]
						victim.PowerCut(rng) // while the last changes are in progress
						victim.Start()
						breakSomething(c, rng)
					}
				})
				require.Positive(t, accepted)
				for _, topic := range loadTopics {
					awaitMoved(c, topic)
					_, p := placementOf(t, c.Nodes[0], topic)
					for _, n := range c.Nodes {
						_, topicPartition := p.On(n.Member.Self())
						c.Await("the directories to follow", func() bool { return storesFirst(n, topic) == topicPartition })
					}
				}
			}, clustertest.Options{Nodes: 4})
		})
	}
}

func TestAChangeThatWouldFillADiskIsRefused(t *testing.T) {
	for _, state := range []string{"running", "dead"} {
		t.Run(state, func(t *testing.T) {
			run(t, func(t *testing.T, c *clustertest.Cluster) {
				asked, cl := c.Nodes[1], c.Nodes[1].Client()
				create(t, cl, "orders", 1)
				fillSegments(t, cl, "orders", "abcd")
				var gone, target *clustertest.Node
				for _, n := range c.Nodes {
					n.Disk.SetSpace(16<<20+100<<10, 1<<30) // 100 KiB above the reserve
					if !storesFirst(n, "orders") {
						target = n
					} else if n != asked {
						gone = n
					}
				}
				testenv.Sleep(2 * time.Second)
				if state == "dead" {
					gone.Kill()
					c.Settle()
				}
				const refusal = `too little disk space: its new replicas need 1\d\d KiB, and 16.* MiB are free, of which 16.* MiB are reserved`
				remove := adminwire.Change{Action: adminwire.Remove, Node: gone.Addr}
				require.Regexp(t, refusal, change(t, cl, "", remove))
				require.Regexp(t, refusal, change(t, cl, "orders", adminwire.Change{Action: adminwire.Move, Node: gone.Addr, To: target.Addr}))
				require.Zero(t, asked.Status("").Moving)

				added := c.NewNode()
				added.Start()
				c.Settle()
				require.NoError(t, change(t, cl, "", remove))
				awaitRemoval(c, gone)
				require.True(t, storesFirst(added, "orders"))
				require.False(t, storesFirst(target, "orders"))
			}, clustertest.Options{Nodes: 4})
		})
	}
}

func TestMovesThatWerePlannedTogetherDoNotCountOnTheSameSpace(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		cl := c.Client()
		for _, topic := range []string{"a", "b"} {
			create(t, cl, topic, 1)
			fillSegments(t, cl, topic, "abcd")
		}
		added := c.NewNode()
		added.Start()
		c.Settle()
		added.Disk.SetSpace(16<<20+200<<10, 1<<30) // one of them fits above the reserve
		nodes := idsOf(c.Nodes[0], c.Nodes[1], added)
		reassign(t, added, "a", meta.Move{Nodes: nodes})
		id, p := placementOf(t, added, "b")
		second := meta.Move{PartitionID: id, Version: p.Version, Nodes: nodes}
		err := added.Member.Propose(t.Context(), meta.Command{Reassign: []meta.Move{second}})
		require.ErrorContains(t, err, "too little disk space")
	})
}

func TestMoreReplicasGoWhereTheyFit(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		cl := c.Client()
		create(t, cl, "orders", 1, setting(protocol.SettingReplicas, 1))
		fillSegments(t, cl, "orders", "abcd")
		others := c.Others(c.Leader("orders", 0))
		for _, n := range others[:2] {
			n.Disk.SetSpace(16<<20+100<<10, 1<<30) // 100 KiB above the reserve
		}
		three := protocol.TopicSettings{setting(protocol.SettingReplicas, 3)}
		_, err := cl.AlterTopic(t.Context(), "orders", three)
		require.ErrorContains(t, err, "too little disk space")

		others[1].Disk.SetSpace(1<<30, 1<<30)
		_, err = cl.AlterTopic(t.Context(), "orders", three)
		require.NoError(t, err)
		c.Settle()
		require.False(t, storesFirst(others[0], "orders"))
	}, clustertest.Options{Nodes: 4})
}
