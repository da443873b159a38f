package kafka

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestFiltersSeeTheHeadersOfCompressedBatches(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		const perBatch, valueBytes = 100, 1000
		codecs := []kgo.CompressionCodec{kgo.GzipCompression(), kgo.SnappyCompression(), kgo.Lz4Compression(), kgo.ZstdCompression()}
		var want []uint64
		for _, codec := range codecs {
			records := make([]*kgo.Record, perBatch)
			for i := range records {
				headers := []kgo.RecordHeader{{Key: "null"}, {Key: "type", Value: fmt.Append(nil, "event.", i)}}
				records[i] = &kgo.Record{Topic: "orders", Value: []byte(strings.Repeat("v", valueBytes)), Headers: headers}
			}
			require.NoError(t, e.franz(kgo.ProducerBatchCompression(codec)).ProduceSync(t.Context(), records...).FirstErr())
			want = append(want, uint64(records[7].Offset), uint64(records[99].Offset))
		}
		topic, err := e.native.DescribeTopic(t.Context(), "orders")
		require.NoError(t, err)
		require.Less(t, int(topic.Partitions[0].Bytes), perBatch*valueBytes, "every batch is stored compressed")

		q, err := e.native.Queue("orders", "some", client.Match("type=event.7,event.99*"))
		require.NoError(t, err)
		var got []uint64
		for d, err := range q.Deliveries(t.Context()) {
			require.NoError(t, err)
			got = append(got, d.Offset)
			require.NoError(t, d.Ack(t.Context()))
			if len(got) == len(want) {
				break
			}
		}
		require.Equal(t, want, got)
	})
}
