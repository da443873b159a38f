package kafka

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

func TestMetadataSpreadsPartitionsOverGatewaysThatAreUp(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startCluster(t, 3)
		e.createTopic("orders", 24)
		leaders := func() (of []int32, count map[int32]int) {
			m, err := kadm.NewClient(e.franz()).Metadata(t.Context(), "orders")
			require.NoError(t, err)
			count = map[int32]int{}
			for _, p := range m.Topics["orders"].Partitions.Sorted() {
				of = append(of, p.Leader)
				count[p.Leader]++
			}
			require.Len(t, m.Brokers, len(count))
			return of, count
		}
		before, count := leaders()
		require.Len(t, before, 24)
		require.Len(t, count, 3)

		e.gateways[1].kill()
		testenv.Sleep(2 * probeInterval)
		after, count := leaders()
		require.Len(t, count, 2)
		for i := range before {
			if count[before[i]] > 0 {
				require.Equal(t, before[i], after[i], "partition %d of a running gateway moved", i)
			}
		}

		e.gateways[1].restart()
		testenv.Sleep(2 * probeInterval)
		after, _ = leaders()
		require.Equal(t, before, after)
	})
}

func (s *socket) metadata(topics ...kmsg.MetadataRequestTopic) []kmsg.MetadataResponseTopic {
	return s.ask(&kmsg.MetadataRequest{Version: 12, Topics: topics, AllowAutoTopicCreation: true}).(*kmsg.MetadataResponse).Topics
}

func TestMetadataFindsATopicByItsID(t *testing.T) {
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			e := begin(t)
			e.createTopic("orders", 2)
			s, byName := e.socket(), kmsg.MetadataRequestTopic{Topic: new("orders")}
			named := s.metadata(byName, byName)
			require.Len(t, named, 1)
			require.Len(t, named[0].Partitions, 2)
			byID := kmsg.MetadataRequestTopic{TopicID: named[0].TopicID}
			require.Equal(t, named, s.metadata(byID))

			require.NoError(t, e.native.DeleteTopic(t.Context(), "orders"))
			e.createTopic("orders", 1)
			require.NotEqual(t, byID.TopicID, s.metadata(byName)[0].TopicID)
			gone := s.metadata(byID)[0]
			require.Equal(t, []any{kerr.UnknownTopicID.Code, byID.TopicID}, []any{gone.ErrorCode, gone.TopicID})
		})
	}
}

func TestMetadataCreatesTopicsWithoutKeepingHandles(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := start(t, brokertest.Options{Server: func(o *server.Options) { o.Handles = 2 }}).socket()
		for i := range 5 {
			created := s.metadata(kmsg.MetadataRequestTopic{Topic: new(fmt.Sprint("topic", i))})[0]
			require.NoError(t, kerr.ErrorForCode(created.ErrorCode))
			require.Len(t, created.Partitions, 1)
		}
	})
}

func TestMetadataReportsOnlyAPartitionThatCannotElectALeader(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startCluster(t, 1)
		e.createTopic("orders", 3)
		e.createTopic("single", 3, client.TopicReplicas(1))
		e.cluster.Settle()
		e.cluster.Nodes[2].Kill()
		testenv.Sleep(5 * time.Second)
		s := e.socket()
		for _, topics := range [][]kmsg.MetadataResponseTopic{s.metadata(), s.metadata(kmsg.MetadataRequestTopic{Topic: new("orders")}, kmsg.MetadataRequestTopic{Topic: new("single")})} {
			offline := map[string]int{}
			for _, topic := range topics {
				require.Len(t, topic.Partitions, 3)
				for _, p := range topic.Partitions {
					if p.Leader == -1 && p.ErrorCode == kerr.LeaderNotAvailable.Code {
						offline[*topic.Topic]++
					}
				}
			}
			require.Equal(t, map[string]int{"single": 1}, offline)
		}
	})
}

func TestMetadataLetsRunningClientsUseAddedPartitions(t *testing.T) {
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			e := begin(t)
			c := e.franz(kgo.ConsumeTopics("orders"), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.MetadataMaxAge(10*time.Second))
			for partition := range int32(2) {
				e.createTopic("orders", int(partition)+1)
				testenv.Sleep(15 * time.Second)
				require.NoError(t, c.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Partition: partition}).FirstErr())
				require.Equal(t, partition, poll(t, c, 1)[0].Partition)
			}
		})
	}
}

func TestMetadataOmitsAGatewayThatHangs(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startCluster(t, 2)
		e.gateways[1].kill()
		hung, err := memnet.Listen(e.gateways[1].addr) // connections succeed, and nobody serves them
		require.NoError(t, err)
		testenv.Sleep(2 * (probeInterval + probeTimeout))
		brokers := func() int { return len(e.socket().ask(&kmsg.MetadataRequest{}).(*kmsg.MetadataResponse).Brokers) }
		require.Equal(t, 1, brokers())

		require.NoError(t, hung.Close())
		e.gateways[0], e.gateways[1] = e.gateways[1], e.gateways[0]
		e.encrypt()
		e.gateways[0], e.gateways[1] = e.gateways[1], e.gateways[0]
		testenv.Sleep(2 * (probeInterval + probeTimeout))
		require.Equal(t, 2, brokers())
		require.Zero(t, e.gateways[1].counters.failed.Load(), "a probe is no failure, also with TLS")
	})
}
