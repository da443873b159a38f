package integration

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestRedrivenStepsAreHiddenFromALaterQueue(t *testing.T) {
	withRecoveries(t, func(s *chunkSite, interrupt func()) {
		r := startRepair(s, repairScript{"start": "bug > join"})
		r.fix()
		r.republish()
		r.expect(protocol.StateAcked, "bug", "join acked")
		r.republish() // duplicates
		interrupt()
		_, err := s.cl.CreateSubscription(s.Context(), "t", protocol.SubscriptionSpec{Name: "audit", From: protocol.Start}, false)
		require.NoError(s, err)
		interrupt()
		audit, err := s.cl.DescribeSubscription(s.Context(), "t", "audit")
		require.NoError(s, err)
		require.EqualValues(s, 7, audit.Counts.Filtered(), "two steps, four copies, and the callback stored again")
		require.Zero(s, audit.Counts.Acked)
	})
}

func TestRedrivenCallbacksAreNotReplaced(t *testing.T) {
	withRecoveries(t, func(s *chunkSite, interrupt func()) {
		r := startRepair(s, repairScript{"start": "good > bug"}, client.Latest())
		s.send(client.Message{Key: r.key, Value: []byte("before")})
		r.redrive(client.RedriveOptions{})
		r.expect(protocol.StateDead, "start", "good", "bug acked", "before", "bug acked")

		require.NoError(s, r.workers.Close())
		testenv.Sleep(time.Millisecond) // until the broker has noticed, it could lease the copy to them
		r.fix()
		r.redrive(client.RedriveOptions{})
		interrupt()
		s.send(client.Message{Key: r.key, Value: []byte("after")})
		r.workers = s.Client()
		r.work("t")
		r.expect(protocol.StateAcked, "bug acked", "after")
	})
}

func TestRedrivenCallbacksOfOtherTopicsBelongToNoBatch(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		r := startRepair(s, repairScript{"start": "slow > join", "other": "good > bug"}, client.MaxAttempts(1))
		far := r.work("far")
		_, err := s.producer.Send(s.Context(), client.Message{Topic: "far", Value: []byte("other")})
		require.NoError(s, err)
		_, err = far.Wait(s.Context(), client.JobAt(0, 0))
		require.NoError(s, err)
		testenv.Sleep(time.Second)
		_, err = s.cl.Redrive(s.Context(), "far.dlq", client.RedriveOptions{Into: "t", Atomic: true})
		require.NoError(s, err)
		testenv.Sleep(time.Second) // it dies, and names offset 0 as the parent of its batch
		_, err = r.queue.Cancel(s.Context(), client.JobAt(0, 2))
		require.NoError(s, err)
		r.fix()
		r.release()
		r.expect(protocol.StateAcked, "slow", "join acked")
	})
}

func TestRedrivenStepsMayHaveTheMaximumSize(t *testing.T) {
	const limit = 1024
	parent, err := protocol.Headers(nil).Append(flow.HeaderParent, []byte("t/0@0"))
	require.NoError(t, err)
	largest := "bug" + strings.Repeat("x", limit-len("bug")-len("k")-len(parent))
	for _, o := range []client.RedriveOptions{{}, {Atomic: true}} {
		onChunkSite(t, 1, "", func(s *chunkSite) {
			require.NoError(s, s.cl.DeleteTopic(s.Context(), "t"))
			_, err := s.cl.EnsureTopic(s.Context(), "t", client.TopicMaxMessageBytes(limit), client.TopicCompression(protocol.CompressionNone))
			require.NoError(s, err)
			r := startRepair(s, repairScript{"start": largest + " > join"})
			r.fix()
			r.redrive(o)
			r.expect(protocol.StateAcked, largest, "join acked")
		})
	}
}

func TestRedrivenStepsMayBeCompressed(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		require.NoError(s, s.cl.DeleteTopic(s.Context(), "t"))
		_, err := s.cl.EnsureTopic(s.Context(), "t", client.TopicCompression(protocol.CompressionLZ4))
		require.NoError(s, err)
		large := strings.Repeat("bug", 4000)
		r := startRepair(s, repairScript{"start": large})
		r.fix()
		r.republish()
		r.republish()
		r.expect(protocol.StateAcked, large)
	})
}

func TestRedrivenStepsAreNotConfusedWithNewJobs(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		r := startRepair(s, repairScript{"start": "bug"})
		r.cancel()
		r.fix()
		s.send(client.Message{Key: r.key, Value: []byte("bug")})
		r.expect(protocol.StateCancelled, "bug")
	})
}

func TestRedrivenStepsCanBeSentAgainWithTheirAck(t *testing.T) {
	t.Run("atomic", func(t *testing.T) { sendRedrivenStepAgain(t, (*client.Delivery).AckAndSendAtomic) })
	t.Run("plain", func(t *testing.T) { sendRedrivenStepAgain(t, (*client.Delivery).AckAndSend) })
}

func sendRedrivenStepAgain(t *testing.T, ackAndSend func(*client.Delivery, context.Context, *client.Producer, ...client.Message) error) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		r := startRepair(s, repairScript{"start": "bug"})
		require.NoError(s, r.workers.Close())
		r.redrive(client.RedriveOptions{})
		next, stop := s.consume(r.queue)
		defer stop()
		d := next()
		again := client.Message{Topic: "t", Key: d.Key, Value: d.Value}
		for name, value, rest, ok := d.Headers.Next(); ok; name, value, rest, ok = rest.Next() {
			again.Headers = append(again.Headers, client.Header{Name: string(name), Value: value})
		}
		require.NoError(s, ackAndSend(d, s.Context(), s.producer, again))
		testenv.Sleep(time.Second)
		status, err := r.queue.Status(s.Context(), client.JobAt(0, d.Offset+1))
		require.NoError(s, err)
		require.False(s, status.Ended())
	})
}

func TestRedrivenStepsAreNotConfusedWithThoseOfARecreatedTopic(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		r := startRepair(s, repairScript{})
		for offset := uint64(1); offset <= 2; offset++ {
			worker := s.Client()
			source, err := worker.Queue("source", "q")
			require.NoError(s, err)
			startWorkers(s.T, source, 1, func(ctx context.Context, d *client.Delivery) error {
				return d.Then(ctx, client.Message{Topic: "t", Value: []byte("bug")})
			})
			producer, err := worker.NewProducer()
			require.NoError(s, err)
			_, err = producer.Send(s.Context(), client.Message{Topic: "source"})
			require.NoError(s, err)
			require.NoError(s, producer.Close(s.Context()))
			testenv.Sleep(time.Second)
			status, err := r.queue.Cancel(s.Context(), client.JobAt(0, offset))
			require.NoError(s, err)
			require.Equal(s, protocol.StateCancelled, status.State)
			require.NoError(s, worker.Close())
			require.NoError(s, s.cl.DeleteTopic(s.Context(), "source"))
		}
		r.expect(protocol.StateAcked, "start", "bug", "bug")
	})
}
