package kafka

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// replicasOfOrders counts the replicas, those in sync and those offline, of the only topic's first partition.
func (e *env) replicasOfOrders() [3]int {
	s := e.socket()
	r := s.ask(&kmsg.MetadataRequest{Version: 12}).(*kmsg.MetadataResponse)
	require.Len(e.t, r.Brokers, len(e.gateways))
	require.Equal(e.t, r.Topics, s.metadata(kmsg.MetadataRequestTopic{Topic: new("orders")}))
	p := r.Topics[0].Partitions[0]
	require.Equal(e.t, p.Leader, p.ISR[0])
	return [3]int{len(slices.Compact(slices.Sorted(slices.Values(p.Replicas)))), len(p.ISR), len(p.OfflineReplicas)}
}

func TestMetadataCountsTheReplicasThatAreInSync(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startCluster(t, 2, clustertest.Options{NoTunnel: true})
		e.createTopic("orders", 1)
		leader, follower := e.cluster.Nodes[1], e.cluster.Nodes[2]
		e.cluster.Transfer("orders", 0, leader)
		require.Equal(t, [3]int{3, 3, 0}, e.replicasOfOrders())

		e.cluster.Cut(leader, follower) // the gateway's node reaches both, so only the leader knows
		e.publish(client.Message{})
		testenv.Sleep(6 * time.Second)
		require.Equal(t, [3]int{3, 2, 0}, e.replicasOfOrders())

		e.cluster.Heal()
		testenv.Sleep(10 * time.Second)
		require.Equal(t, [3]int{3, 3, 0}, e.replicasOfOrders())

		follower.Kill()
		testenv.Sleep(4 * time.Second)
		require.Equal(t, [3]int{3, 2, 1}, e.replicasOfOrders())
	})
}

func TestMetadataShowsReplicasWithoutANodeAsMissing(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		require.Equal(t, [3]int{1, 1, 0}, e.replicasOfOrders())
		require.NoError(t, e.native.DeleteTopic(t.Context(), "orders"))
		require.NoError(t, e.define("orders", nil))
		require.Equal(t, [3]int{3, 1, 2}, e.replicasOfOrders())
	})
}

func TestMetadataWaitsForTheMemoryOfItsResponse(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		const topics = protocol.MaxControlFrame / 200 // more than a page
		for i := range topics {
			e.createTopic(fmt.Sprint(strings.Repeat("t", 195), i), 1)
		}
		e.createTopic("orders", 128)
		e.limitMemory(1)
		memory := &e.gateways[0].memory
		for want, named := range map[int][]kmsg.MetadataRequestTopic{topics + 1: nil, 1: {{Topic: new("orders")}}} {
			memory.add(2)
			s, q := e.socket(), &kmsg.MetadataRequest{Version: 12, Topics: named}
			s.send(q)
			testenv.Sleep(time.Second)
			_, waiting := memory.state()
			require.Equal(t, 1, waiting)
			memory.add(-2)
			require.Len(t, s.receive(q).(*kmsg.MetadataResponse).Topics, want)
			e.requireNoMemoryInUse()
		}
	})
}

func TestLogDirsHaveTheSizesOfTheReplicasThatMetadataNames(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startCluster(t, 3)
		e.createTopic("orders", 2, client.TopicReplicas(2))
		e.publish(client.Message{Partition: client.Partition(1), Value: make([]byte, 10_000)})
		e.cluster.Settle()
		admin, replicas := kadm.NewClient(e.franz()), e.socket().metadata()[0].Partitions
		for want, asked := range map[int]kadm.TopicsSet{4: nil, 2: {"orders": {1: {}}}} {
			dirs, err := admin.DescribeAllLogDirs(t.Context(), asked)
			require.NoError(t, err)
			dirs.Each(func(d kadm.DescribedLogDir) {
				d.Topics.Each(func(p kadm.DescribedLogDirPartition) {
					want--
					require.Contains(t, replicas[p.Partition].Replicas, d.Broker)
					require.InDelta(t, 10_000*p.Partition, p.Size, 1000)
				})
			})
			require.Zero(t, want)
		}
	})
}
