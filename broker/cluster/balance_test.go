package cluster_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// balancing turns the balancer on; clustertest leaves it off.
func balancing(mode cluster.BalanceMode) clustertest.Options {
	return clustertest.Options{Cluster: func(_ *clustertest.Node, o *cluster.Options) { o.Balance = mode }}
}

// spreadOf returns how many leaders and replicas of a topic, or of all topics, each node has, in rising order.
func spreadOf(n *clustertest.Node, topic string) (leaders, replicas []int) {
	for _, node := range n.Status(topic).Nodes {
		leaders, replicas = append(leaders, node.Leaders), append(replicas, node.Replicas)
	}
	slices.Sort(leaders)
	slices.Sort(replicas)
	return leaders, replicas
}

func termsOf(n *clustertest.Node, topic string) (terms []uint32) {
	for _, p := range n.Status(topic).Partitions {
		terms = append(terms, p.Term)
	}
	return terms
}

// awaitBalancer waits until the status has a text. It polls slowly, because every poll asks all nodes.
func awaitBalancer(t *testing.T, n *clustertest.Node, text string) {
	t.Helper()
	var s *adminwire.Status
	for range 100 {
		testenv.Sleep(6 * time.Second) // longer than a round
		if s = n.Status(""); strings.Contains(s.Balancing, text) {
			return
		}
	}
	require.Contains(t, s.Balancing, text)
}

func TestLeadersReturnToARestartedNodeButNotToADrainingOne(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		a, restarted := c.Nodes[0], c.Nodes[2]
		create(t, a.Client(), "orders", 6)
		create(t, a.Client(), "events", 3)
		c.Settle()
		restarted.Stop()
		restarted.Start()
		restarted.Member.BeginDrain()
		awaitBalancer(t, a, "is draining")
		testenv.Sleep(30 * time.Second)
		require.Zero(t, a.Status("").Nodes[2].Leaders)

		restarted.Stop()
		restarted.Start()
		testenv.Sleep(15 * time.Second)
		require.Zero(t, a.Status("").Nodes[2].Leaders, "it has not been up for long enough")
		p, err := a.Client().NewProducer()
		require.NoError(t, err)
		for _, value := range numbers(0, 60) {
			require.NoError(t, p.Async(client.Message{Topic: "orders", Value: []byte(value)}, nil))
			testenv.Sleep(250 * time.Millisecond)
		}
		require.NoError(t, p.Close(t.Context()))
		awaitBalancer(t, a, "leaders are even")
		for topic, want := range map[string][]int{"orders": {2, 2, 2}, "events": {1, 1, 1}} {
			leaders, _ := spreadOf(a, topic)
			require.Equal(t, want, leaders, topic)
		}
		require.ElementsMatch(t, numbers(0, 60), read(t, a.Client(), "orders"))
	}, balancing(cluster.BalanceLeaders))
}

func TestBalancingWorksAroundAnOperatorsTransfers(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		a := c.Nodes[0]
		create(t, a.Client(), "orders", 6)
		c.Settle()
		c.Nodes[1].Member.SetBalance(cluster.BalanceOff)
		var chosen []uint32
		for p := range uint32(6) {
			if c.Leader("orders", p) != a && len(chosen) < 3 {
				c.Transfer("orders", p, a)
				chosen = append(chosen, p)
			}
		}
		terms := termsOf(a, "orders")
		testenv.Sleep(30 * time.Second)
		require.Equal(t, "off", a.Status("").Balancing, "one node's setting is enough")
		require.Equal(t, terms, termsOf(a, "orders"))

		c.Nodes[1].Member.SetBalance(cluster.BalanceLeaders)
		awaitBalancer(t, a, "leaders are even, apart from 3")
		leaders, _ := spreadOf(a, "orders")
		require.Equal(t, []int{1, 2, 3}, leaders)
		for _, p := range chosen {
			require.Same(t, a, c.Leader("orders", p))
		}
	}, balancing(cluster.BalanceLeaders))
}

