package kafka

import (
	"bytes"
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/internal/testenv"
)

func TestProduceAndFetchKeepRecordsWithEveryCodec(t *testing.T) {
	for _, begin := range []func(*testing.T) *env{func(t *testing.T) *env { return start(t) }, func(t *testing.T) *env { return startCluster(t, 2) }} {
		testenv.Run(t, func(t *testing.T) {
			e := begin(t)
			e.createTopic("orders", 4)
			reader := e.franz(kgo.ConsumeTopics("orders"))
			for i, codec := range []kgo.CompressionCodec{kgo.NoCompression(), kgo.GzipCompression(), kgo.SnappyCompression(), kgo.Lz4Compression(), kgo.ZstdCompression()} {
				writer := e.franz(kgo.ProducerBatchCompression(codec))
				for _, value := range [][]byte{bytes.Repeat([]byte("v"), 5000), nil, {}} {
					sent := &kgo.Record{Topic: "orders", Key: []byte{byte(i)}, Value: value, Timestamp: time.UnixMilli(12345), Headers: []kgo.RecordHeader{{Key: "h", Value: []byte("x")}}}
					require.NoError(t, writer.ProduceSync(t.Context(), sent).FirstErr())
					fetches := reader.PollFetches(t.Context())
					require.NoError(t, fetches.Err())
					require.Len(t, fetches.Records(), 1)
					got := fetches.Records()[0]
					require.Equal(t, []any{sent.Partition, sent.Offset, sent.Key, value, sent.Headers, int64(12345)},
						[]any{got.Partition, got.Offset, got.Key, got.Value, got.Headers, got.Timestamp.UnixMilli()})
				}
			}
		})
	}
}

func TestProduceTakesLargeBatchesOfSeveralPartitionsInOneRequest(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 4)
		writer := e.franz(kgo.ManualFlushing(), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchCompression(kgo.NoCompression()))
		results := make(chan error, 4)
		for partition := range int32(cap(results)) {
			writer.Produce(t.Context(), &kgo.Record{Topic: "orders", Partition: partition, Value: make([]byte, 900<<10)}, func(_ *kgo.Record, err error) { results <- err })
		}
		testenv.Sleep(time.Second) // the client learns the partitions
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.NoError(t, writer.Flush(ctx))
		for range cap(results) {
			require.NoError(t, <-results)
		}
	})
}
