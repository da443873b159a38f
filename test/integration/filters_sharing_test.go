package integration

import (
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestTwentyFiltersReadTheLogOnce(t *testing.T) {
	const queues, rounds = 20, 10
	testenv.Run(t, func(t *testing.T) {
		ctx := t.Context()
		c := testenv.Start(t).Client()
		_, err := c.EnsureTopic(ctx, "t")
		require.NoError(t, err)
		for i := range queues {
			spec := protocol.SubscriptionSpec{Name: fmt.Sprint("q", i), From: protocol.Start, Match: fmt.Sprint("type=", i)}
			_, err := c.CreateSubscription(ctx, "t", spec, false)
			require.NoError(t, err)
		}
		producer, err := c.NewProducer()
		require.NoError(t, err)
		for i := range queues * rounds {
			m := client.Message{Topic: "t", Value: []byte("event")}
			m.SetHeader("type", fmt.Append(nil, i%queues))
			_, err := producer.Send(ctx, m)
			require.NoError(t, err)
		}
		require.NoError(t, producer.Close(ctx))
		synctest.Wait()

		for i := range queues {
			info, err := c.DescribeSubscription(ctx, "t", fmt.Sprint("q", i))
			require.NoError(t, err)
			require.EqualValues(t, rounds, info.Counts.Ready)
		}
		stats, err := c.Stats(ctx)
		require.NoError(t, err)
		require.EqualValues(t, queues*rounds, stats.Get("filter_read_messages"))
	})
}