func TestABadLinkPausesBalancing(t *testing.T) {
	options := balancing(cluster.BalanceLeaders)
	options.NoTunnel = true
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		a, b, bad := c.Nodes[0], c.Nodes[1], c.Nodes[2]
		create(t, a.Client(), "orders", 3)
		c.Settle()
		bad.Stop()
		bad.Start()
		c.Settle()
		c.Transfer("", 0, a)
		terms := termsOf(a, "orders")
		for range 6 {
			bad.Isolate()
			testenv.Sleep(3 * time.Second)
			c.Heal()
			testenv.Sleep(3 * time.Second)
		}
		c.Cut(b, bad)
		testenv.Sleep(30 * time.Second)
		require.Contains(t, a.Status("").Balancing, "does not reach the same nodes")
		require.Equal(t, terms, termsOf(a, "orders"))

		c.Heal()
		awaitBalancer(t, a, "leaders are even")
		require.Equal(t, 1, a.Status("").Nodes[2].Leaders)
	}, options)
}

func TestReplicasSpreadToANewNodeExceptAnOperatorsChoice(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		a, cl := c.Nodes[0], c.Nodes[0].Client()
		create(t, cl, "orders", 4)
		publish(t, cl, "orders", 0, 20)
		reassign(t, a, "orders", meta.Move{Manual: time.Now().Add(-8 * time.Minute).UnixNano()})

		added := c.NewNode()
		added.Start()
		awaitBalancer(t, a, "an operator has started or cancelled a move")
		c.Nodes[1].Kill()
		testenv.Sleep(70 * time.Second)
		require.Contains(t, a.Status("").Balancing, "a node is down")
		require.Zero(t, a.Status("").Nodes[3].Replicas)

		c.Nodes[1].Start()
		awaitBalancer(t, a, "leaders are even; replicas are even")
		leaders, replicas := spreadOf(a, "orders")
		require.Equal(t, []int{3, 3, 3, 3}, replicas)
		require.Equal(t, []int{1, 1, 1, 1}, leaders)
		require.False(t, storesFirst(added, "orders"))
		require.Equal(t, numbers(0, 20), read(t, added.Client(), "orders"))
	}, balancing(cluster.BalanceAll))
}

func TestStatusSaysWhenDiskSpaceKeepsTheCountsUneven(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		const size = 100 << 30
		a := c.Nodes[0]
		for _, n := range c.Nodes {
			n.Disk.SetSpace(size, size)
		}
		for _, topic := range []string{"a", "b", "c", "d"} {
			create(t, a.Client(), topic, 1)
			publish(t, a.Client(), topic, 0, 1)
		}
		added := c.NewNode()
		added.Disk.SetSpace(size*52/100, size) // too full to receive replicas, but not so full that it needs relief
		added.Start()
		awaitBalancer(t, a, "replicas stay uneven in number")
		require.Zero(t, a.Status("").Nodes[3].Replicas)

		testenv.Sleep(time.Minute)                    // idle logs return their preallocated space
		added.Disk.SetSpace(size*55/100+16<<10, size) // the logs would fit below the limit, but not with their other files
		testenv.Sleep(90 * time.Second)
		require.Zero(t, a.Status("").Nodes[3].Replicas)

		added.Disk.SetSpace(size, size)
		awaitBalancer(t, a, "replicas are even")
		require.Equal(t, 3, a.Status("").Nodes[3].Replicas)
	}, balancing(cluster.BalanceAll))
}

func TestStatusNamesAnObstacleOnlyWhileItKeepsTheCountsUneven(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		a, cl := c.Nodes[0], c.Nodes[0].Client()
		for _, topic := range []string{"large1", "large2"} {
			create(t, cl, topic, 1)
			fillSegments(t, cl, topic, strings.Repeat("k", 160)) // 5 MiB
		}
		added := c.NewNode()
		added.Disk.SetSpace(18<<20, 18<<20)
		added.Start()
		awaitBalancer(t, a, "/0 that is too large for the free space of "+added.Addr)

		for _, topic := range []string{"a", "b", "c", "d", "e", "f"} { // enough to even out the counts
			create(t, cl, topic, 1)
		}
		c.Await("no exception", func() bool { return strings.HasSuffix(a.Status("").Balancing, "replicas are even") })
	}, balancing(cluster.BalanceAll))
}

