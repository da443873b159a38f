package integration

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestACallbackIsDeadUntilItsDeadPartsAreRepaired(t *testing.T) {
	withRecoveries(t, func(s *chunkSite, interrupt func()) {
		r := startRepair(s, repairScript{"start": "ok bug > strict"})
		r.expect(protocol.StateDead, "start", "ok", "bug")
		interrupt()
		r.redrive(lettersOf("strict"))
		r.expect(protocol.StateDead)
		r.redrive(client.RedriveOptions{})
		r.expect(protocol.StateDead, "bug")

		r.fix()
		r.redrive(client.RedriveOptions{})
		r.expect(protocol.StateAcked, "bug", "strict acked acked")
	})
}

func TestOnlyTheOwnPartsOfABatchStopItsCallback(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		r := startRepair(s, repairScript{"start": "inner > strict", "inner": "bug > lenient"})
		r.expect(protocol.StateAcked, "start", "inner", "bug", "lenient dead", "strict acked")
	})
	onChunkSite(t, 1, "", func(s *chunkSite) {
		r := startRepair(s, repairScript{"start": "inner > strict-outer", "inner": "bug > strict-inner"})
		r.expect(protocol.StateDead, "start", "inner", "bug")
		r.fix()
		r.redrive(client.RedriveOptions{})
		r.expect(protocol.StateAcked, "bug", "strict-inner acked", "strict-outer acked")
	})
}

func batchOf(callback client.Message, parts ...client.Message) client.Handler {
	return func(ctx context.Context, d *client.Delivery) error { return d.Batch(ctx, parts, callback) }
}

func TestACallbackRunsWithoutADeadPartThatIsCancelled(t *testing.T) {
	onFlowSite(t, 1, client.Prefetch(1), func(s flowSite) {
		s.enqueue("a", step("start"))
		s.take("a", "start", batchOf(step("callback"), step("part")))
		s.take("a", "part", dying)
		require.Empty(s, s.drain("a"))
		dropped, err := s.cl.DropDeadLetters(s.Context(), "dead", nil, 1)
		require.NoError(s, err)
		require.EqualValues(s, 1, dropped)
		s.redriveAll()
		require.Empty(s, s.drain("a"), "dropping the part's letter is not enough")

		_, err = s.queues["a"].Cancel(s.Context(), client.JobAt(0, 1))
		require.NoError(s, err)
		s.redriveAll()
		s.take("a", "callback", succeeding)
	})
}

// No worker asks for the callback before the interruption, so the reason for its death must be recovered.
func TestACallbackIsDeadAfterAPartHasExpired(t *testing.T) {
	withRecoveries(t, func(site *chunkSite, interrupt func()) {
		s := flowSite{site, map[string]*client.Queue{}}
		q := ensuredQueue(s.T, s.cl, "t", "q", client.DeadLetters("dead"), client.Prefetch(1))
		s.queues["t"] = q
		job := s.send(client.Message{Partition: client.Partition(0), Value: []byte("start")}).Job()
		s.take("t", "start", batchOf(step("callback"), step("held"), client.Message{Value: []byte("part"), TTL: time.Second}))
		testenv.Sleep(time.Minute)
		requireState(s.T, q, client.JobAt(0, 2), protocol.StateExpired)
		interrupt()
		_, err := q.Cancel(s.Context(), client.JobAt(0, 1))
		require.NoError(s, err)
		testenv.Sleep(time.Second)
		interrupt()

		require.NotContains(s, s.drain("t"), "callback")
		status, err := q.Wait(s.Context(), job)
		require.NoError(s, err)
		require.Equal(s, protocol.StateDead, status.State)
		require.Contains(s, status.Error, "expired")
		s.redriveAll()
		s.take("t", "callback", succeeding)
	})
}

func TestACallbackDoesNotRunAfterAPartDiedWithoutALetter(t *testing.T) {
	onFlowSite(t, 1, client.Prefetch(1), func(s flowSite) {
		s.queues["c"] = ensuredQueue(s.T, s.cl, "c", "q", client.DeadLetters(protocol.NoDeadLetter), client.Prefetch(1))
		job := s.enqueue("c", step("start"))
		s.take("c", "start", batchOf(step("callback"), step("part")))
		s.take("c", "part", dying)
		require.Empty(s, s.drain("c"))
		requireState(s.T, s.queues["c"], job.Follow(), protocol.StateDead)
	})
}
