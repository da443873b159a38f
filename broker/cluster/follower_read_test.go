package cluster_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

const followerBytes = "cluster_follower_read_bytes"

// tailer reads topic t with FromFollower in the background.
type tailer struct {
	t      *testing.T
	values chan string // closed after err is set
	err    error
}

func tailFollower(t *testing.T, cl *client.Client, options ...client.ReadOption) *tailer {
	r := &tailer{t: t, values: make(chan string, 1000)}
	go func() {
		defer close(r.values)
		for rec, err := range cl.Read(t.Context(), "t", append(options, client.FromFollower())...) {
			r.err = err
			if err == nil {
				r.values <- string(rec.Value)
			}
		}
	}()
	synctest.Wait()
	return r
}

// next returns the next value; ok is false once the reader has ended.
func (r *tailer) next() (value string, ok bool) {
	r.t.Helper()
	select {
	case value, ok = <-r.values:
	case <-time.After(30 * time.Second):
		r.t.Fatal("the reader hangs")
	}
	return value, ok
}

func (r *tailer) expect(want ...string) {
	r.t.Helper()
	for _, w := range want {
		got, ok := r.next()
		if !ok {
			r.t.Fatalf("the reader ended with %v before %q", r.err, w)
		}
		require.Equal(r.t, w, got)
	}
}

func (r *tailer) end() error {
	r.t.Helper()
	extra, ok := r.next()
	require.False(r.t, ok, "read %.20q", extra)
	return r.err
}

// awaitFromFollower publishes numbers from next on until the node's replica delivers one.
func (r *tailer) awaitFromFollower(c *clustertest.Cluster, n *clustertest.Node, next int) {
	r.t.Helper()
	before, through := counterOf(followerBytes, n), c.Leader("t", 0).Client()
	for stop := next + 20; counterOf(followerBytes, n) == before; next++ {
		require.Less(r.t, next, stop, "the reader does not return to the follower")
		until := time.Now().Add(2 * time.Second)
		c.Await("the next message to be due", func() bool { return time.Now().After(until) })
		publish(r.t, through, "t", next, next+1)
		r.expect(fmt.Sprint(next))
	}
}

func TestAFollowerDeliversWhatIsCommittedAtOnce(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		leader, follower := c.Nodes[0], c.Nodes[1]
		createOn(t, c, leader)
		publish(t, leader.Client(), "t", 0, 3) // the follower does not know yet that the last is committed
		cl := follower.Client(client.Routing(true))
		forwarded := counterOf("bytes_sent", leader)
		last := tailFollower(t, cl, client.From(protocol.At(3)))
		all := tailFollower(t, cl)
		all.expect(numbers(0, 3)...)

		publish(t, leader.Client(), "t", 3, 4)
		synctest.Wait()
		require.Len(t, all.values, 1, "without waiting for a heartbeat")
		last.expect("3")
		require.NotZero(t, counterOf(followerBytes, follower))
		require.Equal(t, forwarded, counterOf("bytes_sent", leader))

		require.ErrorIs(t, tailFollower(t, cl, client.From(protocol.At(9))).end(), protocol.OffsetOutOfRange)
		bounded := tailFollower(t, cl, client.From(protocol.Position{Kind: protocol.PositionLast, Value: 2}), client.Until(protocol.End))
		bounded.expect("2", "3")
		require.NoError(t, bounded.end())
	})
}

func TestAFollowerHidesWhatIsNotCommitted(t *testing.T) {
	disks := syncStalls()
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		createOn(t, c, c.Nodes[0], leaderAck, floorWritten)
		r := tailFollower(t, c.Nodes[1].Client())
		p := producerOf(t, c.Nodes[0].Client())
		sendOne(t, p, "0")
		r.expect("0")
		resume := disks.begin(t, c.Nodes[0], c.Nodes[2])
		sendOne(t, p, "1")
		synctest.Wait()
		require.Empty(t, r.values)
		resume()
		r.expect("1")
	}, clustertest.Options{Fault: disks.fault})
}

