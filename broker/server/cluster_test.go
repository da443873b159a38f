package server_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/broker/server/forward"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/nodeop"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// joinNode dials a member and says HELLO.
func joinNode(t *testing.T, n *clustertest.Node) *peer {
	t.Helper()
	p := dial(t, n.Addr)
	p.must(p.call(protocol.OpHello, 0, 0, "", &protocol.Hello{MinVersion: 1, MaxVersion: 1, Client: "test"}))
	return p
}

// startLed starts three nodes with the topic t, whose partitions are led by the nodes with the given indexes. Node 2
// leads the metadata group.
func startLed(t *testing.T, leaders ...int) *clustertest.Cluster {
	t.Helper()
	return lead(t, clustertest.Start(t), leaders...)
}

// lead creates the topic of startLed in a running cluster.
func lead(t *testing.T, c *clustertest.Cluster, leaders ...int) *clustertest.Cluster {
	t.Helper()
	p := joinNode(t, c.Nodes[0])
	p.create("t", partitions(uint64(len(leaders))), floor(protocol.LevelWritten))
	require.NoError(t, p.nc.Close())
	c.Settle()
	for n, leader := range leaders {
		c.Transfer("t", uint32(n), c.Nodes[leader])
	}
	c.Transfer("", 0, c.Nodes[2])
	c.Settle()
	return c
}

// viaEach runs a test with a client on the partition's leader, node 1, and with one on node 0, which forwards.
func viaEach(t *testing.T, test func(t *testing.T, c *clustertest.Cluster, p *peer)) {
	for i, name := range []string{"forwarded", "direct"} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				c := startLed(t, 1)
				test(t, c, joinNode(t, c.Nodes[i]))
			})
		})
	}
}

func nodeStat(n *clustertest.Node, name string) uint64 {
	return (&protocol.Stats{Items: n.Server.Stats()}).Get(name)
}

func TestClusterNodeServesPartitionsOfEveryLeader(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := startLed(t, 0, 1, 2)
		for _, n := range c.Nodes {
			p := dial(t, n.Addr)
			var hello protocol.HelloReply
			require.NoError(t, hello.Decode(p.must(p.call(protocol.OpHello, 0, 0, "", &protocol.Hello{MinVersion: 1, MaxVersion: 1}))))
			require.Equal(t, c.Nodes[0].Member.ID(), hello.NodeID)
			require.NotEmpty(t, hello.Cluster)
			require.Equal(t, protocol.Unsupported, p.refused(p.call(nodeop.Open, 0, 1, "t", nil)).Code)
		}

		p := joinNode(t, c.Nodes[0])
		for n := range uint32(3) {
			opened := p.open("t", n)
			require.Equal(t, protocol.LevelQuorum, opened.Floor)
			large := strings.Repeat("x", 600<<10) // more than a link buffers
			p.write(append(run(protocol.LevelWritten, opened.Handle, 1, batch("a")), run(protocol.LevelTopic, opened.Handle, 2, batch(large))...))
			for offset := range uint64(2) {
				h, refused := p.ack(opened.Handle)
				require.Nil(t, refused)
				require.Equal(t, protocol.LevelQuorum, h.Level())
				require.Equal(t, offset, h.Offset())
			}
			p.subscribe(opened.Handle, 7, protocol.Subscribe{From: protocol.Start, HasTo: true, To: protocol.End, Credit: 1 << 30})
			got, _ := p.collect(0, 2)
			require.True(t, got[0] == "0:a" && got[1] == "1:"+large)
			p.must(p.call(protocol.OpClose, 0, opened.Handle, "", nil))
		}
		require.EqualValues(t, 2, nodeStat(c.Nodes[0], "forward_links"))
		require.NoError(t, p.nc.Close())
		synctest.Wait()
		for _, n := range c.Nodes {
			require.Zero(t, nodeStat(n, "forward_links"))
			require.Zero(t, nodeStat(n, "bytes_buffered"))
		}
	})
}

func TestClusterNodeEndsHandlesAndSubscriptionsAfterATransfer(t *testing.T) {
	viaEach(t, func(t *testing.T, c *clustertest.Cluster, p *peer) {
		old := p.open("t", 0).Handle
		p.publish(old, protocol.LevelTopic, "a")
		p.subscribe(old, 1, protocol.Subscribe{From: protocol.End, Credit: 1 << 20})
		p.queueSubscribe(old, 2, "q", 5)
		leased := p.handout()

		c.Transfer("t", 0, c.Nodes[2])
		for range 2 {
			require.Equal(t, protocol.NotLeader, p.refused(p.frame()).Code)
		}
		for range 2 { // the second time, the forwarding node has retired the handle
			p.write(run(protocol.LevelTopic, old, 2, batch("refused")))
			_, refused := p.ack(old)
			require.Equal(t, protocol.UnknownHandle, refused.Code)
			require.Equal(t, protocol.UnknownHandle, p.refused(p.call(protocol.OpProducerInit, 0, old, "", &protocol.ProducerInit{ProducerID: 5})).Code)
			settle := protocol.Settle{Subscription: 2, Items: leased.items(protocol.SettleAck)}
			require.Equal(t, protocol.NotLeader, p.refused(p.call(protocol.OpSettle, 0, 0, "", &settle)).Code, "clients retry only this code")
			testenv.Sleep(time.Second)
		}
		require.EqualValues(t, 1, p.publish(p.open("t", 0).Handle, protocol.LevelTopic, "b"))
	})
}

