package client_test

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
)

// BenchmarkIDs publishes durable messages of 100 bytes to four partitions, with and without IDs of 36 bytes.
func BenchmarkIDs(b *testing.B) {
	for _, mode := range []string{"without", "with"} {
		b.Run(mode, func(b *testing.B) {
			c := brokertest.Start(b, brokertest.Options{Dir: b.TempDir()}).Client()
			_, err := c.EnsureTopic(b.Context(), "t", client.TopicPartitions(4), client.TopicMaxIDs(10_000_000))
			require.NoError(b, err)
			p, err := c.NewProducer()
			require.NoError(b, err)
			m, id := client.Message{Topic: "t", Value: make([]byte, 100)}, []byte("00000000-0000-0000-0000-000000000000")
			b.ResetTimer()
			for i := range int64(b.N) {
				m.Key = strconv.AppendInt(m.Key[:0], i, 10)
				if mode == "with" {
					m.ID = string(strconv.AppendInt(id[:24], 100_000_000_000+i, 10))
				}
				if err := p.Async(m, nil); err != nil {
					b.Fatal(err)
				}
			}
			require.NoError(b, p.Close(b.Context()))
		})
	}
}
