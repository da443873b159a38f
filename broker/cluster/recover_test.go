package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"path"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// recovery returns the options that recover the first of some stopped nodes.
func recovery(c *clustertest.Cluster, survivors ...*clustertest.Node) cluster.RecoverOptions {
	o := cluster.RecoverOptions{AcceptLoss: true, Now: func() int64 { return time.Now().UnixNano() },
		Dial: func(ctx context.Context, addr string) (net.Conn, error) { return c.Dial(ctx, "tcp", addr) }}
	for _, n := range survivors {
		o.Others = append(o.Others, cluster.Directory{Name: fmt.Sprint("node", n.Index), Disk: n.Disk})
	}
	o.Directory, o.Others = o.Others[0], o.Others[1:]
	return o
}

// filesOf returns the content of every file below dir, except LOCK.
func filesOf(t *testing.T, disk vfs.FS, dir string, files map[string]string) map[string]string {
	t.Helper()
	entries, err := disk.ReadDir(dir)
	require.NoError(t, err)
	for _, e := range entries {
		name := path.Join(dir, e.Name)
		if e.Dir {
			filesOf(t, disk, name, files)
		} else if name != "LOCK" {
			content, err := sealed.ReadFile(disk, name)
			require.NoError(t, err)
			files[name] = string(content)
		}
	}
	return files
}

func delay(t *testing.T, cl *client.Client, topic string) (ticket uint64) {
	t.Helper()
	p, err := cl.NewProducer()
	require.NoError(t, err)
	ack, err := p.Send(t.Context(), client.Message{Topic: topic, Value: []byte("later"), Delay: time.Hour})
	require.NoError(t, errors.Join(err, p.Close(t.Context())))
	return ack.Ticket
}

// consume reads messages as a member of the group g, commits them, leaves, and returns them with the owner epoch.
func consume(t *testing.T, cl *client.Client, topic string, n int) (values []string, epoch uint32) {
	t.Helper()
	g, err := cl.JoinGroup("g", []string{topic})
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for b, err := range g.Batches(ctx) {
		require.NoError(t, err)
		for r := range b.Records() {
			values = append(values, string(r.Value))
		}
		require.NoError(t, b.Commit(ctx))
		epoch = b.Epoch()
		if len(values) >= n {
			break
		}
	}
	return values, epoch
}

