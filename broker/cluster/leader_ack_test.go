package cluster_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

var (
	leaderAck    = setting(protocol.SettingReplicaAck, uint64(protocol.ReplicaAckLeader))
	floorWritten = setting(protocol.SettingDurability, uint64(protocol.LevelWritten))
)

// createOn creates topic t with one partition, which the node leads.
func createOn(t *testing.T, c *clustertest.Cluster, leader *clustertest.Node, settings ...protocol.Setting) {
	t.Helper()
	create(t, leader.Client(), "t", 1, settings...)
	c.Settle()
	c.Transfer("t", 0, leader)
	c.Settle()
}

func producerOf(t *testing.T, cl *client.Client, options ...client.ProducerOption) *client.Producer {
	t.Helper()
	p, err := cl.NewProducer(options...)
	require.NoError(t, err)
	return p
}

// sendOne publishes a value to topic t and waits for its acknowledgement.
func sendOne(t *testing.T, p *client.Producer, value string) client.Ack {
	t.Helper()
	ack, err := p.Send(t.Context(), client.Message{Topic: "t", Value: []byte(value)})
	require.NoError(t, err)
	return ack
}

// counterOf sums a counter of STATS over nodes.
func counterOf(name string, nodes ...*clustertest.Node) (sum uint64) {
	synctest.Wait()
	for _, n := range nodes {
		for _, s := range n.Server.Stats() {
			if s.Name == name {
				sum += s.Value
			}
		}
	}
	return sum
}

func epochOf(t *testing.T, n *clustertest.Node) uint32 {
	t.Helper()
	info, err := n.Client().DescribeTopic(t.Context(), "t")
	require.NoError(t, err)
	return info.Partitions[0].Epoch
}

// stalls holds up disk operations of chosen nodes.
type stalls struct {
	mu    sync.Mutex
	until map[int]chan struct{}
	kinds func(vfs.Op) bool
}

func (s *stalls) fault(n *clustertest.Node, op vfs.Op) error {
	s.mu.Lock()
	over := s.until[n.Index]
	s.mu.Unlock()
	if over != nil && s.kinds(op) {
		<-over
	}
	return nil
}

// begin stalls the nodes until the result is called, or the test ends.
func (s *stalls) begin(t *testing.T, nodes ...*clustertest.Node) (end func()) {
	synctest.Wait()
	over := make(chan struct{})
	s.mu.Lock()
	defer s.mu.Unlock()
	s.until = map[int]chan struct{}{}
	for _, n := range nodes {
		s.until[n.Index] = over
	}
	end = sync.OnceFunc(func() { close(over) })
	t.Cleanup(end)
	return end
}

func syncStalls() *stalls {
	return &stalls{kinds: func(op vfs.Op) bool { return op.Kind == vfs.OpSync }}
}

func TestLeaderAcksComeBeforeTheCommitAndReadersAfterIt(t *testing.T) {
	disks := syncStalls()
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		leader := c.Nodes[0]
		createOn(t, c, leader, leaderAck, floorWritten)
		cl := c.Nodes[1].Client() // forwarded
		written, durable := producerOf(t, cl), producerOf(t, cl, client.Durable(protocol.LevelDurable))
		require.Equal(t, protocol.LevelWritten, sendOne(t, written, "0").Level)
		require.Equal(t, protocol.LevelQuorum, sendOne(t, producerOf(t, cl, client.Durable(protocol.LevelQuorum)), "1").Level)

		resume := disks.begin(t, c.Others(leader)...)
		require.Equal(t, protocol.LevelWritten, sendOne(t, written, "2").Level)
		require.Equal(t, protocol.LevelDurable, sendOne(t, durable, "3").Level)
		info, err := leader.Client().DescribeTopic(t.Context(), "t")
		require.NoError(t, err)
		require.EqualValues(t, 2, info.Partitions[0].End, "uncommitted messages are not visible")

		acked := make(chan string, 1)
		go func() { // an acknowledged offset is not out of range
			defer close(acked)
			for r, err := range leader.Client().Read(t.Context(), "t", client.From(protocol.At(3)), client.MaxRecords(1)) {
				if err == nil {
					acked <- string(r.Value)
				}
			}
		}()
		previewed := make(chan error, 1)
		go func() {
			_, err := leader.Client().TrimTopic(t.Context(), "t", 0, protocol.At(4), true)
			previewed <- err
		}()
		synctest.Wait()
		require.Empty(t, acked)
		resume()
		require.NoError(t, <-previewed)
		require.Equal(t, "3", <-acked)
		require.Equal(t, numbers(0, 4), read(t, cl, "t"))

		ack, err := written.Send(t.Context(), client.Message{Topic: "t", Delay: time.Hour})
		require.NoError(t, err)
		require.Equal(t, protocol.LevelQuorum, ack.Level, "a ticket is never given twice")
	}, clustertest.Options{Fault: disks.fault})
}

