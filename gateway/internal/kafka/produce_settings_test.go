package kafka

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func (s *socket) produceTo(partition int32, b *rawBatch) kmsg.ProduceResponseTopicPartition {
	q := b.request()
	q.Topics[0].Partitions[0].Partition = partition
	s.send(q)
	return s.produced()
}

// producerOfTwoPartitions returns a connection that has published one message to each partition of orders.
func (e *env) producerOfTwoPartitions() *socket {
	e.createTopic("orders", 2)
	s := e.socket()
	for partition := range int32(2) {
		requireStoredAt(e.t, 0, s.produceTo(partition, batchWith("a")))
	}
	return s
}

func TestOnePartitionConfirmsUnchangedSettingsForTheOthers(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		s := e.producerOfTwoPartitions()
		testenv.Sleep(settingsAge + time.Second)
		requireStoredAt(t, 1, s.produceTo(0, batchWith("b")))
		e.broker.Fail("TOPIC_LABELS", 1, protocol.Internal)
		requireStoredAt(t, 1, s.produceTo(1, batchWith("b")))
		require.Equal(t, 1, e.broker.ToFail("TOPIC_LABELS"), "the second partition asked too")
	})
}

func TestChangedSettingsReachEveryPartition(t *testing.T) {
	for name, c := range map[string]struct {
		change  func(*env)
		applies func(*socket) bool // to partition 1
	}{
		"log_append_time": {
			func(e *env) { e.createTopic("orders", 2, client.TopicLogAppendTime(true)) },
			func(s *socket) bool { return s.produceTo(1, batchWith("b")).LogAppendTime > 0 },
		},
		"max_message_bytes": {
			func(e *env) { e.createTopic("orders", 2, client.TopicMaxMessageBytes(2*protocol.MaxRun)) },
			func(s *socket) bool {
				return s.produceTo(1, batchWith(strings.Repeat("b", protocol.MaxRun))).ErrorCode == 0
			},
		},
		"a label": {
			func(e *env) { e.limitTimestampsThroughAnotherGateway() },
			func(s *socket) bool { return s.produceTo(1, batchWith("b")).ErrorCode == kerr.InvalidTimestamp.Code },
		},
	} {
		// A partition that could not read the settings confirms nothing.
		for _, failing := range []string{"nothing", "OPEN", "TOPIC_LABELS"} {
			t.Run(name+"/"+failing+" fails", func(t *testing.T) {
				testenv.Run(t, func(t *testing.T) {
					e := start(t)
					s := e.producerOfTwoPartitions()
					c.change(e)
					testenv.Sleep(settingsAge + time.Second)
					if failing != "nothing" {
						e.broker.Fail(failing, 1, protocol.Internal)
					}
					s.produceTo(0, batchWith("b"))
					require.True(t, c.applies(s))
				})
			})
		}
	}
}

func (e *env) limitTimestampsThroughAnotherGateway() {
	e.addGateways(1, func(_ int, c *Config) { c.Broker = e.gateways[0].config.Broker })
	admin := kadm.NewClient(e.franz(kgo.SeedBrokers(e.gateways[1].addr)))
	r, err := admin.AlterTopicConfigs(e.t.Context(), []kadm.AlterConfig{{Name: timeDifference, Value: new("1000")}}, "orders")
	require.NoError(e.t, err)
	require.NoError(e.t, r[0].Err)
}

func TestEachPartitionRenewsItsLogStart(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		s := e.producerOfTwoPartitions()
		e.deleteBefore(1)
		testenv.Sleep(logStartAge + time.Second)
		require.Zero(t, s.produceTo(1, batchWith("b")).LogStartOffset)
		require.EqualValues(t, 1, s.produceTo(0, batchWith("b")).LogStartOffset)
	})
}
