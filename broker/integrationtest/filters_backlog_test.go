package integrationtest

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

func TestANewFilterAppliesToTheBacklog(t *testing.T) {
	withRecoveries(t, func(s *chunkSite, interrupt func()) {
		q := s.queue(client.Prefetch(1))
		s.sendEvents("acked", "retrying", "running")
		next, stop := s.consume(q)
		require.NoError(s, next().Ack(s.Context()))
		require.NoError(s, next().NackIn(s.Context(), time.Hour, "later"))
		running := next()
		s.sendEvents(slices.Repeat([]string{"other", "a"}, 40)...) // for several steps

		s.queue(client.Match("type=a"))
		require.NoError(s, running.Ack(s.Context()))
		stop()
		interrupt()
		require.Equal(s, slices.Repeat([]string{"a"}, 40), s.received())
		s.requireFiltered(q, 1)
		s.requireFiltered(q, 81)
		info, err := s.cl.DescribeSubscription(s.Context(), "t", "q")
		require.NoError(s, err)
		require.EqualValues(s, 42, info.Counts.Acked)
		require.Equal(s, s.queueActivity().Filtered, info.Counts.Filtered())
	})
}

func TestABacklogThatIsToBeKeptOutlastsANewFilter(t *testing.T) {
	withRecoveries(t, func(s *chunkSite, interrupt func()) {
		s.queue()
		s.sendEvents("waiting")
		spec := &protocol.SubscriptionSpec{Name: "q", Match: "type=a"}
		node := s.Nodes[len(s.Nodes)-1]
		topic, err := node.Broker.Topic("t")
		require.NoError(s, err)
		require.NoError(s, topic.LabelBacklog(s.Context(), spec, true))
		_, err = node.Broker.CreateSubscription(s.Context(), "t", spec, protocol.SubscriptionAlter)
		require.NoError(s, err)
		interrupt()
		s.queue(client.Match("type=a"), client.MaxAttempts(9))
		s.sendEvents("later", "a")
		require.Equal(s, []string{"waiting", "a"}, s.received())
	})
}

func TestARunningJobThatANewFilterRejectsIsNotRetried(t *testing.T) {
	withRecoveries(t, func(s *chunkSite, interrupt func()) {
		q := s.queue(client.Prefetch(2))
		s.sendEvents("other", "a")
		next, stop := s.consume(q)
		running := []*client.Delivery{next(), next()}
		s.queue(client.Match("type=a"))
		interrupt()
		for _, d := range running {
			require.NoError(s, d.NackIn(s.Context(), time.Second, "failed"))
		}
		stop()
		require.Equal(s, []string{"a"}, s.received())
		s.requireFiltered(q, 0)
	})
}

func TestARewindRecoversAFilteredBacklog(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		q := s.queue()
		s.sendEvents("a", "b")
		s.queue(client.Match("type=misspelled"))
		require.Empty(s, s.received())
		s.requireFiltered(q, 0)

		s.queue(client.Match("type=a"))
		_, err := s.cl.RewindQueue(s.Context(), client.Rewind{Topic: "t", Queue: "q"})
		require.NoError(s, err)
		require.Equal(s, []string{"a"}, s.received())
	})
}
