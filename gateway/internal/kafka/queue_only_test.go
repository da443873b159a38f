package kafka

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestAConsumerSkipsWhatIsMeantForOneQueue(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		e.publishJobs("a")
		q, err := e.native.Queue("orders", "mailer")
		require.NoError(t, err)
		for d, err := range q.Deliveries(t.Context()) {
			require.NoError(t, err)
			if string(d.Value) == "step" {
				require.NoError(t, d.Dead(t.Context(), "bug"))
				break
			}
			require.NoError(t, d.Then(t.Context(), client.Message{Value: []byte("step")}))
		}
		testenv.Sleep(time.Second)
		stats, err := q.Redrive(t.Context(), client.RedriveOptions{})
		require.NoError(t, err)
		require.EqualValues(t, 1, stats.Redriven)

		// A control batch moves the consumer, and its commits, to the end.
		raw := e.socket().ask(fetchAt(readUncommitted, 1)).(*kmsg.FetchResponse).Topics[0].Partitions[0]
		options := kgo.ProcessFetchPartitionOpts{KeepControlRecords: true, Offset: 1}
		got, next := kgo.ProcessFetchPartition(options, &raw, kgo.DefaultDecompressor(), nil)
		require.EqualValues(t, 3, next)
		require.Len(t, got.Records, 1)
		require.True(t, got.Records[0].Attrs.IsControl())

		e.publishJobs("b")
		for _, level := range []isolation{readUncommitted, readCommitted} {
			requireFetched(t, e.socket().fetch(fetchAt(level, 0)), 4, 4, "a", "b")
		}
	})
}
