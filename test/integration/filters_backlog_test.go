package integration

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
)

// narrowAndDiscard changes the filter of q for a user who has confirmed that this removes jobs.
func (s *site) narrowAndDiscard(filter string) {
	_, err := raw.Of(s.cl).AlterAndDiscard(s.Context(), "t", protocol.SubscriptionSpec{Name: "q", Match: filter}, false)
	require.NoError(s, err)
}

func (s *site) redriveLetters() {
	_, err := s.cl.Redrive(s.Context(), "t.dlq", client.RedriveOptions{})
	require.NoError(s, err)
}

func TestJobsThatAMisspelledFilterExcludesBecomeDeadLetters(t *testing.T) {
	withRecoveries(t, func(s *chunkSite, interrupt func()) {
		q := s.queue(client.Match("type=a"))
		jobs := slices.Repeat([]string{"a"}, 40) // for several steps
		s.sendEvents(jobs...)
		s.statusAt(q, 39) // the queue has taken them
		s.queue(client.Match("type=misspelled"))
		interrupt()
		require.Empty(s, s.received())
		require.EqualValues(s, len(jobs), s.counts().Dead)
		require.Equal(s, "rejected: does not match the queue's new filter", s.statusAt(q, 0).Error)

		s.queue(client.Match("type=a"))
		s.redriveLetters()
		require.Equal(s, jobs, s.received())
	})
}

func TestAConfirmationCoversOneChangeOfTheFilter(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		q := s.queue()
		s.narrowAndDiscard("type=a")
		s.queue(client.Match("type=a,b"))
		s.sendEvents("b")
		s.statusAt(q, 0) // the queue has taken it
		s.queue(client.Match("type=a"))
		require.Empty(s, s.received())
		require.Equal(s, protocol.QueueCounts{Accepted: 1, Dead: 1}, s.counts())
	})
}

func TestAConfirmedFilterDiscardsTheBacklog(t *testing.T) {
	withRecoveries(t, func(s *chunkSite, interrupt func()) {
		q := s.queue(client.Prefetch(1))
		s.sendEvents("acked", "retrying", "running")
		next, stop := s.consume(q)
		require.NoError(s, next().Ack(s.Context()))
		require.NoError(s, next().NackIn(s.Context(), time.Hour, "later"))
		running := next()
		s.sendEvents(slices.Repeat([]string{"other", "a"}, 40)...) // for several steps

		s.narrowAndDiscard("type=a")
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

func TestAQueueWithoutDeadLettersKeepsTheJobsThatANewFilterExcludes(t *testing.T) {
	withRecoveries(t, func(s *chunkSite, interrupt func()) {
		s.queue(client.DeadLetters(protocol.NoDeadLetter))
		s.sendEvents("waiting")
		s.queue(client.Match("type=a"))
		interrupt()
		s.queue(client.Match("type=a"), client.MaxAttempts(9))
		s.sendEvents("later", "a")
		require.Equal(s, []string{"waiting", "a"}, s.received())
	})
}

func TestFilteringTheBacklogDiscardsTheJobsThatWaitForTheirLetters(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		q := s.queue()
		s.sendEvents("failed")
		release := s.Nodes[0].Broker.Runtime().DeadLetters.Hold()
		s.handle(q, 1, func(d *client.Delivery) error { return d.Dead(s.Context(), "failed") })
		s.sendEvents("other", "b", "a")
		s.queue(client.Match("type=a"))
		s.counts()
		s.queue(client.Match("type=a,b"))

		discarded, err := s.cl.FilterBacklog(s.Context(), "t", "q", false)
		release()
		require.NoError(s, err)
		require.EqualValues(s, 1, discarded)
		require.Equal(s, []string{"a"}, s.received())
		require.Equal(s, []string{"failed", "b"}, s.values("t.dlq"))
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
		require.Equal(s, protocol.StateDead, s.statusAt(q, 0).State)
	})
}

func TestARewindRecoversAFilteredBacklog(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		q := s.queue()
		s.sendEvents("a", "b")
		s.narrowAndDiscard("type=misspelled")
		require.Empty(s, s.received())
		s.requireFiltered(q, 0)

		s.queue(client.Match("type=a"))
		_, err := s.cl.RewindQueue(s.Context(), client.Rewind{Topic: "t", Queue: "q"})
		require.NoError(s, err)
		require.Equal(s, []string{"a"}, s.received())
	})
}