func TestAFollowerDeliversDelayedAtomicAndCompressedMessages(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		createOn(t, c, c.Nodes[0], setting(protocol.SettingCompress, 1))
		r := tailFollower(t, c.Nodes[1].Client())
		p := producerOf(t, c.Nodes[0].Client())
		_, err := p.Send(t.Context(), client.Message{Topic: "t", Value: []byte("late"), Delay: 5 * time.Second})
		require.NoError(t, err)
		long := strings.Repeat("compressible ", 1000)
		sendOne(t, p, long)
		require.NoError(t, p.SendAtomic(t.Context(), client.Message{Topic: "t", Value: []byte("a")}, client.Message{Topic: "t", Value: []byte("b")}))
		r.expect(long, "a", "b", "late")
		require.NotZero(t, counterOf(followerBytes, c.Nodes[1]))
		require.Less(t, counterOf(followerBytes, c.Nodes[1]), uint64(len(long)))
		require.Zero(t, counterOf("bytes_sent", c.Nodes[0]))
	})
}

func TestAFollowersReaderSurvivesChangesOfLeader(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		follower := c.Nodes[1]
		createOn(t, c, c.Nodes[0])
		r, cl := tailFollower(t, follower.Client()), c.Client()
		for i, change := range []func(){
			func() {},
			func() { c.Transfer("t", 0, follower) },
			func() { c.Transfer("t", 0, c.Nodes[2]) },
			func() { c.Nodes[2].Kill() },
			func() { c.Transfer("t", 0, c.Nodes[0]) },
		} {
			change()
			publish(t, cl, "t", 2*i, 2*i+2)
			r.expect(numbers(2*i, 2*i+2)...)
		}
		r.awaitFromFollower(c, follower, 10)
	})
}

func TestAReaderLeavesAFollowerThatIsCutOff(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		createOn(t, c, c.Nodes[1])
		r := tailFollower(t, c.Client()) // connects to the first node
		publish(t, c.Nodes[1].Client(), "t", 0, 2)
		r.expect("0", "1")
		require.NotZero(t, counterOf(followerBytes, c.Nodes[0]))
		c.Nodes[0].Isolate()
		publish(t, c.Nodes[1].Client(), "t", 2, 4)
		r.expect("2", "3")
	})
}

// brokenReplica fails the operations of some kinds on the partitions of the second node.
type brokenReplica struct {
	on    atomic.Bool
	match func(vfs.Op) bool
}

func (b *brokenReplica) fault(n *clustertest.Node, op vfs.Op) error {
	if n.Index == 1 && b.on.Load() && b.match(op) {
		return fmt.Errorf("injected failure of %s", op.Name)
	}
	return nil
}

func TestAReaderLeavesAFollowerWithAFullDiskAndReturns(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		leader, follower := c.Nodes[0], c.Nodes[1]
		createOn(t, c, leader)
		r := tailFollower(t, follower.Client())
		publish(t, leader.Client(), "t", 0, 2)
		r.expect("0", "1")

		follower.Disk.SetSpace(0, 1<<40)
		c.Await("the follower's disk to count as full", func() bool { return len(follower.Broker.Health().Findings) > 0 || counterOf("problems", follower) > 0 })
		served := counterOf(followerBytes, follower)
		publish(t, leader.Client(), "t", 2, 4)
		r.expect("2", "3")
		late := tailFollower(t, follower.Client(), client.From(protocol.At(3)), client.Until(protocol.End))
		late.expect("3")
		require.Equal(t, served, counterOf(followerBytes, follower))
		require.NotZero(t, counterOf("cluster_follower_reads_relayed", follower))

		follower.Disk.SetSpace(1<<39, 1<<40)
		r.awaitFromFollower(c, follower, 4)
	})
}

func TestAFollowerThatHasNotCopiedARemovalIsNotRead(t *testing.T) {
	copies := &brokenReplica{match: func(op vfs.Op) bool { return strings.Contains(op.Name, "incoming") }}
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		leader, follower := c.Nodes[0], c.Nodes[1]
		createOn(t, c, leader, setting(protocol.SettingCleanup, uint64(protocol.CleanupCompact)))
		cl := leader.Client()
		readAll := func(want ...string) {
			t.Helper()
			r := tailFollower(t, follower.Client(), client.Until(protocol.End))
			r.expect(want...)
			require.NoError(t, r.end())
		}
		publish(t, cl, "t", 0, 5)
		copies.on.Store(true)
		started, err := cl.CompactTopic(t.Context(), "t", 0)
		require.NoError(t, err)
		_, err = cl.AwaitCompaction(t.Context(), "t", started, nil)
		require.NoError(t, err)
		readAll("4")
		require.Zero(t, counterOf(followerBytes, follower))

		copies.on.Store(false)
		c.Await("the follower to serve the compacted segment", func() bool {
			readAll("4")
			return counterOf(followerBytes, follower) > 0
		})

		publish(t, cl, "t", 5, 7)
		copies.on.Store(true)
		_, err = cl.TrimTopic(t.Context(), "t", 0, protocol.End, false)
		require.NoError(t, err)
		publish(t, cl, "t", 7, 8)
		readAll("7")
		require.ErrorIs(t, tailFollower(t, follower.Client(), client.From(protocol.At(5))).end(), protocol.OffsetOutOfRange)
	}, clustertest.Options{Fault: copies.fault})
}

