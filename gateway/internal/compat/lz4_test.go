//go:build compat

package compat_test

import (
	"fmt"
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// readLZ4 reads LZ4 frames beside plain ones through a released gateway, as a Kafka and as an SQS client.
func readLZ4(t *testing.T, old, current programs) {
	ctx, nodes := t.Context(), startBrokers(t, current.broker, 1)
	released := connect(t, old.gateway, nodes)
	c, err := client.Open(ctx, nodes[0].Client, client.User("admin", password))
	require.NoError(t, err)
	defer c.Close()
	p, err := c.NewProducer()
	require.NoError(t, err)
	defer func() { require.NoError(t, p.Close(ctx)) }()

	const size = 100_000
	publish := func(topic string, n int, options ...client.TopicOption) (values []string) {
		_, err := c.EnsureTopic(ctx, topic, append(options, client.TopicCompression(protocol.CompressionLZ4))...)
		require.NoError(t, err)
		for i := range n {
			values = append(values, fmt.Sprintf("%0*d", size, i))
			_, err := p.Send(ctx, client.Message{Topic: topic, Partition: client.Partition(0), Value: []byte(values[i])})
			require.NoError(t, err)
		}
		info, err := c.DescribeTopic(ctx, topic)
		require.NoError(t, err)
		require.Less(t, info.Partitions[0].Bytes, uint64(n*size/10), "it is stored compressed")
		return values
	}

	values := publish(topic, 30, client.TopicPartitions(partitions))
	released.consume("g", append(values, released.produce("plain")...))

	queue, err := released.sqs.CreateQueue(ctx, &sqs.CreateQueueInput{QueueName: new("tasks")})
	require.NoError(t, err)
	values = publish("tasks", 1)
	got, err := released.sqs.ReceiveMessage(ctx, &sqs.ReceiveMessageInput{QueueUrl: queue.QueueUrl, WaitTimeSeconds: 20})
	require.NoError(t, err)
	require.Len(t, got.Messages, 1)
	require.Equal(t, values[0], *got.Messages[0].Body)
}