func TestRecoveryAfterALostMajority(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		ctx, survivor, cl := t.Context(), c.Nodes[2], c.Client()
		create(t, cl, "t", 1)
		_, err := cl.CreateSubscription(ctx, "t", protocol.SubscriptionSpec{Name: "q", From: protocol.Start}, false)
		require.NoError(t, err)
		publish(t, cl, "t", 0, 10)
		keptTicket := delay(t, cl, "t")
		consume(t, cl, "t", 10)
		c.Settle()
		survivor.Kill()

		// What only the majority gets.
		lostTicket := delay(t, cl, "t")
		publish(t, cl, "t", 10, 20)
		_, lostEpoch := consume(t, cl, "t", 10)
		create(t, cl, "lost", 1)

		o := recovery(c, survivor)
		_, err = cluster.Recover(ctx, o)
		require.ErrorContains(t, err, "is running at", "the majority is alive")
		c.Nodes[0].Kill()
		c.Nodes[1].Kill()

		before := filesOf(t, survivor.Disk, ".", map[string]string{})
		o.AcceptLoss = false
		r, err := cluster.Recover(ctx, o)
		require.NoError(t, err)
		require.True(t, fmt.Sprint(before) == fmt.Sprint(filesOf(t, survivor.Disk, ".", map[string]string{})), "a preview changes nothing")
		require.Equal(t, cluster.Previewed, r.Outcome)
		require.Len(t, r.Former, 2)
		require.Len(t, r.Partitions, 1)
		require.EqualValues(t, 10, r.Partitions[0].End)
		require.False(t, r.Partitions[0].Last.IsZero() || r.Metadata.Changed.IsZero())

		o.AcceptLoss = true
		for _, want := range []cluster.Outcome{cluster.Recovered, cluster.Alone} {
			r, err = cluster.Recover(ctx, o)
			require.NoError(t, err)
			require.Equal(t, want, r.Outcome)
		}
		survivor.Start()
		c.Settle()
		require.Equal(t, numbers(0, 10), read(t, cl, "t"), "the same client continues")
		for _, err := range cl.Read(ctx, "t", client.From(protocol.At(20))) {
			require.ErrorIs(t, err, protocol.LostSuffix)
			break
		}
		_, err = cl.DescribeTopic(ctx, "lost")
		require.ErrorIs(t, err, protocol.UnknownTopic)
		require.ErrorIs(t, cl.CommitGroup(ctx, "g", "t", map[uint32]uint64{0: 20}), protocol.Fenced)

		for range 5 {
			require.Greater(t, delay(t, cl, "t"), lostTicket)
		}
		for ticket, want := range map[uint64]bool{lostTicket: false, keptTicket: true} {
			cancelled, err := cl.CancelScheduled(ctx, "t", 0, ticket)
			require.NoError(t, err)
			require.Equal(t, want, cancelled)
		}
		publish(t, cl, "t", 100, 105)
		values, epoch := consume(t, cl, "t", 5)
		require.Equal(t, numbers(100, 105), values)
		require.Greater(t, epoch, lostEpoch)

		// The former majority returns, and is told to stop.
		for _, n := range c.Nodes[:2] {
			n.Start()
		}
		for _, n := range c.Nodes[:2] {
			c.Await("the lock-out", n.Removed)
		}
		for _, n := range c.Nodes[:2] {
			n.Kill()
			require.ErrorContains(t, n.TryStart(), "was recovered without this node")
		}
		require.False(t, survivor.Removed())

		for _, n := range c.Nodes[:2] {
			n.Disk = vfs.NewMem()
			n.Start()
		}
		want := append(numbers(0, 10), numbers(100, 105)...)
		requireOnEveryNode(t, c, "t", want)
		survivor.Kill()
		require.Equal(t, want, read(t, cl, "t"))
		info, err := cl.DescribeSubscription(ctx, "t", "q")
		require.NoError(t, err)
		require.EqualValues(t, 15, info.Counts.Ready)

		// A second recovery, on a node that joined after the first.
		c.Settle()
		c.Nodes[0].Kill()
		c.Nodes[1].Kill()
		_, err = cluster.Recover(ctx, recovery(c, c.Nodes[1]))
		require.NoError(t, err)
		c.Nodes[1].Start()
		require.Equal(t, want, read(t, cl, "t"))
	})
}

func TestRecoveryTellsARunningReaderThatOffsetsWereReused(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		survivor, cl := c.Nodes[2], c.Client()
		create(t, cl, "t", 1)
		publish(t, cl, "t", 0, 3)
		c.Settle()
		survivor.Kill()
		_, err := cl.AlterTopic(t.Context(), "t", protocol.TopicSettings{leaderAck})
		require.NoError(t, err)
		c.Settle()
		publish(t, cl, "t", 3, 6)
		c.Settle()
		crashed := c.Leader("t", 0) // its failover raises the epoch, and the survivor's log does not record that
		crashed.Kill()
		crashed.Start()
		c.Settle()
		require.NotZero(t, epochOf(t, crashed))

		var blocked atomic.Bool // the reader returns only after the log has grown again
		reader := c.Client(client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			if blocked.Load() {
				return nil, syscall.ECONNREFUSED
			}
			return c.Dial(ctx, network, addr)
		}))
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		for r, err := range reader.Read(ctx, "t", client.From(protocol.Start)) {
			if err != nil {
				require.ErrorIs(t, err, protocol.LostSuffix)
				return
			}
			require.Less(t, r.Offset, uint64(6))
			if r.Offset == 5 {
				blocked.Store(true)
				c.Nodes[0].Kill()
				c.Nodes[1].Kill()
				_, err := cluster.Recover(ctx, recovery(c, survivor))
				require.NoError(t, err)
				testenv.Sleep(time.Second)
				survivor.Start()
				publish(t, cl, "t", 100, 110)
				blocked.Store(false)
			}
		}
		t.Fatal("the reader was not told")
	})
}

// twoSurvivors leaves five stopped nodes. Topic a has its only replica on the first and topic b on the second. Topic c
// has five, and the second node has more of it, and of the metadata, than the first.
func twoSurvivors(t *testing.T, c *clustertest.Cluster) (first, second *clustertest.Node) {
	cl := c.Client()
	create(t, cl, "a", 1, setting(protocol.SettingReplicas, 1))
	create(t, cl, "b", 1, setting(protocol.SettingReplicas, 1))
	create(t, cl, "c", 1, setting(protocol.SettingReplicas, 5))
	for _, topic := range []string{"a", "b", "c"} {
		publish(t, cl, topic, 0, 3)
	}
	c.Settle()
	first, second = c.Leader("a", 0), c.Leader("b", 0)
	require.NotSame(t, first, second)
	first.Kill()
	publish(t, cl, "c", 3, 6)
	create(t, cl, "d", 1, setting(protocol.SettingReplicas, 4))
	testenv.Sleep(time.Second) // Settle would wait for a leader of a
	for _, n := range c.Others(nil) {
		n.Kill()
	}
	return first, second
}