func TestLevelDurableWaitsForTheLeadersDisk(t *testing.T) {
	disks := syncStalls()
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		createOn(t, c, c.Nodes[0], leaderAck)
		p := producerOf(t, c.Nodes[0].Client())
		sendOne(t, p, "0")
		resume := disks.begin(t, c.Nodes...)
		acks := make(chan client.Ack, 1)
		require.NoError(t, p.Async(client.Message{Topic: "t"}, func(a client.Ack, _ error) { acks <- a }))
		synctest.Wait()
		require.Empty(t, acks)
		resume()
		require.Equal(t, protocol.LevelDurable, (<-acks).Level)
	}, clustertest.Options{Fault: disks.fault})
}

func TestLeaderAcksStopAtTheBoundOfUncommittedBytes(t *testing.T) {
	disks := syncStalls()
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		leader := c.Nodes[0]
		createOn(t, c, leader, leaderAck, floorWritten)
		p := producerOf(t, leader.Client())
		sendOne(t, p, "first")
		resume := disks.begin(t, c.Others(leader)...)
		large := make([]byte, 900<<10)
		for range 4 {
			require.Equal(t, protocol.LevelWritten, sendOne(t, p, string(large)).Level)
		}
		acks := make(chan client.Ack, 1)
		require.NoError(t, p.Async(client.Message{Topic: "t", Value: large}, func(a client.Ack, _ error) { acks <- a }))
		synctest.Wait()
		require.Empty(t, acks, "the fifth exceeds 4 MiB")
		resume()
		require.Equal(t, protocol.LevelQuorum, (<-acks).Level)
		require.Equal(t, protocol.LevelWritten, sendOne(t, p, "last").Level)
	}, clustertest.Options{Fault: disks.fault})
}

func TestPlannedHandOversAndChangesOfReplicaAckSignalNoLoss(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		createOn(t, c, c.Nodes[0])
		cl := c.Client()
		p := producerOf(t, cl)
		alter := func(to protocol.ReplicaAck) {
			_, err := cl.AlterTopic(t.Context(), "t", protocol.TopicSettings{setting(protocol.SettingReplicaAck, uint64(to))})
			require.NoError(t, err)
			c.Settle()
		}
		require.Equal(t, protocol.LevelQuorum, sendOne(t, p, "0").Level)
		alter(protocol.ReplicaAckLeader)
		require.Equal(t, protocol.LevelDurable, sendOne(t, p, "1").Level)
		c.Transfer("t", 0, c.Nodes[1])
		require.Equal(t, protocol.LevelDurable, sendOne(t, p, "2").Level)
		c.Nodes[1].Stop()
		c.Nodes[1].Start()
		c.Settle()
		require.Equal(t, protocol.LevelDurable, sendOne(t, p, "3").Level)
		alter(protocol.ReplicaAckQuorum)
		require.Equal(t, protocol.LevelQuorum, sendOne(t, p, "4").Level)
		c.Leader("t", 0).Kill()
		sendOne(t, p, "5")
		require.NoError(t, p.Close(t.Context()))

		require.Equal(t, numbers(0, 6), read(t, cl, "t"))
		require.Zero(t, epochOf(t, c.Leader("t", 0)))
		require.Zero(t, counterOf("cluster_lossy_failovers", c.Others(nil)...))
	})
}

func TestACleanRestartOfTheOnlyReplicaSignalsNoLoss(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		n := c.Nodes[0]
		createOn(t, c, n, leaderAck)
		publish(t, n.Client(), "t", 0, 3)
		n.Stop()
		n.Start()
		c.Settle()
		require.Zero(t, epochOf(t, n))
		n.Kill()
		n.Start()
		c.Settle()
		require.EqualValues(t, 1, epochOf(t, n))
	}, clustertest.Options{Nodes: 1})
}

