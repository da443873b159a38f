package cluster_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// run runs a test on a cluster of three nodes.
func run(t *testing.T, test func(t *testing.T, c *clustertest.Cluster), options ...clustertest.Options) {
	t.Helper()
	testenv.Run(t, func(t *testing.T) { test(t, clustertest.Start(t, options...)) })
}

func setting(id protocol.SettingID, value uint64) protocol.Setting {
	return protocol.Setting{ID: id, Value: value}
}

func create(t *testing.T, cl *client.Client, topic string, partitions uint64, more ...protocol.Setting) {
	t.Helper()
	_, err := cl.CreateTopic(t.Context(), topic, append(more, setting(protocol.SettingPartitions, partitions)), false)
	require.NoError(t, err)
}

// numbers returns the values that publish sends.
func numbers(from, to int) (values []string) {
	for i := from; i < to; i++ {
		values = append(values, fmt.Sprint(i))
	}
	return values
}

// publish sends the numbers [from, to) under one key and waits for their acknowledgements.
func publish(t *testing.T, cl *client.Client, topic string, from, to int) {
	t.Helper()
	p, err := cl.NewProducer()
	require.NoError(t, err)
	for _, value := range numbers(from, to) {
		_, err := p.Send(t.Context(), client.Message{Topic: topic, Key: []byte("k"), Value: []byte(value)})
		require.NoError(t, err)
	}
	require.NoError(t, p.Close(t.Context()))
}

func read(t *testing.T, cl *client.Client, topic string) (values []string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for r, err := range cl.Read(ctx, topic, client.From(protocol.Start), client.Until(protocol.End)) {
		require.NoError(t, err)
		values = append(values, string(r.Value))
	}
	return values
}

// requireOnEveryNode makes each running node the leader of every partition in turn, and reads the topic there.
func requireOnEveryNode(t *testing.T, c *clustertest.Cluster, topic string, want []string) {
	t.Helper()
	c.Settle()
	for _, n := range c.Others(nil) {
		for p := range n.Member.Topic(topic).Partitions {
			c.Transfer(topic, uint32(p), n)
		}
		require.Equal(t, want, read(t, n.Client(), topic), "on node %d", n.Index)
	}
}

func TestPublishingSurvivesTheLossOfTheLeader(t *testing.T) {
	for name, fault := range map[string]func(*clustertest.Node){
		"kill":      (*clustertest.Node).Kill,
		"stop":      (*clustertest.Node).Stop,
		"isolation": (*clustertest.Node).Isolate,
		"power cut": func(n *clustertest.Node) { n.PowerCut(rand.New(rand.NewPCG(1, 2))) },
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T, c *clustertest.Cluster) {
				create(t, c.Client(), "orders", 1)
				leader := c.Leader("orders", 0)
				p, err := c.Others(leader)[0].Client().NewProducer()
				require.NoError(t, err)
				const count = 300
				for i, value := range numbers(0, count) {
					require.NoError(t, p.Async(client.Message{Topic: "orders", Value: []byte(value)}, nil))
					if i%20 == 0 {
						testenv.Sleep(10 * time.Millisecond)
					}
					if i == count/2 {
						fault(leader)
					}
				}
				require.NoError(t, p.Close(t.Context()))
				require.NotSame(t, leader, c.Leader("orders", 0))

				c.Heal()
				if !leader.Running() {
					leader.Start()
				}
				requireOnEveryNode(t, c, "orders", numbers(0, count))
			})
		})
	}
}

func TestAcknowledgedMessagesSurviveAPowerCutOfAllNodes(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		publish(t, c.Client(), "orders", 0, 20)
		rng := rand.New(rand.NewPCG(3, 4))
		for _, n := range c.Nodes {
			n.Isolate()
		}
		for _, n := range c.Nodes {
			n.PowerCut(rng)
		}
		c.Heal()
		for _, n := range c.Nodes {
			n.Start()
		}
		requireOnEveryNode(t, c, "orders", numbers(0, 20))
	})
}

func TestLeadersOfATopicAreSpreadOverTheNodes(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		create(t, c.Client(), "orders", 6)
		c.Settle()
		s := c.Nodes[0].Status("orders")
		require.Len(t, s.Partitions, 6)
		for _, n := range s.Nodes {
			require.Equal(t, []int{2, 6}, []int{n.Leaders, n.Replicas})
		}
	})
}

func TestWithoutAQuorumRequestsAreRefused(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		publish(t, c.Client(), "orders", 0, 1)
		left := c.Leader("orders", 0)
		gone := c.Others(left)
		for _, n := range gone {
			n.Kill()
		}
		testenv.Sleep(5 * time.Second)
		_, err := left.Broker.Create("other", nil)
		require.ErrorIs(t, err, protocol.NoQuorum)
		p, err := left.Client().NewProducer(client.DeliveryTimeout(5 * time.Second))
		require.NoError(t, err)
		_, err = p.Send(t.Context(), client.Message{Topic: "orders", Value: []byte("refused")})
		require.Error(t, err)
		_, err = left.Client().Offsets(t.Context(), "orders", protocol.End)
		require.ErrorIs(t, err, protocol.NoQuorum)
		require.Equal(t, 1, left.Status("").WithoutLeader)
		require.Len(t, left.Member.Problems(), 3)

		gone[0].Start()
		publish(t, left.Client(), "orders", 1, 2)
		requireOnEveryNode(t, c, "orders", numbers(0, 2))
		require.Nil(t, left.Member.Topic("other"))
	})
}

