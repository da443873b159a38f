package monitoring

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestSchemaViolationsHaveAMetric(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		f, b := launch(t, Options{Detail: true})
		c := b.Client()
		_, err := c.EnsureTopic(t.Context(), "t", client.TopicPartitions(2))
		require.NoError(t, err)
		p, err := c.NewProducer()
		require.NoError(t, err)
		for n, mode := range []client.SchemaMode{client.SchemaWarn, client.SchemaEnforce} {
			_, _, err = c.SetSchema(t.Context(), "t", []byte(`{"type":"integer"}`), mode)
			require.NoError(t, err)
			for _, value := range []string{"1", "x"} {
				_, err = p.Send(t.Context(), client.Message{Topic: "t", Partition: client.Partition(uint32(n)), Value: []byte(value)})
				require.Equal(t, value == "x" && mode == client.SchemaEnforce, err != nil, err)
			}
			f.requireValue(f.numbers("/metrics"), float64(n+1), "millrace_topic_schema_violations_total", "topic", "t")
		}
	})
}