// loseSuffix has the leader of t acknowledge values that no other node gets, and kills it.
func loseSuffix(t *testing.T, c *clustertest.Cluster, p *client.Producer, values ...string) (killed *clustertest.Node) {
	t.Helper()
	killed = c.Leader("t", 0)
	synctest.Wait()
	killed.Isolate()
	for _, v := range values {
		require.Less(t, sendOne(t, p, v).Level, protocol.LevelQuorum)
	}
	killed.Kill()
	c.Leader("t", 0)
	c.Heal()
	return killed
}

func TestAnUnplannedFailoverRaisesTheEpochForGood(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		createOn(t, c, c.Nodes[0], leaderAck, setting(protocol.SettingSegmentBytes, 64<<10))
		cl := c.Client()
		p := producerOf(t, cl)
		sendOne(t, p, "0")
		old := loseSuffix(t, c, p, "lost", "lost too")

		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		ack, err := p.Send(ctx, client.Message{Topic: "t", Value: []byte("1")})
		require.NoError(t, err)
		require.False(t, ack.Duplicate)
		require.EqualValues(t, 1, ack.Offset)
		require.EqualValues(t, 1, counterOf("cluster_lossy_failovers", c.Others(nil)...))

		err = p.Flush(ctx)
		require.ErrorIs(t, err, protocol.LostSuffix)
		require.ErrorContains(t, err, "at least 2")
		require.NoError(t, p.Flush(ctx), "it is reported once")

		old.Start()
		requireOnEveryNode(t, c, "t", numbers(0, 2))
		require.EqualValues(t, 1, epochOf(t, old))

		_, err = cl.TrimTopic(t.Context(), "t", 0, protocol.End, false) // only checkpoints remember it now
		require.NoError(t, err)
		c.Settle()
		c.Leader("t", 0).Kill()
		require.EqualValues(t, 2, epochOf(t, c.Leader("t", 0)))
	})
}

func TestProducersLearnOfALossAndContinue(t *testing.T) {
	for name, test := range map[string]struct {
		options    []client.ProducerOption
		kept, lost []string
		report     string
	}{
		"all of its messages":  {lost: []string{"x"}, report: "at least 1"},
		"named":                {options: []client.ProducerOption{client.ProducerName("p")}, kept: []string{"0"}, lost: []string{"x", "y"}, report: "at least 2"},
		"unnumbered":           {options: []client.ProducerOption{client.Unnumbered()}, kept: []string{"0"}, lost: []string{"x"}, report: "may have been lost"},
		"none of its messages": {kept: []string{"0"}},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T, c *clustertest.Cluster) {
				createOn(t, c, c.Nodes[0], leaderAck)
				reports := make(chan error, 10)
				p := producerOf(t, c.Client(), append(test.options, client.OnLostSuffix(func(_ string, _ uint32, err error) { reports <- err }))...)
				for _, v := range test.kept {
					sendOne(t, p, v)
				}
				loseSuffix(t, c, p, test.lost...)
				require.False(t, sendOne(t, p, "a").Duplicate)
				require.False(t, sendOne(t, p, "b").Duplicate)
				require.NoError(t, p.Close(t.Context()))
				require.Equal(t, append(test.kept, "a", "b"), read(t, c.Client(), "t"))
				if test.report != "" {
					require.Len(t, reports, 1)
					err := <-reports
					require.ErrorIs(t, err, protocol.LostSuffix)
					require.ErrorContains(t, err, test.report)
				}
				require.Empty(t, reports)
			})
		})
	}
}

// A message with an ID has no sequence number, so the next one continues the producer's sequence without it.
func TestAProducerLearnsOfALostMessageWithAnID(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		createOn(t, c, c.Nodes[0], leaderAck)
		p := producerOf(t, c.Client())
		_, err := p.Send(t.Context(), client.Message{Topic: "t", ID: "first", Value: []byte("0")}) // it waits for the metadata
		require.NoError(t, err)
		sendOne(t, p, "1")
		synctest.Wait()
		c.Nodes[0].Isolate()
		_, err = p.Send(t.Context(), client.Message{Topic: "t", ID: "x", Value: []byte("lost")})
		require.NoError(t, err)
		c.Nodes[0].Kill()
		sendOne(t, p, "2")
		require.Equal(t, numbers(0, 3), read(t, c.Client(), "t"))
		require.ErrorIs(t, p.Close(t.Context()), protocol.LostSuffix)
	})
}
