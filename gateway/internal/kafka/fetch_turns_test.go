package kafka

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/broker/group"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// produceTo sends one record to each of the given partitions of orders.
func (e *env) produceTo(value []byte, partitions ...int32) {
	var records []*kgo.Record
	for _, p := range partitions {
		records = append(records, &kgo.Record{Topic: "orders", Partition: p, Value: value})
	}
	producer := e.franz(kgo.RecordPartitioner(kgo.ManualPartitioner()))
	require.NoError(e.t, producer.ProduceSync(e.t.Context(), records...).FirstErr())
}

func TestOneClientWritesAndReadsThousandsOfPartitions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const topics = 10
		total := soak.Size(4200, group.MaxPartitions) // above the broker's limit on subscriptions
		partitions := total / topics
		e := start(t)
		produce, batch := batchWith("a").request(), batchWith("a").request().Topics[0].Partitions[0]
		produce.Topics = nil
		var names []string
		for i := range topics {
			topic := kmsg.ProduceRequestTopic{Topic: fmt.Sprint("t", i)}
			e.createTopic(topic.Topic, partitions)
			for p := range int32(partitions) {
				topic.Partitions = append(topic.Partitions, kmsg.ProduceRequestTopicPartition{Partition: p, Records: batch.Records})
			}
			produce.Topics, names = append(produce.Topics, topic), append(names, topic.Topic)
		}
		for _, topic := range e.socket().ask(produce).(*kmsg.ProduceResponse).Topics {
			for _, p := range topic.Partitions {
				require.Zero(t, p.ErrorCode)
			}
		}

		consumer := e.franz(kgo.ConsumerGroup("archive"), kgo.ConsumeTopics(names...))
		read := map[partitionName]bool{}
		for _, r := range poll(t, consumer, total) {
			read[partitionName{r.Topic, r.Partition}] = true
		}
		require.Len(t, read, total)
		require.NoError(t, consumer.CommitUncommittedOffsets(t.Context()))
	})
}

func TestAPolledPartitionIsReadAtTheNextFetch(t *testing.T) {
	for name, begin := range map[string]func(*testing.T) *env{
		"standalone": func(t *testing.T) *env { return start(t) },
		"cluster":    func(t *testing.T) *env { return startCluster(t, 1) },
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				e := begin(t)
				e.gateways[0].maxSubscribed = 2
				e.createTopic("orders", 5)
				e.produceTo([]byte("old"), 0, 1, 2, 3, 4)
				s, q := e.socket(), fetchFrom(1, 1, 1, 1, 1)
				q.MaxWaitMillis = 10_000
				began := time.Now()
				s.send(q)
				for _, p := range s.fetched(q) {
					require.NoError(t, p.Err)
					require.EqualValues(t, 1, p.HighWatermark)
				}
				require.Less(t, time.Since(began), 2*pollInterval)

				for _, p := range []int32{4, 0, 3, 1, 2, 4} {
					e.produceTo([]byte("new"), p)
					s.send(q)
					require.Equal(t, []string{"new"}, valuesOf(s.fetched(q)[p].Records))
					q.Topics[0].Partitions[p].FetchOffset++
				}
			})
		})
	}
}

func TestBacklogsTakeTurns(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const backlog = 100
		e := start(t)
		e.gateways[0].maxSubscribed = 2
		e.createTopic("orders", 4)
		for range backlog {
			e.produceTo([]byte("a"), 0, 1, 2, 3)
		}
		s, q := e.socket(), fetchFrom(0, 0, 0, 0)
		asked, next := q.Topics[0].Partitions, make([]int64, 4)
		for i := range asked {
			asked[i].PartitionMaxBytes = 100 // one batch
		}
		for slices.Max(next) < backlog {
			s.send(q)
			for i, p := range s.fetched(q) {
				require.NoError(t, p.Err)
				for _, r := range p.Records {
					require.Equal(t, next[i], r.Offset)
					next[i]++
				}
				asked[i].FetchOffset = next[i]
			}
		}
		require.Positive(t, slices.Min(next), "a partition had no turn before another was read whole")
	})
}

func TestAPolledPartitionReportsItsError(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.gateways[0].maxSubscribed = 2
		e.createTopic("orders", 4)
		s, q := e.socket(), fetchFrom(0, 0, 0, 7, 0)
		s.send(q)
		partitions := s.fetched(q)
		require.NoError(t, partitions[2].Err)
		require.ErrorIs(t, partitions[3].Err, kerr.OffsetOutOfRange)
		require.ErrorIs(t, partitions[4].Err, kerr.UnknownTopicOrPartition)
	})
}

func TestPollingWorksWithoutTheRightToDescribe(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 2)
		e.produceTo([]byte("a"), 1)
		b := e.connect()
		b.offsetsDenied.Store(true)
		var cursors []*cursor
		for p := range int32(3) {
			cursors = append(cursors, &cursor{name: partitionName{"orders", p}, topicID: b.localTopicID(t.Context(), "orders")})
		}
		b.poll(t.Context(), cursors)
		require.True(t, cursors[0].atEnd())
		require.EqualValues(t, 1, cursors[1].end())
		require.False(t, cursors[2].current)
	})
}
