package monitoring

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestBacklogAndPauseHaveMetrics(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		f, b := launch(t, Options{Detail: true})
		c := b.Client()
		_, err := c.EnsureTopic(t.Context(), "t", client.TopicMaxBacklog(2))
		require.NoError(t, err)
		_, err = c.CreateSubscription(t.Context(), "t", protocol.SubscriptionSpec{Name: "q"}, false)
		require.NoError(t, err)
		require.NoError(t, c.PauseSubscription(t.Context(), "t", "q"))
		send(t, c, "t", 2, nil)
		p, err := c.NewProducer(client.FailOnBacklog())
		require.NoError(t, err)
		_, err = p.Send(t.Context(), client.Message{Topic: "t"})
		require.ErrorIs(t, err, protocol.Throttled)

		text := f.numbers("/metrics")
		for name, want := range map[string]float64{"records": 2, "limit_records": 2, "full_partitions": 1, "refusals_total": 1} {
			f.requireValue(text, want, "millrace_topic_backlog_"+name, "topic", "t")
		}
		f.requireValue(text, 1, "millrace_queue_paused", "topic", "t", "subscription", "q")
		require.NoError(t, c.ResumeSubscription(t.Context(), "t", "q"))
		f.requireValue(f.numbers("/metrics"), 0, "millrace_queue_paused", "topic", "t", "subscription", "q")
	})
}