func TestClusterNodeKeepsTheClientWhenAFormerLeaderDies(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := startLed(t, 1)
		p := joinNode(t, c.Nodes[0])
		p.publish(p.open("t", 0).Handle, protocol.LevelTopic, "a")
		c.Transfer("t", 0, c.Nodes[2])
		testenv.Sleep(time.Second)
		c.Nodes[1].Kill()
		require.EqualValues(t, 1, p.publish(p.open("t", 0).Handle, protocol.LevelTopic, "b"))
	})
}

// A released client would take any refusal for "not appended" and give the sequence number to another message.
func TestClusterNodeNeverAnswersARunOfUnknownOutcome(t *testing.T) {
	viaEach(t, func(t *testing.T, c *clustertest.Cluster, p *peer) {
		handle := p.open("t", 0).Handle
		c.Cut(c.Nodes[0], c.Nodes[1])
		c.Cut(c.Nodes[2], c.Nodes[1])
		p.write(run(protocol.LevelTopic, handle, 1, batch("a")))
		p.eof()
	})
}

func TestClusterFormerLeaderDoesNotAnswerFromMemory(t *testing.T) {
	numbered := attributed(protocol.Prelude{Flags: protocol.FlagProducer, ProducerID: 9, FirstSequence: 40}, "a")
	unanswered := func(t *testing.T, p *peer) { p.eof() }
	refusedWith := func(codes ...protocol.Code) func(*testing.T, *peer) {
		return func(t *testing.T, p *peer) {
			h, b := p.frame()
			for h.Opcode() == protocol.OpQueueSubscribe { // the end of the consumer
				h, b = p.frame()
			}
			require.Contains(t, codes, p.refused(h, b).Code)
		}
	}
	for name, c := range map[string]struct {
		ask  func(p *peer, handle uint32)
		want func(*testing.T, *peer)
	}{
		"OUT_OF_SEQUENCE": {func(p *peer, handle uint32) { p.write(run(protocol.LevelTopic, handle, 1, numbered)) }, unanswered},
		"LEASE_LOST": {func(p *peer, _ uint32) {
			p.send(protocol.OpSettle, 0, 0, 0, "", &protocol.Settle{Subscription: 1, Items: []protocol.SettleItem{{Verb: protocol.SettleAck, Lease: 77, Records: 1}}})
		}, func(t *testing.T, p *peer) {
			h, b := p.frame()
			for h.Opcode() != protocol.OpSettle { // the end of the consumer
				h, b = p.frame()
			}
			var reply protocol.SettleReply
			require.NoError(t, reply.Decode(b))
			require.Equal(t, []protocol.SettleRefusal{{Status: protocol.NotLeader}}, reply.Refused)
		}},
		"OFFSET_OUT_OF_RANGE": {func(p *peer, handle uint32) {
			p.send(protocol.OpSubscribe, 0, 0, handle, "", &protocol.Subscribe{Subscription: 2, From: protocol.At(50)})
		}, refusedWith(protocol.UnknownHandle)},
		"the end of a bounded read": {func(p *peer, handle uint32) {
			p.send(protocol.OpSubscribe, 0, 0, handle, "", &protocol.Subscribe{Subscription: 2, From: protocol.Start, HasTo: true, To: protocol.End})
		}, refusedWith(protocol.UnknownHandle)},
		"OFFSETS": {func(p *peer, _ uint32) {
			p.send(protocol.OpOffsets, 0, 0, 0, "t", &protocol.Offsets{Items: []protocol.OffsetsItem{{Position: protocol.End}}})
		}, refusedWith(protocol.NoQuorum)},
		"COMMITTED": {func(p *peer, _ uint32) {
			p.send(protocol.OpCommitted, 0, 0, 0, "t", &protocol.Committed{Group: "g"})
		}, refusedWith(protocol.NoQuorum)},
		"COMMIT beyond the end": {func(p *peer, _ uint32) {
			p.send(protocol.OpCommit, 0, 0, 0, "t", &protocol.Commit{Group: "g", Items: []protocol.GroupStart{{Committed: 50}}})
		}, refusedWith(protocol.NotLeader, protocol.NoQuorum)},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				// The node keeps its clients, as one that loses only this partition's majority does.
				cluster := lead(t, clustertest.Start(t, clustertest.Options{Server: func(o *server.Options) { o.Cluster = alwaysFit{o.Cluster} }}), 1)
				p := joinNode(t, cluster.Nodes[1])
				handle := p.open("t", 0).Handle
				p.write(run(protocol.LevelTopic, handle, 1, attributed(protocol.Prelude{Flags: protocol.FlagProducer, ProducerID: 9}, "a")))
				_, refused := p.ack(handle)
				require.Nil(t, refused)
				p.queueSubscribe(handle, 1, "q", 0)
				cluster.Nodes[1].Isolate()
				c.ask(p, handle)
				c.want(t, p)
			})
		})
	}
}