// Guarantee: space can be freed on a full disk.
func TestReliefLeavesTheReserveOfItsDestinationFree(t *testing.T) {
	options := balancing(cluster.BalanceAll)
	options.Broker = func(o *broker.Options) { o.ReserveBytes = 1 << 20 }
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		a, cl := c.Nodes[0], c.Nodes[0].Client()
		for _, topic := range []string{"a", "b", "c"} {
			create(t, cl, topic, 1)
			fillSegments(t, cl, topic, strings.Repeat("k", 12)) // 400 KiB
		}
		for _, n := range c.Nodes {
			n.Disk.SetSpace(4<<20, 64<<20)
		}
		added := c.NewNode()
		added.Start()
		testenv.Sleep(30 * time.Second)
		added.Disk.SetCapacity(added.Disk.Used() + 1<<20 + 700<<10) // each of them fits, but no two
		testenv.Sleep(90 * time.Second)
		require.False(t, added.Broker.Health().DiskFull)
		require.Equal(t, 1, a.Status("").Nodes[3].Replicas)
	}, options)
}

func TestPreallocatedSpaceMovesNoReplica(t *testing.T) {
	options := balancing(cluster.BalanceAll)
	options.Broker = func(o *broker.Options) { o.ReserveBytes = 1 << 20 }
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		cl := c.Nodes[0].Client()
		create(t, cl, "t", 1, setting(protocol.SettingReplicas, 1))
		p := producerOf(t, cl)
		for range 32 {
			sendOne(t, p, strings.Repeat("x", 256<<10))
		}
		testenv.Sleep(30 * time.Second) // the idle log returns its preallocated space
		holder := c.Leader("t", 0)
		half := holder.Disk.Used() + 128<<10
		holder.Disk.SetCapacity(2 * half)

		for range 12 {
			sendOne(t, p, "small")
			testenv.Sleep(10 * time.Second)
			require.Same(t, holder, c.Leader("t", 0))
			require.Greater(t, holder.Disk.Used(), half)
		}

		sendOne(t, p, strings.Repeat("x", 256<<10))
		testenv.Sleep(time.Minute)
		require.NotSame(t, holder, c.Leader("t", 0), "messages have filled half of the disk")
	}, options)
}

func TestBalancingMovesAReplicaWithItsArchive(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		a, cl := c.Nodes[0], c.Nodes[0].Client()
		create(t, cl, "orders", 1)
		create(t, cl, "audit", 1, setting(protocol.SettingArchive, 1))
		// The archive of "former" outlives its setting.
		create(t, cl, "former", 1, setting(protocol.SettingArchive, 1), setting(protocol.SettingSegmentBytes, 64<<10), setting(protocol.SettingRetentionBytes, 64<<10))
		fillSegments(t, cl, "former", "abcd")
		testenv.Sleep(70 * time.Second)
		_, err := cl.AlterTopic(t.Context(), "former", protocol.TopicSettings{setting(protocol.SettingArchive, 0)})
		require.NoError(t, err)

		added := c.NewNode()
		added.Start()
		awaitBalancer(t, a, "replicas are even")
		for _, topic := range []string{"orders", "audit", "former"} {
			require.True(t, storesFirst(added, topic), topic)
		}
		require.NotEmpty(t, archivedOn(added, "former"))
		require.Equal(t, "abcd", historyOn(t, c, added, "former"))
	}, clustertest.Options{Cluster: func(n *clustertest.Node, o *cluster.Options) {
		o.Balance, o.Zone = cluster.BalanceAll, []string{"a", "a", "a", "b"}[n.Index]
	}})
}
