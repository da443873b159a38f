package kafka

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestHeadersKeepNullValuesAndTheNamesThatTheGatewayUses(t *testing.T) {
	kinds := []kgo.RecordHeader{{Key: "a"}, {Key: "a", Value: []byte{}}, {Key: nullHeader, Value: []byte{0, 0}}, {Key: nullHeader},
		{Key: timeHeader, Value: []byte("12345678")}, {Key: timeHeader}}
	for _, appendTime := range []bool{false, true} {
		testenv.Run(t, func(t *testing.T) {
			e := start(t)
			e.createTopic("orders", 1, client.TopicLogAppendTime(appendTime))
			var sent []*kgo.Record
			for i, n := 0, len(kinds); i < n*n*n; i++ {
				sent = append(sent, &kgo.Record{Topic: "orders", Headers: []kgo.RecordHeader{kinds[i/n/n], kinds[i/n%n], kinds[i%n]}})
			}
			c := e.franz(kgo.ConsumeTopics("orders"))
			require.NoError(t, c.ProduceSync(t.Context(), sent...).FirstErr())
			for i, got := range poll(t, c, len(sent)) {
				require.Equal(t, sent[i].Headers, got.Headers)
			}
		})
	}
}

func TestHeadersAreConvertedWithoutAllocating(t *testing.T) {
	sent := kbin.AppendVarintBytes(kbin.AppendVarintString(kbin.AppendVarint(nil, 1), "name"), nil)
	require.Zero(t, testing.AllocsPerRun(100, func() {
		stored, _ := storeHeaders(make(protocol.Headers, 0, 256), &kbin.Reader{Src: sent}, 1, true) // they fit
		_, _, rest := kafkawire.TimestampOf(&protocol.Record{Headers: stored})
		appendHeaders(make([]byte, 0, 256), rest)
	}))
}