// alwaysFit is a node that never finds itself cut off.
type alwaysFit struct{ server.Cluster }

func (alwaysFit) Fitness() forward.Fitness { return forward.Fit }

func TestClusterNodeWithoutQuorumRefusesOpenAndStaysResponsive(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := startLed(t, 1)
		earlier := joinNode(t, c.Nodes[0])
		c.Nodes[1].Kill()
		c.Nodes[2].Kill()
		testenv.Sleep(5 * time.Second) // node 0 may have won an election in between
		earlier.eof()
		p := joinNode(t, c.Nodes[0])
		open := p.send(protocol.OpOpen, 0, 0, 0, "t", &protocol.Open{})
		p.must(p.call(protocol.OpStats, 0, 0, "", nil)) // overtakes the OPEN
		require.Equal(t, protocol.NoQuorum, p.refused(p.response(protocol.OpOpen, open)).Code)
		require.Equal(t, protocol.NoQuorum, p.refused(p.call(protocol.OpGroupJoin, 0, 0, "g", &protocol.GroupJoin{Member: 1, Topics: []string{"t"}})).Code)

		offsets := p.send(protocol.OpOffsets, 0, 0, 0, "t", &protocol.Offsets{Items: []protocol.OffsetsItem{{Position: protocol.End}}})
		first, err := p.r.Next()
		require.NoError(t, err)
		require.Equal(t, protocol.MagicPing, protocol.HeaderOf(first).Magic(), "a node that waits must not look frozen")
		require.Equal(t, protocol.NoQuorum, p.refused(p.response(protocol.OpOffsets, offsets)).Code)

		var info protocol.TopicInfo
		require.NoError(t, info.Decode(p.must(p.call(protocol.OpTopicDescribe, 0, 0, "t", nil))))
		require.Equal(t, protocol.PartitionFailed, info.Partitions[0].State)

		c.Nodes[2].Start()
		c.Settle()
		p.publish(p.open("t", 0).Handle, protocol.LevelTopic, "a")
	})
}

// A client may publish what it made of a message and ack that message without waiting in between.
func TestClusterNodeSettlesOnlyAfterEarlierRunsAreAnswered(t *testing.T) {
	for name, leaders := range map[string][]int{"run forwarded": {1, 0}, "settle forwarded": {0, 2}, "both forwarded": {1, 2}} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				c := startLed(t, leaders...)
				p := joinNode(t, c.Nodes[0])
				out, in := p.open("t", 0).Handle, p.open("t", 1).Handle
				p.publish(in, protocol.LevelTopic, "job")
				p.queueSubscribe(in, 1, "q", 1)
				leased := p.handout()

				queueLeader := c.Nodes[leaders[1]]
				before := nodeStat(queueLeader, "settles")
				if leaders[0] == 0 { // nothing can be committed
					c.Cut(c.Nodes[1], c.Nodes[0])
					c.Cut(c.Nodes[2], c.Nodes[0])
				} else { // the run does not arrive
					c.Cut(c.Nodes[0], c.Nodes[1])
				}
				p.write(append(run(protocol.LevelTopic, out, 1, batch("result")),
					request(protocol.OpSettle, 0, 0, 99, 0, "", &protocol.Settle{Subscription: 1, Items: leased.items(protocol.SettleAck)})...))
				synctest.Wait()
				require.Equal(t, before, nodeStat(queueLeader, "settles"))

				c.Heal()
				_, refused := p.ack(out)
				require.Nil(t, refused)
				p.must(p.response(protocol.OpSettle, 99))
				require.Equal(t, before+1, nodeStat(queueLeader, "settles"))
			})
		})
	}
}

func TestClusterNodeAnswersForwardedRunsAfterAHalfClose(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := joinNode(t, startLed(t, 1).Nodes[0])
		handle := p.open("t", 0).Handle
		p.write(run(protocol.LevelTopic, handle, 1, batch("a")))
		require.NoError(t, p.nc.(interface{ CloseWrite() error }).CloseWrite())
		_, refused := p.ack(handle)
		require.Nil(t, refused)
		p.eof()
	})
}

