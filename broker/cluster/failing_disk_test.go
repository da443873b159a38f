package cluster_test

import (
	"context"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// badSectors fails the reads of each topic's first segment on the chosen nodes, until the replica is set aside.
type badSectors [3]atomic.Bool

func (b *badSectors) fault(n *clustertest.Node, op vfs.Op) error {
	if op.Kind == vfs.OpRename && strings.HasPrefix(op.To, "damaged/") {
		b[n.Index].Store(false)
	}
	if b[n.Index].Load() && readsSegment(op) {
		return syscall.EIO
	}
	return nil
}

func readsSegment(op vfs.Op) bool {
	return op.Kind == vfs.OpRead && strings.HasPrefix(op.Name, "topics/") && strings.HasSuffix(op.Name, "/00000000000000000000-0.wal")
}

// storeOrders publishes ten messages to a partition that the first node leads.
func storeOrders(t *testing.T, c *clustertest.Cluster) {
	create(t, c.Client(), "orders", 1, setting(protocol.SettingSegmentBytes, 64<<10))
	publish(t, c.Client(), "orders", 0, 10)
	c.Settle()
	c.Transfer("orders", 0, c.Nodes[0])
	testenv.Sleep(time.Second)
}

func TestUnreadableReplicaIsRebuilt(t *testing.T) {
	for name, meet := range map[string]func(*testing.T, *clustertest.Cluster){
		"reader": func(t *testing.T, c *clustertest.Cluster) {
			began := time.Now()
			require.Equal(t, numbers(0, 10), read(t, c.Nodes[0].Client(), "orders"))
			require.Less(t, time.Since(began), 8*time.Second)
		},
		"worker": func(t *testing.T, c *clustertest.Cluster) {
			done, err := workOrders(t, c.Nodes[1].Client(), 15*time.Second)
			require.ElementsMatch(t, numbers(0, 10), done, err)
		},
		"verify": func(t *testing.T, c *clustertest.Cluster) {
			result, _ := compareReplicas(t, c.Client(), "orders")
			require.Equal(t, adminwire.Unreadable, result.Verdict)
		},
		"recovery": func(_ *testing.T, c *clustertest.Cluster) {
			c.Nodes[0].Kill()
			c.Nodes[0].Start()
		},
	} {
		t.Run(name, func(t *testing.T) {
			var bad badSectors
			run(t, func(t *testing.T, c *clustertest.Cluster) {
				storeOrders(t, c)
				bad[0].Store(true)
				meet(t, c)
				awaitRebuilds(t, c, c.Nodes[0], 1)
				requireOnEveryNode(t, c, "orders", numbers(0, 10))
			}, clustertest.Options{Fault: bad.fault})
		})
	}
}

// Guarantee: a failing disk is reported, and loses no acknowledged message.
func TestUnreadableReplicasAreKeptWithoutASoundMajority(t *testing.T) {
	var bad badSectors
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		storeOrders(t, c)
		fillSegments(t, c.Client(), "orders", "ab") // without its active segment, a replica cannot append
		want := read(t, c.Client(), "orders")
		testenv.Sleep(time.Second) // the last commit may not have needed the replica that stays sound
		bad[0].Store(true)
		bad[1].Store(true)
		compareReplicas(t, c.Client(), "orders")
		c.Await("the sound replica to lead", func() bool { return c.Leader("orders", 0) == c.Nodes[2] })
		require.Equal(t, want, read(t, c.Client(), "orders"))
		testenv.Sleep(time.Minute)
		require.True(t, bad[0].Swap(false) && bad[1].Swap(false), "a replica was set aside")
		c.Await("the damage to end", func() bool { return len(c.Nodes[0].Member.Problems())+len(c.Nodes[1].Member.Problems()) == 0 })
		requireOnEveryNode(t, c, "orders", want)
	}, clustertest.Options{Fault: bad.fault})
}

