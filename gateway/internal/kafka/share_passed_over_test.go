package kafka

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestShareFetchServesLargeMessagesBesideABusyPartition(t *testing.T) {
	for memory, maxBytes := range map[int64]int32{512 << 10: minWindow, DefaultMemory: 100 << 10} {
		testenv.Run(t, func(t *testing.T) {
			e := start(t)
			e.limitMemory(memory)
			e.createTopic("orders", 3)
			e.ensureWorkers()
			k := e.taker()
			require.Empty(t, k.take(10))

			served := map[int]bool{}
			sizes := []int{10, 600 << 10, 700 << 10}
			for range 2 * len(sizes) {
				for p, size := range sizes {
					e.publishTo(p, size)
				}
				testenv.Sleep(time.Second)
				q := k.request(10)
				q.MaxBytes = maxBytes
				require.NotContains(t, k.result(k.ask(q)), "#2")
				for _, value := range k.values {
					served[len(value)] = true
				}
			}
			require.Len(t, served, len(sizes), "with %d bytes", memory)
		})
	}
}

func TestShareFetchServesAPassedOverMessageNextUnlessPrioritiesAreStrict(t *testing.T) {
	const large, urgent = 600 << 10, 20
	for want, options := range map[int][]client.QueueOption{large: nil, urgent: {client.StrictLanes()}} {
		testenv.Run(t, func(t *testing.T) {
			e := start(t)
			e.limitMemory(512 << 10)
			e.createTopic("orders", 2)
			e.ensureWorkers(options...)
			k := e.taker()
			require.Empty(t, k.take(10))
			e.publishTo(0, 10)
			e.publishTo(1, large)
			testenv.Sleep(time.Second)
			require.Equal(t, "0-0#1", k.take(10))

			e.publish(client.Message{Partition: client.Partition(0), Lane: client.Critical, Value: make([]byte, urgent)})
			testenv.Sleep(time.Second)
			k.take(1)
			require.Equal(t, want, len(k.values[0]))
		})
	}
}

func TestShareFetchKeepsTheStrictPriorityOfAMessageThatWasDropped(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.limitMemory(512 << 10)
		e.withJobs(5, client.StrictLanes())
		e.publish(client.Message{Lane: client.Critical, Value: make([]byte, 600<<10)})
		testenv.Sleep(time.Second)
		require.Equal(t, "5-5#1", e.taker().take(1))
	})
}

func TestPassedOverMessagesLeaveOtherTopicsTheirTurns(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 2)
		e.ensureWorkers()
		e.createTopic("other", 1)
		queue, err := e.native.Queue("other", "workers")
		require.NoError(t, err)
		_, err = queue.Ensure(t.Context())
		require.NoError(t, err)
		producer, err := e.native.NewProducer()
		require.NoError(t, err)
		for range 30 {
			e.publishTo(0, 10)
			e.publishTo(1, 20<<10)
			_, err := producer.Send(t.Context(), client.Message{Topic: "other", Value: []byte("other")})
			require.NoError(t, err)
		}
		require.NoError(t, producer.Close(t.Context()))

		k := e.taker()
		other := k.metadata(kmsg.MetadataRequestTopic{Topic: new("other")})[0]
		for range 4 {
			served := false
			for range 4 { // two turns, each after a message that was passed over
				q := k.request(2)
				q.MaxBytes = 10 << 10
				q.Topics = append(q.Topics, kmsg.ShareFetchRequestTopic{TopicID: other.TopicID, Partitions: make([]kmsg.ShareFetchRequestTopicPartition, 1)})
				k.result(k.ask(q))
				served = served || slices.Contains(k.values, "other")
				testenv.Sleep(time.Second)
			}
			require.True(t, served)
		}
	})
}

func TestPassedOverPartitionMayDeliverALaneThatIsNotReportedYet(t *testing.T) {
	p := &sharePartition{wanted: true}
	p.ready[protocol.LaneNormal] = 1
	skipped := new(acquisition).skipOutrankedLanes(&shareTopic{partitions: []*sharePartition{p}})
	require.EqualValues(t, protocol.CreditSkip<<protocol.LaneLow|protocol.CreditSkip<<protocol.LaneBackground, skipped)
}

func TestSilentPartitionLeavesItsTurnToTheNextThatWasPassedOver(t *testing.T) {
	silent := &sharePartition{wanted: true, poolState: poolState{passedOver: 1, asking: true}}
	next := &sharePartition{wanted: true, poolState: poolState{passedOver: 2}}
	s := shareSession{partitions: map[sharePartitionID]*sharePartition{{number: 0}: silent, {number: 1}: next}}
	require.Same(t, next, s.beginTurn())
}
