package integration

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/test/testenv"
)

// withdraw withdraws the rewinds of the queue q, and returns the result of its only partition. The preview must agree.
func (s *site) withdraw() client.WithdrawnRewind {
	s.Helper()
	preview, err := s.cl.WithdrawRewind(s.Context(), client.RewindWithdrawal{Topic: "t", Queue: "q", Preview: true})
	require.NoError(s, err)
	done, err := s.cl.WithdrawRewind(s.Context(), client.RewindWithdrawal{Topic: "t", Queue: "q"})
	require.NoError(s, err)
	require.Equal(s, preview, done)
	require.Len(s, done, 1)
	return done[0]
}

func TestARewindBehindALongJobIsReportedAndWithdrawn(t *testing.T) {
	withReplays(t, func(s *chunkSite, interrupt func()) {
		q := s.queue()
		s.sendEvents("done", "long")
		finish := make(chan struct{})
		defer close(finish)
		started := startWorkers(s.T, q, 2, func(_ context.Context, d *client.Delivery) error {
			if string(d.Value) == "long" {
				<-finish
			}
			return nil
		})
		testenv.Sleep(time.Second)
		s.rewind(protocol.Start)
		s.sendEvents("new")
		interrupt()
		testenv.Sleep(time.Minute)
		report := s.queueActivity()
		require.Equal(s, activity.Stalled, report.State)
		require.Contains(s, report.Diagnosis, "millrace queues rewind t q --withdraw")
		require.EqualValues(s, 2, started.Load())

		require.Equal(s, client.WithdrawnRewind{Waiting: true}, s.withdraw())
		testenv.Sleep(time.Second)
		require.EqualValues(s, 3, started.Load())
		interrupt()
		s.sendEvents("newer")
		finish <- struct{}{}
		testenv.Sleep(time.Minute)
		require.EqualValues(s, 4, started.Load())
		require.Equal(s, protocol.QueueCounts{Accepted: 4, Acked: 4}, s.counts())
	})
}

func TestWithdrawingAReplayKeepsUnfinishedAndNewJobs(t *testing.T) {
	for _, filter := range []string{"", "type=*"} {
		withReplays(t, func(s *chunkSite, interrupt func()) {
			var options []client.QueueOption
			if filter != "" {
				options = append(options, client.Match(filter), client.Ordered())
			}
			q := s.queue(append(options, client.Prefetch(1))...)
			for _, value := range []string{"a", "unfinished", "b", "c"} {
				m := event(value)
				m.Key = m.Value
				s.send(m)
			}
			s.handle(q, 4, func(d *client.Delivery) error {
				if d.Offset == 1 {
					return d.Snooze(s.Context(), time.Hour, "")
				}
				return d.AckWithResult(s.Context(), "first")
			})
			require.Zero(s, s.withdraw(), "there is no rewind")
			s.rewind(protocol.Start)
			s.sendEvents("new")
			s.handle(q, 1, func(d *client.Delivery) error { return d.AckWithResult(s.Context(), "second") })
			testenv.Sleep(time.Second)
			interrupt()

			require.Equal(s, client.WithdrawnRewind{Messages: 2}, s.withdraw())
			interrupt()
			require.Zero(s, s.withdraw())
			require.Equal(s, "second", s.statusAt(q, 0).Result)
			require.Equal(s, "first", s.statusAt(q, 2).Result)
			require.Equal(s, []string{"unfinished", "new"}, s.received())

			s.rewind(protocol.At(2))
			require.Equal(s, []string{"b", "c", "new"}, s.received(), "a later rewind is whole")
		})
	}
}

func TestALateWithdrawalLeavesANewerRewindAlone(t *testing.T) {
	withReplays(t, func(s *chunkSite, interrupt func()) {
		s.queue()
		s.sendEvents("a")
		s.received()
		bound, err := binding.Observe(s.Context(), raw.Of(s.cl), protocol.OpRewindWithdraw, "t", "q")
		require.NoError(s, err)
		s.rewind(protocol.Start)
		interrupt()
		_, err = s.cl.WithdrawRewind(bound, client.RewindWithdrawal{Topic: "t", Queue: "q"})
		require.ErrorIs(s, err, protocol.Fenced)
		require.Equal(s, []string{"a"}, s.received())
	})
}

func TestAWithdrawalCoversThePartitionsOfAllNodes(t *testing.T) {
	onCluster(t, []client.TopicOption{client.TopicPartitions(3)}, func(s *site) {
		s.queue()
		for n := range uint32(3) {
			s.send(client.Message{Partition: client.Partition(n), Value: []byte("a")})
		}
		s.received()
		_, err := s.cl.RewindQueue(s.Context(), client.Rewind{Topic: "t", Queue: "q"})
		require.NoError(s, err)
		done, err := s.cl.WithdrawRewind(s.Context(), client.RewindWithdrawal{Topic: "t", Queue: "q", Partition: new(uint32(1))})
		require.NoError(s, err)
		require.Equal(s, []client.WithdrawnRewind{{Partition: 1, Messages: 1}}, done)
		done, err = s.cl.WithdrawRewind(s.Context(), client.RewindWithdrawal{Topic: "t", Queue: "q"})
		require.NoError(s, err)
		require.Equal(s, []client.WithdrawnRewind{{Messages: 1}, {Partition: 1}, {Partition: 2, Messages: 1}}, done)
		s.failOver()
		require.Empty(s, s.received())

		_, err = s.cl.WithdrawRewind(s.Context(), client.RewindWithdrawal{Topic: "t", Queue: "missing"})
		require.ErrorIs(s, err, protocol.UnknownSubscription)
	})
}