func TestNodeThatMissedADeletionDropsItsOldCopy(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		absent, cl := c.Nodes[2], c.Nodes[0].Client()
		publish(t, cl, "orders", 0, 10)
		absent.Stop()
		require.NoError(t, cl.DeleteTopic(t.Context(), "orders"))
		create(t, cl, "orders", 1)
		publish(t, c.Nodes[0].Client(), "orders", 100, 103)

		absent.Start()
		requireOnEveryNode(t, c, "orders", numbers(100, 103))
		dirs, err := absent.Disk.ReadDir("topics")
		require.NoError(t, err)
		require.Len(t, dirs, 1)
	})
}

func TestProposalTakesEffectOnceWhenTheMetadataLeaderDies(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		leader := c.Leader("", 0)
		proposer := c.Others(leader)[0]
		c.Cut(leader, proposer) // the command commits through the third node, and the reply is lost
		created := make(chan error)
		go func() {
			_, err := proposer.Broker.Create("orders", nil)
			created <- err
		}()
		synctest.Wait()
		require.NotNil(t, leader.Member.Topic("orders"))
		require.Nil(t, proposer.Member.Topic("orders"))
		leader.Kill()
		require.NoError(t, <-created)
	})
}

func TestARefusalIsDefiniteWhenTheMetadataLeaderDies(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		create(t, c.Client(), "first", 1)
		c.Settle()
		leader := c.Leader("", 0)
		proposer := c.Others(leader)[0]
		c.Cut(leader, proposer) // the reply is lost
		created := make(chan error)
		go func() {
			_, err := proposer.Broker.Create("second", nil)
			created <- err
		}()
		synctest.Wait()
		leader.Kill()
		err := <-created
		require.NotErrorIs(t, err, protocol.UnknownOutcome)
		require.Equal(t, "limits.topics", protocol.AsError(err).Setting)
	}, clustertest.Options{Broker: func(o *broker.Options) { o.Topics = 1 }})
}

func TestFollowerWithABadLinkDoesNotUnseatTheLeader(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		publish(t, c.Client(), "orders", 0, 1)
		leader := c.Leader("orders", 0)
		c.Transfer("", 0, leader)
		follower, cl := c.Others(leader)[0], leader.Client()
		term := leader.Status("orders").Partitions[0].Term
		for i, cut := range []func(){follower.Isolate, func() { c.Cut(leader, follower) }, func() { c.Cut(follower, leader) }} {
			cut()
			testenv.Sleep(4 * time.Second)
			publish(t, cl, "orders", i+1, i+2)
			c.Heal()
			c.Settle()
			p := leader.Status("orders").Partitions[0]
			require.Equal(t, leader.Addr, p.Leader, "cut %d", i)
			require.Equal(t, term, p.Term, "cut %d", i)
		}
	})
}

func TestRollingRestartPacedByRestartable(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		cl := c.Client()
		create(t, cl, "orders", 4)
		c.Settle()
		for i, n := range c.Nodes {
			c.Await("the node to be restartable", func() bool { return n.Member.Restartable(t.Context()) == nil })
			n.Kill()
			publish(t, cl, "orders", 10*i, 10*i+10)
			c.Settle()
			for _, other := range c.Others(n) {
				require.ErrorContains(t, other.Member.Restartable(t.Context()), "the metadata group and 4 partitions need this node")
			}
			n.Start()
		}
		requireOnEveryNode(t, c, "orders", numbers(0, 30))
	})
}

func TestNodeWithTheOnlyReplicaIsNotRestartable(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		create(t, c.Client(), "single", 1, setting(protocol.SettingReplicas, 1))
		c.Settle()
		only := c.Leader("single", 0)
		require.ErrorContains(t, only.Member.Restartable(t.Context()), "1 partition needs this node for its quorum")
		other := c.Others(only)[0]
		require.NoError(t, other.Member.Restartable(t.Context()))
		publish(t, other.Client(), "single", 0, 5)

		_, err := other.Client().AlterTopic(t.Context(), "single", protocol.TopicSettings{setting(protocol.SettingReplicas, 3)})
		require.NoError(t, err)
		requireOnEveryNode(t, c, "single", numbers(0, 5))
		require.NoError(t, only.Member.Restartable(t.Context()))
	})
}

func TestNodeIsFoundAtANewAddress(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		publish(t, c.Client(), "orders", 0, 3)
		n := c.Nodes[1]
		n.Kill()
		n.Addr, n.Peer = "127.0.0.1:0", "127.0.0.1:0"
		n.Start()
		requireOnEveryNode(t, c, "orders", numbers(0, 3))
		require.Equal(t, n.Addr, c.Nodes[0].Status("").Nodes[1].Client)
	})
}

func TestRaisingTheRetentionDoesNotReviveTheTTLOfAnEarlierSQSGateway(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		cl := clustertest.Start(t).Client()
		_, err := cl.CreateTopic(t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingTTL, Value: 60_000},
			{ID: protocol.SettingRetention, Value: 60_000}, {ID: protocol.SettingMaxMessageBytes, Value: 1<<20 + 128<<10}}, false)
		require.NoError(t, err)
		info, err := cl.AlterTopic(t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingRetention, Value: 90_000}})
		require.NoError(t, err)
		require.Contains(t, info.Settings, protocol.Setting{ID: protocol.SettingTTL, Value: 0})
	})
}