func TestAFollowerServesAPartitionThatStartsInsideABatch(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		leader, follower := c.Nodes[0], c.Nodes[1]
		createOn(t, c, leader)
		var messages []client.Message
		for _, value := range numbers(0, 4) {
			messages = append(messages, client.Message{Topic: "t", Value: []byte(value)})
		}
		require.NoError(t, producerOf(t, leader.Client()).SendAtomic(t.Context(), messages...))
		topic, err := leader.Broker.Topic("t")
		require.NoError(t, err)
		require.NoError(t, topic.Partitions()[0].Retention().HideBefore(t.Context(), 2, false))

		r := tailFollower(t, follower.Client(), client.Until(protocol.End))
		r.expect("2", "3")
		require.NoError(t, r.end())
		require.NotZero(t, counterOf(followerBytes, follower))
	})
}

func TestAnUnreadableFollowerIsNotRead(t *testing.T) {
	reads := &brokenReplica{match: func(op vfs.Op) bool { return op.Kind == vfs.OpRead && strings.HasPrefix(op.Name, "topics") }}
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		createOn(t, c, c.Nodes[0])
		r := tailFollower(t, c.Nodes[1].Client())
		publish(t, c.Nodes[0].Client(), "t", 0, 2)
		r.expect("0", "1")
		reads.on.Store(true)
		publish(t, c.Nodes[0].Client(), "t", 2, 4)
		r.expect("2", "3")
		require.NotZero(t, counterOf("bytes_sent", c.Nodes[0]))
	}, clustertest.Options{Fault: reads.fault})
}

func TestAFollowersReaderSurvivesARebuildAndAMove(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		leader, follower := c.Nodes[0], c.Nodes[1]
		createOn(t, c, leader)
		c.NewNode().Start()
		c.Settle()
		r, cl := tailFollower(t, follower.Client()), leader.Client()
		publish(t, cl, "t", 0, 2)
		r.expect("0", "1")

		reassign(t, leader, "t", meta.Move{Renew: idsOf(follower)})
		publish(t, cl, "t", 2, 4)
		awaitMoved(c, "t")
		r.expect("2", "3")

		reassign(t, leader, "t", meta.Move{Nodes: idsOf(leader, c.Nodes[2], c.Nodes[3])})
		publish(t, cl, "t", 4, 6)
		awaitMoved(c, "t")
		publish(t, cl, "t", 6, 8)
		r.expect(numbers(4, 8)...)

		reassign(t, leader, "t", meta.Move{Nodes: idsOf(leader, follower, c.Nodes[2])})
		r.awaitFromFollower(c, follower, 8)
	})
}

func TestAFollowersReaderEndsWithItsTopicOrItsRight(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		admin := c.Nodes[0].Client(asRoot)
		create(t, admin, "t", 1)
		c.Settle()
		follower := c.Others(c.Leader("t", 0))[0]
		ann := follower.Client(tokenUser(t, admin, "ann"))
		publish(t, admin, "t", 0, 1)
		require.ErrorIs(t, tailFollower(t, ann).end(), protocol.Denied)

		rule := access.Rule{Name: "ann", Resource: access.ResourceTopic, Pattern: "t", Rights: access.AllRights}
		require.NoError(t, admin.PutRule(t.Context(), rule))
		allowed, root := tailFollower(t, ann), tailFollower(t, follower.Client(asRoot))
		allowed.expect("0")
		root.expect("0")
		require.NotZero(t, counterOf(followerBytes, follower))
		require.NoError(t, admin.DeleteRule(t.Context(), rule))
		require.ErrorIs(t, allowed.end(), protocol.Denied)

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.NoError(t, admin.DeleteTopic(ctx, "t"))
		create(t, admin, "t", 1)
		publish(t, admin, "t", 10, 13)
		require.ErrorIs(t, root.end(), protocol.UnknownTopic)
	}, clustertest.WithAuth(t))
}