func TestMetadataThatCanBeReadAgainNeedsNoRebuild(t *testing.T) {
	var failing [3]atomic.Bool
	fault := func(n *clustertest.Node, op vfs.Op) error {
		if failing[n.Index].Load() && op.Kind == vfs.OpRead && strings.HasPrefix(op.Name, "meta/") {
			return syscall.EIO
		}
		return nil
	}
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		storeOrders(t, c)
		leader := c.Leader("", 0)
		for _, n := range c.Others(leader) {
			failing[n.Index].Store(true)
		}
		_, err := leader.Client().CreateTopic(t.Context(), "more", nil, false)
		require.NoError(t, err)
		testenv.Sleep(3 * time.Second)
		for _, n := range c.Others(leader) {
			require.NotEmpty(t, n.Member.Problems())
			failing[n.Index].Store(false)
		}
		testenv.Sleep(time.Minute)
		for _, r := range leader.Status("").Metadata.Replicas {
			require.True(t, r.State.Current(), "%+v", r)
		}
		for _, n := range c.Nodes {
			require.Zero(t, statOf(n, "cluster_rebuilds"))
		}
	}, clustertest.Options{Fault: fault})
}

// readFirst tries for 20 s to read one message.
func readFirst(t *testing.T, c *clustertest.Cluster) error {
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	for _, err := range c.Client().Read(ctx, "orders", client.From(protocol.Start)) {
		return err
	}
	return ctx.Err()
}

func TestUnreadableOnlyReplicaIsKeptAndItsClientsAreTold(t *testing.T) {
	var bad badSectors
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		create(t, c.Client(), "orders", 1, setting(protocol.SettingReplicas, 1))
		publish(t, c.Client(), "orders", 0, 10)
		holder := c.Leader("orders", 0)
		bad[holder.Index].Store(true)
		_, err := workOrders(t, c.Client(), time.Minute)
		require.ErrorIs(t, err, protocol.StorageFailed)
		require.ErrorIs(t, readFirst(t, c), protocol.StorageFailed)
		awaitProblem(c, holder, "it is the only replica")
		publish(t, c.Client(), "orders", 10, 11)
		require.True(t, bad[holder.Index].Swap(false), "the replica was set aside")
		done, err := workOrders(t, c.Client(), time.Second)
		require.ElementsMatch(t, numbers(0, 11), done, err)
	}, clustertest.Options{Fault: bad.fault})
}

func TestUnreadableLeaderHandsOverWhenASoundReplicaReturns(t *testing.T) {
	var bad badSectors
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		storeOrders(t, c)
		fillSegments(t, c.Client(), "orders", "ab")
		c.Settle()
		c.Nodes[2].Kill()
		for _, node := range []int{1, 0} {
			bad[node].Store(true)
			compareReplicas(t, c.Client(), "orders")
			testenv.Sleep(4 * time.Second)
		}
		require.Equal(t, 0, c.Leader("orders", 0).Index)
		c.Nodes[2].Start()
		c.Await("the sound replica to lead", func() bool { return c.Leader("orders", 0) == c.Nodes[2] })
	}, clustertest.Options{Fault: bad.fault})
}

func TestUnreadableReplicaLetsASoundOneWinTheElection(t *testing.T) {
	for _, unreadable := range []int{1, 2} {
		var bad badSectors
		run(t, func(t *testing.T, c *clustertest.Cluster) {
			storeOrders(t, c)
			bad[unreadable].Store(true)
			compareReplicas(t, c.Client(), "orders")
			testenv.Sleep(3 * time.Second)
			c.Nodes[0].Kill()
			require.Equal(t, 3-unreadable, c.Leader("orders", 0).Index)
		}, clustertest.Options{Fault: bad.fault})
	}
}

func TestBrieflyUnreadableReplicaIsNotRebuilt(t *testing.T) {
	var bad badSectors
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		storeOrders(t, c)
		bad[0].Store(true)
		compareReplicas(t, c.Client(), "orders")
		testenv.Sleep(13 * time.Second)
		bad[0].Store(false)
		awaitRebuilds(t, c, c.Nodes[0], 0)
	}, clustertest.Options{Fault: bad.fault})
}

// workOrders runs a worker for a time, and returns the jobs that it got.
func workOrders(t *testing.T, cl *client.Client, limit time.Duration) (done []string, err error) {
	q, err := cl.Queue("orders", "workers")
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	err = q.Work(ctx, 1, func(_ context.Context, d *client.Delivery) error {
		done = append(done, string(d.Value))
		return nil
	})
	return done, err
}

