// Package watermill runs Watermill's test suite for publishers and subscribers, with its Kafka adapter, against the
// gateway. It is a module of its own, so that the gateway does not depend on Watermill. -short sends fewer messages.
package watermill

import (
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill-kafka/v3/pkg/kafka"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/pubsub/tests"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// The three configurations are those in which the adapter runs the suite against Kafka. No test is expected to fail.
// The suite skips these, none of them because of the gateway:
//
//   - TestPublishSubscribeInOrder and TestNoAck, except in "ordered", because messages without a key have no order;
//   - TestNewSubscriberReceivesOldMessages, except in "alone", because a group resumes at its offsets;
//   - TestConsumerGroups in "alone", which has no group;
//   - TestReconnect, which needs a command that restarts the broker. `make kafka-proof` covers restarts.
func TestWatermill(t *testing.T) {
	byKey := kafka.NewWithPartitioningMarshaler(func(_ string, m *message.Message) (string, error) { return m.Metadata.Get("partition_key"), nil })
	for _, c := range []struct {
		name, group string
		marshaler   kafka.MarshalerUnmarshaler
		features    tests.Features
	}{
		{"group", "test", kafka.DefaultMarshaler{}, tests.Features{Persistent: true, ConsumerGroups: true}},
		{"ordered", "test", byKey, tests.Features{Persistent: true, ConsumerGroups: true, GuaranteedOrder: true}},
		{"alone", "", kafka.DefaultMarshaler{}, tests.Features{Persistent: true, NewSubscriberReceivesOldMessages: true}},
	} {
		t.Run(c.name, func(t *testing.T) {
			brokers := []string{startGateway(t)}
			inGroup := func(t *testing.T, group string) (message.Publisher, message.Subscriber) {
				publisher, err := kafka.NewPublisher(kafka.PublisherConfig{Brokers: brokers, Marshaler: c.marshaler}, watermill.NopLogger{})
				require.NoError(t, err)
				config := kafka.DefaultSaramaSubscriberConfig()
				config.Consumer.Offsets.Initial = sarama.OffsetOldest
				config.Consumer.Group.Heartbeat.Interval = 500 * time.Millisecond
				subscriber, err := kafka.NewSubscriber(kafka.SubscriberConfig{Brokers: brokers, Unmarshaler: c.marshaler, OverwriteSaramaConfig: config,
					ConsumerGroup: group, InitializeTopicDetails: &sarama.TopicDetail{NumPartitions: 8, ReplicationFactor: 1}}, watermill.NewStdLogger(false, false))
				require.NoError(t, err)
				return publisher, subscriber
			}
			tests.TestPubSub(t, c.features, func(t *testing.T) (message.Publisher, message.Subscriber) { return inGroup(t, c.group) }, inGroup)
		})
	}
}

func startGateway(t *testing.T) (addr string) {
	return system.Serve(t, system.Gateway(t), "dev", "--kafka", "127.0.0.1:0").Kafka
}
