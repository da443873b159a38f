package client_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// Messages that name their partition are batched before the topic's limit is known.
func TestAnOversizedMessageFailsAloneBeforeTheLimitIsKnown(t *testing.T) {
	const limit = 2 << 10
	sizes := []int{limit + 1, limit, 10, limit + 1, limit + 1, limit, limit + 1, limit + 1, limit + 1, 10}
	for topicName, compression := range map[string]client.TopicOption{
		"plain":   client.TopicCompress(false),
		"deflate": client.TopicCompress(true),
		"lz4":     client.TopicCompression(protocol.CompressionLZ4),
	} {
		for producerName, options := range map[string][]client.ProducerOption{
			"numbered":      nil,
			"unnumbered":    {client.Unnumbered()},
			"no retry":      {client.NoRetry()},
			"level none":    {client.Durable(protocol.LevelNone)},
			"small batches": {client.BatchRecords(2)},
		} {
			t.Run(fmt.Sprint(topicName, " ", producerName), func(t *testing.T) {
				testenv.Run(t, func(t *testing.T) {
					c := testenv.Start(t).Client(distant(10 * time.Millisecond))
					j := newJSONTopic(t, c, compression, client.TopicMaxMessageBytes(limit), client.TopicDurability(protocol.LevelNone))
					p, err := c.NewProducer(options...)
					require.NoError(t, err)

					var stored []string
					results := make([]error, len(sizes))
					for i, size := range sizes {
						value := strings.Repeat(strconv.Itoa(i), size)
						if size <= limit {
							stored = append(stored, value)
						}
						m := client.Message{Topic: "t", Partition: client.Partition(0), Value: []byte(value)}
						require.NoError(t, p.Async(m, func(_ client.Ack, err error) { results[i] = err }))
					}
					require.NoError(t, p.Close(t.Context()))

					for i, size := range sizes {
						if size > limit {
							require.ErrorIs(t, results[i], protocol.TooLarge, "message %d", i)
						} else {
							require.NoError(t, results[i], "message %d", i)
						}
					}
					require.Equal(t, stored, j.read("t"))
				})
			})
		}
	}
}

func TestAnOversizedMessageReturnsAllOfItsBufferSpace(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const limit = 2 << 10
		j := newJSONTopic(t, testenv.Start(t).Client(distant(10*time.Millisecond)), client.TopicMaxMessageBytes(limit))
		m := client.Message{Topic: "t", Partition: client.Partition(0), Value: make([]byte, limit), ID: "new"}
		m.Headers = []client.Header{{Name: protocol.IDHeader, Value: []byte("old")}} // it is reserved, but not encoded

		var result error
		require.NoError(t, j.p.Async(m, func(_ client.Ack, err error) { result = err }))
		require.NoError(t, j.p.Flush(t.Context()))
		require.ErrorIs(t, result, protocol.TooLarge)
		messages, bytes := j.p.Buffered()
		require.Zero(t, messages)
		require.Zero(t, bytes)
	})
}
