package kafka

import (
	"bytes"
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