func TestMemberReportsAFailedFlushOfAnyLog(t *testing.T) {
	for _, dir := range []string{"topics", "meta", "raft"} {
		t.Run(dir, func(t *testing.T) {
			var failing, reported atomic.Bool
			run(t, func(t *testing.T, c *clustertest.Cluster) {
				storeOrders(t, c)
				require.False(t, reported.Load())
				failing.Store(true)
				publish(t, c.Client(), "orders", 10, 11)
				_, _ = c.Nodes[0].Client().CreateTopic(t.Context(), "other", nil, false) // the failing node may lead the metadata
				c.Await("OnStorageError", reported.Load)
				failing.Store(false)
				c.Nodes[2].Kill()
				c.Nodes[2].Start()
				requireOnEveryNode(t, c, "orders", numbers(0, 11))
			}, clustertest.Options{
				Broker: func(o *broker.Options) { o.JournalBytes, o.OnStorageError = -1, func(error) { reported.Store(true) } },
				Fault: func(n *clustertest.Node, op vfs.Op) error {
					if failing.Load() && n.Index == 2 && op.Kind == vfs.OpSync && strings.HasPrefix(op.Name, dir) && strings.HasSuffix(op.Name, ".wal") {
						return syscall.EIO
					}
					return nil
				},
			})
		})
	}
}

// Small appends are durable through the journal, so the flush that closes a log can be the first one to fail.
func TestMemberReportsAReplicaThatCannotBeClosed(t *testing.T) {
	var failing, reported atomic.Bool
	options := clustertest.Options{
		Broker: func(o *broker.Options) { o.OnStorageError = func(error) { reported.Store(true) } },
		Fault: func(n *clustertest.Node, op vfs.Op) error {
			if failing.Load() && n.Index == 2 && op.Kind == vfs.OpSync && strings.HasPrefix(op.Name, "topics/") {
				return syscall.EIO
			}
			return nil
		},
	}
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		create(t, c.Client(), "orders", 4)
		p, err := c.Client().NewProducer()
		require.NoError(t, err)
		for _, key := range numbers(0, 200) { // the journal is used once appends have alternated among partitions
			_, err := p.Send(t.Context(), client.Message{Topic: "orders", Key: []byte(key)})
			require.NoError(t, err)
		}
		require.NoError(t, p.Close(t.Context()))

		failing.Store(true)
		require.NoError(t, c.Client().DeleteTopic(t.Context(), "orders"))
		c.Await("OnStorageError", reported.Load)
		failing.Store(false)
		c.Nodes[2].Kill()
	}, options)
}

func TestRebuildsContinueAfterTheDiskHasFailedThatOfTheMetadata(t *testing.T) {
	var failing, topicsToo atomic.Bool
	options := scrubbing
	options.Fault = func(n *clustertest.Node, op vfs.Op) error {
		if strings.HasPrefix(op.Name, "topics/") && !topicsToo.Load() {
			return nil
		}
		if failing.Load() && n.Index == 2 && (op.Kind == vfs.OpReadDir || op.Kind == vfs.OpCreate) {
			return syscall.EIO
		}
		return nil
	}
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		storeOrders(t, c)
		failing.Store(true)
		// Replicas are checked in any order, and a partition whose damage is found first is renewed at once.
		c.Await("the rebuild of the metadata to fail", func() bool { return statOf(c.Nodes[2], "cluster_rebuilds_blocked") == 1 })
		topicsToo.Store(true)
		c.Await("both rebuilds to be blocked", func() bool { return statOf(c.Nodes[2], "cluster_rebuilds_blocked") == 2 })
		failing.Store(false)
		awaitRebuilds(t, c, c.Nodes[2], 2)
		requireOnEveryNode(t, c, "orders", numbers(0, 10))
	}, options)
}

func TestRebuildsContinueWhenTheMetadataBecomesUnreadableDuringOne(t *testing.T) {
	var bad badSectors
	var badMetadata atomic.Bool
	fault := func(n *clustertest.Node, op vfs.Op) error {
		if op.Kind == vfs.OpRename && strings.HasPrefix(op.To, "damaged/meta") {
			badMetadata.Store(false)
			return nil
		}
		if badMetadata.Load() && n.Index == 2 && op.Kind == vfs.OpRead && strings.HasPrefix(op.Name, "meta") && strings.HasSuffix(op.Name, ".wal") {
			return syscall.EIO
		}
		return bad.fault(n, op)
	}
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		storeOrders(t, c)
		bad[2].Store(true)
		compareReplicas(t, c.Client(), "orders")
		testenv.Sleep(5 * time.Second)
		badMetadata.Store(true) // the next command that the node reads is the renewal of its replica
		awaitRebuilds(t, c, c.Nodes[2], 2)
		requireOnEveryNode(t, c, "orders", numbers(0, 10))
	}, clustertest.Options{Fault: fault})
}