func requireBothSurvivors(t *testing.T, n *clustertest.Node) {
	t.Helper()
	n.Start()
	cl := n.Client()
	for topic, want := range map[string][]string{"a": numbers(0, 3), "b": numbers(0, 3), "c": numbers(0, 6), "d": nil} {
		publish(t, cl, topic, 9, 10)
		require.Equal(t, append(want, "9"), read(t, cl, topic), topic)
	}
	require.NoError(t, cl.Close())
	n.Kill()
}

func TestRecoveryTakesTheBestCopyOfEachPartition(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		first, second := twoSurvivors(t, c)
		image := first.Disk.CrashClean()

		o := recovery(c, first)
		r, err := cluster.Recover(t.Context(), o)
		require.ErrorContains(t, err, "1 of 3 partitions has no copy here")
		require.Equal(t, 1, r.Empty())
		o.AllowEmpty = true
		_, err = cluster.Recover(t.Context(), o)
		require.NoError(t, err)
		first.Start()
		cl := first.Client()
		publish(t, cl, "b", 7, 8)
		require.Equal(t, numbers(7, 8), read(t, cl, "b"))
		first.Kill()

		first.Disk = image
		_, err = cluster.Recover(t.Context(), recovery(c, first, first))
		require.ErrorContains(t, err, "name each directory once")
		_, err = cluster.Recover(t.Context(), recovery(c, first, second))
		require.NoError(t, err)
		requireBothSurvivors(t, first)
		require.ErrorContains(t, second.TryStart(), "was recovered without this node")
		_, err = cluster.Recover(t.Context(), recovery(c, second))
		require.ErrorContains(t, err, "was recovered without this node")
	}, clustertest.Options{Nodes: 5})
}

func TestRecoveryCanBeRepeatedAfterACrashAtAnyWrite(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		first, second := twoSurvivors(t, c)
		// Each image is what a crash before one of the writes would leave.
		var mu sync.Mutex
		var images []*vfs.Mem
		rng, disk, other := rand.New(rand.NewPCG(1, 2)), first.Disk, second.Disk.CrashClean()
		o := recovery(c, first, second)
		o.Disk = vfs.Fault(disk, func(op vfs.Op) error {
			switch op.Kind {
			case vfs.OpCreate, vfs.OpMkdirAll, vfs.OpRename, vfs.OpRemove, vfs.OpRemoveAll, vfs.OpSyncDir, vfs.OpWrite, vfs.OpWritev, vfs.OpSync, vfs.OpTruncate:
				mu.Lock()
				defer mu.Unlock()
				images = append(images, disk.CrashClean())
			}
			return nil
		})
		_, err := cluster.Recover(t.Context(), o)
		require.NoError(t, err)
		require.Greater(t, len(images), 100)
		images = append(images, disk.CrashClean())
		for i, image := range images {
			if i%soak.Step(67) != 0 && i < len(images)-1 {
				continue
			}
			for _, first.Disk = range []*vfs.Mem{image.Crash(rng), image} {
				second.Disk = other.CrashClean()
				_, err := cluster.Recover(t.Context(), recovery(c, first, second))
				require.NoError(t, err, "write %d", i)
				requireBothSurvivors(t, first)
			}
		}
	}, clustertest.Options{Nodes: 5})
}

func TestNodeDoesNotStartDuringARecovery(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		for _, n := range c.Nodes {
			n.Kill()
		}
		o := recovery(c, c.Nodes[0])
		o.Disk = vfs.Fault(o.Disk, func(op vfs.Op) error {
			if op.Kind == vfs.OpRename && op.Name == "raft" {
				return syscall.EIO
			}
			return nil
		})
		_, err := cluster.Recover(t.Context(), o)
		require.ErrorContains(t, err, "repeat the command")
		require.ErrorContains(t, c.Nodes[0].TryStart(), "millrace cluster recover --accept-loss")
	})
}