// Local and forwarded subscriptions share one connection, and a client that reads nothing costs one buffer per link.
func TestClusterNodeInterleavesLeadersForASlowReader(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const each = 24
		c := startLed(t, 0, 1, 2)
		p := joinNode(t, c.Nodes[0])
		for n := range uint32(3) {
			handle := p.open("t", n).Handle
			p.publishTexts(handle, each, 4, 64<<10)
			p.subscribe(handle, n, protocol.Subscribe{From: protocol.Start})
		}
		for n := range uint32(3) {
			p.credit(n, 1<<30)
		}
		testenv.Sleep(5 * time.Second)
		require.LessOrEqual(t, nodeStat(c.Nodes[0], "bytes_buffered"), uint64(2*256<<10+128<<10))

		got := map[uint32][]string{}
		for total := 0; total < 3*each; {
			d := p.deliver()
			got[d.sub] = append(got[d.sub], d.records(0)...)
			total += len(d.records(0))
		}
		for n := range uint32(3) {
			require.True(t, fmt.Sprint(listed(0, each, 64<<10)) == fmt.Sprint(got[n]), "partition %d", n)
		}
	})
}

func TestClusterDrainLetsAForwardedConsumerFinish(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := startLed(t, 1)
		p := dial(t, c.Nodes[0].Addr)
		p.must(p.call(protocol.OpHello, 0, 0, "", &protocol.Hello{MinVersion: 1, MaxVersion: 1, Features: protocol.FeatureLeave}))
		handle := p.open("t", 0).Handle
		p.publish(handle, protocol.LevelTopic, "job")
		p.queueSubscribe(handle, 1, "q", 5)
		leased := p.handout()

		stopped := make(chan error, 1)
		go func() { stopped <- c.Nodes[0].Server.Shutdown(context.Background()) }()
		h, _ := p.frame()
		require.Equal(t, protocol.MagicGoAway, h.Magic())
		other := joinNode(t, c.Nodes[1])
		other.publish(other.open("t", 0).Handle, protocol.LevelTopic, "not for the leaving consumer")
		testenv.Sleep(5 * time.Second)

		p.write(run(protocol.LevelTopic, handle, 2, batch("late")))
		h, _ = p.frame()
		require.Equal(t, protocol.MagicAck, h.Magic())
		require.Equal(t, protocol.ShuttingDown, h.AckStatus())
		require.Empty(t, p.settle(1, leased.items(protocol.SettleAck)...))
		require.NoError(t, p.nc.Close())
		require.NoError(t, <-stopped)
	})
}

func TestHermitClientsSurviveFailover(t *testing.T) {
	for name, change := range map[string]struct {
		leader int
		do     func(c *clustertest.Cluster)
	}{
		"the leader is killed":  {1, func(c *clustertest.Cluster) { c.Nodes[1].Kill() }},
		"the leader is frozen":  {1, func(c *clustertest.Cluster) { c.Nodes[1].Isolate() }},
		"their node steps down": {0, func(c *clustertest.Cluster) { c.Transfer("t", 0, c.Nodes[1]) }},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				c := startLed(t, change.leader)
				addr := c.Nodes[0].Addr
				producer := dialHermit(t, addr, protocol.LegacyHello{Kind: protocol.LegacyProduce, Topic: "t"})
				consumer := dialHermit(t, addr, protocol.LegacyHello{Kind: protocol.LegacyConsume, Topic: "t", Group: "g"})
				for n := range uint64(4) {
					if n == 2 {
						change.do(c)
						testenv.Sleep(5 * time.Second)
					}
					_, err := producer.nc.Write(legacyFrame("k", fmt.Sprint("m", n), 1))
					require.NoError(t, err)
					status, offset := producer.ack()
					require.Equal(t, []uint64{protocol.LegacyOK, n}, []uint64{uint64(status), offset})
					offset, _, payload, _ := consumer.frame()
					require.Equal(t, fmt.Sprint(n, "m", n), fmt.Sprint(offset, payload))
				}

				commit := dialHermit(t, addr, protocol.LegacyHello{Kind: protocol.LegacyCommit, Topic: "t", Group: "g", Offset: 3})
				var answer [1]byte
				_, err := commit.nc.Read(answer[:])
				require.NoError(t, err)
				require.EqualValues(t, protocol.LegacyCommitted, answer[0])
				offset, _, _, _ := dialHermit(t, addr, protocol.LegacyHello{Kind: protocol.LegacyConsume, Topic: "t", Group: "g"}).frame()
				require.EqualValues(t, 3, offset)
			})
		})
	}
}
