package monitoring

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestUnsettledMessagesReportHowMuchOfTheirRetentionIsUsed(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		f, b := launch(t, Options{})
		cl := b.Client()
		_, err := cl.EnsureTopic(t.Context(), "t", client.TopicRetention(100*time.Second), client.TopicRetentionBytes(256<<10))
		require.NoError(t, err)
		q, err := cl.Queue("t", "q", client.NoRetain())
		require.NoError(t, err)
		_, err = q.Ensure(t.Context())
		require.NoError(t, err)
		p, err := cl.NewProducer()
		require.NoError(t, err)
		for range 3 {
			_, err = p.Send(t.Context(), client.Message{Topic: "t", Value: make([]byte, 64<<10)})
			require.NoError(t, err)
		}
		require.NoError(t, p.Close(t.Context()))
		testenv.Sleep(60 * time.Second)
		used := func(limit string) float64 {
			return f.numbers("/metrics?detail=topic").Value("millrace_queue_retention_used_ratio", "topic", "t", "subscription", "q", "limit", limit)
		}
		require.InDelta(t, 0.6, used("age"), 0.01)
		require.InDelta(t, 0.75, used("size"), 0.01)

		_, err = cl.AlterTopic(t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingRetentionPolicy, Value: uint64(protocol.RetainInterest)}})
		require.NoError(t, err)
		require.Zero(t, used("age")+used("size"), "this policy keeps unsettled messages")
	})
}

func TestAMetricNamesTheQueueThatKeepsDiskSpace(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		f, b := launch(t, Options{})
		cl := b.Client()
		_, err := cl.CreateSubscription(t.Context(), "t", protocol.SubscriptionSpec{Name: "q"}, false)
		require.NoError(t, err)
		p, err := cl.NewProducer()
		require.NoError(t, err)
		_, err = p.Send(t.Context(), client.Message{Topic: "t", Value: make([]byte, 64<<10)})
		require.NoError(t, err)
		require.NoError(t, p.Close(t.Context()))
		const metric = "millrace_queue_retained_bytes"
		require.Zero(t, f.numbers("/metrics").Value(metric))

		b.Advance(8 * 24 * time.Hour)
		require.Greater(t, f.numbers("/metrics?detail=topic").Value(metric, "topic", "t", "subscription", "q"), float64(64<<10))

		_, err = cl.PurgeSubscription(t.Context(), "t", "q")
		require.NoError(t, err)
		testenv.Sleep(20 * time.Second)
		require.Zero(t, f.numbers("/metrics").Value(metric))
	})
}
