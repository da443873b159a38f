package integration

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/test/testenv"
)

func requireState(t *testing.T, q *client.Queue, job client.Job, want protocol.MessageState) {
	t.Helper()
	status, err := q.Status(t.Context(), job)
	require.NoError(t, err)
	require.Equal(t, want.String(), status.State.String())
}

func TestADelayedJobIsCancelledOnlyInItsQueue(t *testing.T) {
	withRecoveries(t, func(s *chunkSite, interrupt func()) {
		mailer, billing := ensuredQueue(s.T, s.cl, "t", "the mailer"), ensuredQueue(s.T, s.cl, "t", "billing")
		job := s.send(client.Message{Partition: client.Partition(0), Value: []byte("reminder"), Delay: 10 * time.Minute}).Job()
		for range 2 {
			status, err := mailer.Cancel(s.Context(), job)
			require.NoError(s, err)
			require.Equal(s, protocol.StateCancelled, status.State)
		}
		interrupt()
		requireState(s.T, mailer, job, protocol.StateCancelled)
		requireState(s.T, billing, job, protocol.StateDelayed)

		testenv.Sleep(10 * time.Minute)
		interrupt()
		requireState(s.T, mailer, job, protocol.StateCancelled)
		requireState(s.T, billing, job, protocol.StateReady)
		require.NotContains(s, flowSite{s, map[string]*client.Queue{"t": mailer}}.drain("t"), "reminder")
	})
}

func TestAGroupDoesNotKeepADelayedJobFromBeingCancelled(t *testing.T) {
	onFlowSite(t, 3, client.Prefetch(1), func(s flowSite) {
		s.readAsGroup("a")
		job := s.enqueue("a", stepIn("a", "reminder", time.Minute))
		_, err := s.queues["a"].Cancel(s.Context(), job)
		require.NoError(s, err)
		testenv.Sleep(2 * time.Minute)
		require.Empty(s, s.drain("a"))
		require.Equal(s, []string{"reminder"}, s.readAsGroup("a"))

		require.NoError(s, s.cl.DeleteSubscription(s.Context(), "a", "q"))
		_, err = s.cl.CreateSubscription(s.Context(), "a", protocol.SubscriptionSpec{Name: "q", From: protocol.At(0)}, false)
		require.NoError(s, err)
		info, err := s.cl.DescribeSubscription(s.Context(), "a", "q")
		require.NoError(s, err)
		require.Zero(s, info.Counts.Ready, "a queue that reads the log again skips it too")
	})
}

func TestOneJobOfASharedTicketIsCancelledInOneQueue(t *testing.T) {
	onFlowSite(t, 1, client.Prefetch(1), func(s flowSite) {
		s.addQueue("other")
		p := producerOf(s.T, s.cl, client.ShareTickets(), client.Linger(time.Second))
		due := time.Now().Add(time.Minute)
		var ticket uint64
		for _, id := range []string{"kept", "cancelled"} {
			m := client.Message{Topic: "a", ID: id, Value: []byte(id), DeliverAt: due}
			require.NoError(s, p.Async(m, func(ack client.Ack, _ error) { ticket = ack.Ticket }))
		}
		require.NoError(s, p.Flush(s.Context()))
		_, err := s.queues["a"].Cancel(s.Context(), client.JobWithTicket(0, ticket))
		require.ErrorContains(s, err, "share the job's ticket")
		_, err = s.queues["a"].Cancel(s.Context(), client.JobWithID("cancelled"))
		require.NoError(s, err)
		requireState(s.T, s.queues["a"], client.JobWithID("kept"), protocol.StateDelayed)
		testenv.Sleep(2 * time.Minute)
		requireState(s.T, s.queues["other"], client.JobWithID("cancelled"), protocol.StateReady)
		require.Equal(s, []string{"kept"}, s.drain("a"))
		require.Equal(s, []string{"kept", "cancelled"}, s.drain("other"))
	})
}

func TestADelayedStepIsCancelledByItsTicketOnlyInItsOwnQueue(t *testing.T) {
	onFlowSite(t, 1, client.Prefetch(1), func(s flowSite) {
		s.addQueue("other")
		first := s.enqueue("a", step("first"))
		s.take("a", "first", continuing(stepIn("a", "delayed", time.Minute)))
		status, err := s.queues["a"].Status(s.Context(), first)
		require.NoError(s, err)
		delayed := client.JobWithTicket(0, status.ContinuedTicket)

		_, err = s.queues["other"].Cancel(s.Context(), delayed)
		require.ErrorIs(s, err, protocol.UnknownJob)
		_, err = s.queues["a"].Cancel(s.Context(), delayed)
		require.NoError(s, err)
		requireState(s.T, s.queues["a"], first.Follow(), protocol.StateCancelled)
	})
}

func TestAHeldUpgradeRefusesToCancelADelayedJobInOneQueue(t *testing.T) {
	onChunkSite(t, 1, "0.10.0", func(s *chunkSite) {
		mailer := ensuredQueue(s.T, s.cl, "t", "mailer")
		ensuredQueue(s.T, s.cl, "t", "billing")
		job := s.send(client.Message{Partition: client.Partition(0), Delay: time.Hour}).Job()
		_, err := mailer.Cancel(s.Context(), job)
		require.ErrorIs(s, err, protocol.Unsupported)
		requireState(s.T, mailer, job, protocol.StateDelayed)
	})
}

func TestAPublisherCannotMarkItsMessageAsCancelled(t *testing.T) {
	onFlowSite(t, 1, client.Prefetch(1), func(s flowSite) {
		m := client.Message{Topic: "a", Value: []byte("copy"), DeliverAt: time.Now().Add(time.Minute)}
		m.SetHeader(jobwire.HeaderCancelledIn, fmt.Appendf(nil, "%d q", m.DeliverAt.UnixNano()))
		_, err := s.producer.Send(s.Context(), m)
		require.ErrorContains(s, err, "is reserved")

		m.DeliverAt = m.DeliverAt.Add(time.Second) // as when a handler passes on the headers of its job
		s.enqueue("a", m)
		testenv.Sleep(2 * time.Minute)
		require.Equal(s, []string{"copy"}, s.drain("a"))
	})
}
