package integration

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

// pass skips some time, and runs retention and thinning.
func (s flowSite) pass(d time.Duration) {
	for range 2 {
		s.Advance(d / 2)
		for range 2 {
			for _, n := range s.Nodes {
				if n.Running() {
					n.Broker.Tick()
					n.Broker.Tend(s.Context())
				}
			}
			testenv.Sleep(time.Second)
		}
	}
}

// fill runs enough other jobs for a thinning.
func (s flowSite) fill(topic string) {
	for range 40 {
		s.enqueue(topic, step(strings.Repeat("x", 1000)))
	}
	require.Len(s, s.drain(topic), 40)
}

func (s flowSite) requireThinned(topic string) {
	s.Helper()
	size, _ := s.leaderOf(topic).Log().Size()
	require.Less(s, size, int64(20_000))
}

func (s flowSite) requireState(job client.Job, want protocol.MessageState) {
	s.Helper()
	status, err := s.queues["a"].Status(s.Context(), job.Follow())
	require.NoError(s, err)
	require.Equal(s, want, status.State)
}

func (s flowSite) requireFreed() {
	s.Helper()
	s.pass(4 * time.Hour)
	for topic := range s.queues {
		p := s.leaderOf(topic)
		require.Equal(s, p.PartLog().Visible().Offset, p.PartLog().Start(), topic)
		require.Nil(s, p.RetentionPin(), topic)
	}
}

func TestAHandleLastsAsLongAsItsFlow(t *testing.T) {
	const late = 100 * time.Hour
	detour := func(s flowSite) {
		s.take("a", "first", continuing(stepIn("b", "beside", 0), stepIn("b", "second", time.Second)))
		s.take("b", "beside", succeeding)
		s.take("b", "second", continuing(stepIn("a", "third", 0)))
		s.take("a", "third", batching(step("part")))
		s.take("a", "part", succeeding)
		s.take("a", "callback", continuing(stepIn("b", "last", late)))
	}
	for name, c := range map[string]struct {
		nodes int
		run   func(s flowSite)
	}{
		"a delayed step":                  {1, func(s flowSite) { s.take("a", "first", continuing(stepIn("", "last", late))) }},
		"a delayed step in another topic": {1, func(s flowSite) { s.take("a", "first", continuing(stepIn("b", "last", late))) }},
		"a redriven first job": {1, func(s flowSite) {
			s.take("a", "first", dying)
			s.redriveAll()
			s.take("a", "first", continuing(stepIn("", "last", late)))
		}},
		"many steps": {1, detour},
		"a failover": {3, detour},
	} {
		t.Run(name, func(t *testing.T) {
			onFlowSite(t, c.nodes, client.Retain(), func(s flowSite) {
				job := s.enqueue("a", stepIn("", "first", time.Second))
				c.run(s)
				s.fill("a")
				s.fill("b")
				s.pass(4 * time.Hour)
				s.requireState(job, protocol.StateDelayed)
				s.requireThinned("a")
				s.requireThinned("b")
				holds := slices.Collect(s.leaderOf("a").Pins())
				require.Len(s, holds, 1)
				require.Equal(s, protocol.HeldByFlow, holds[0].By)
				require.True(s, holds[0].Lasting)

				if c.nodes == 1 {
					s.Nodes[0].Kill()
					s.Nodes[0].Start()
				} else {
					s.Leader("a", 0).Kill()
					s.Leader("a", 0)
				}
				s.pass(4 * time.Hour)
				status, err := s.queues["a"].Cancel(s.Context(), job)
				require.NoError(s, err)
				require.Equal(s, protocol.StateCancelled, status.State)
				s.pass(50 * time.Minute)
				s.requireState(job, protocol.StateCancelled)
				s.requireFreed()
			})
		})
	}
}

// withDeadCallback runs a batch whose callback dies, and lets the retention pass.
func (s flowSite) withDeadCallback() client.Job {
	job := s.enqueue("a", step("first"))
	s.take("a", "first", batching(step("one"), step("two")))
	s.take("a", "one", succeeding)
	s.take("a", "two", continuing(step("three")))
	s.take("a", "three", succeeding)
	s.take("a", "callback", dying)
	s.fill("a")
	s.pass(4 * time.Hour)
	s.requireThinned("a")
	return job
}

// redriveCallback returns what the callback reads.
func (s flowSite) redriveCallback() (results []string, failed error) {
	s.redriveAll()
	s.take("a", "callback", func(ctx context.Context, d *client.Delivery) error {
		for part, err := range d.Parts(ctx) {
			results, failed = append(results, part.Result), err
		}
		return d.Ack(ctx)
	})
	return results, failed
}

func TestACallbackThatIsRedrivenAfterTheRetention(t *testing.T) {
	onFlowSite(t, 1, client.Retain(), func(s flowSite) {
		job := s.withDeadCallback()
		results, err := s.redriveCallback()
		require.NoError(s, err)
		require.Equal(s, []string{"one", "three"}, results)
		s.requireState(job, protocol.StateAcked)
		s.requireFreed()
	})
	onFlowSite(t, 1, client.NoRetain(), func(s flowSite) {
		s.withDeadCallback()
		_, err := s.redriveCallback()
		require.ErrorIs(s, err, protocol.UnknownJob, "without retain")
	})
}

func TestAFlowThatCannotContinueHoldsNothing(t *testing.T) {
	onFlowSite(t, 1, client.Retain(), func(s flowSite) {
		s.withDeadCallback()
		_, err := s.cl.DropDeadLetters(s.Context(), "dead", nil, 0)
		require.NoError(s, err)

		s.enqueue("a", step("plain"))
		s.take("a", "plain", dying)

		s.enqueue("a", step("first"))
		s.take("a", "first", continuing(stepIn("b", "never", 0)))
		require.NoError(s, s.cl.DeleteTopic(s.Context(), "b"))
		delete(s.queues, "b")
		s.requireFreed()
	})
}

func TestRetentionKeepsAFlowThatItCannotFollow(t *testing.T) {
	onFlowSite(t, 3, client.Retain(), func(s flowSite) {
		_, err := s.cl.EnsureTopic(s.Context(), "single", client.TopicReplicas(1))
		require.NoError(s, err)
		q, err := s.cl.Queue("single", "q")
		require.NoError(s, err)
		_, err = q.Ensure(s.Context())
		require.NoError(s, err)
		job := s.enqueue("a", step("first"))
		s.take("a", "first", continuing(stepIn("single", "waits", 0)))
		s.fill("a")
		down := s.Leader("single", 0)
		s.pass(0) // logs that the step has arrived, or a new leader would wait for that
		down.Kill()
		s.Leader("a", 0)
		testenv.Sleep(time.Minute) // until retention no longer waits for that follower
		s.pass(4 * time.Hour)
		down.Start()
		s.Leader("single", 0)
		s.requireState(job, protocol.StateReady)
	})
}

func TestACancelledStepIsFoundInATopicWithoutMessages(t *testing.T) {
	onFlowSite(t, 1, client.Retain(), func(s flowSite) {
		s.fill("b")
		s.requireFreed()
		job := s.enqueue("a", step("first"))
		s.take("a", "first", continuing(stepIn("b", "last", 100*time.Hour)))
		s.pass(4 * time.Hour)
		_, err := s.queues["a"].Cancel(s.Context(), job)
		require.NoError(s, err)
		require.NoError(s, s.leaderOf("b").Checkpoints().Save(true))
		s.requireState(job, protocol.StateCancelled)
	})
}

func TestATrimEndsTheHoldOfAFlow(t *testing.T) {
	onFlowSite(t, 1, client.Retain(), func(s flowSite) {
		s.enqueue("a", step("first"))
		s.take("a", "first", continuing(stepIn("b", "waits", 0)))
		s.pass(4 * time.Hour)
		_, err := s.cl.TrimTopic(s.Context(), "a", 0, protocol.End, false)
		require.NoError(s, err)
		s.fill("a")
		delete(s.queues, "b")
		s.requireFreed()
	})
}

func TestAFlowOfAQueueWithoutRetainHoldsNothing(t *testing.T) {
	onFlowSite(t, 1, client.NoRetain(), func(s flowSite) {
		s.enqueue("a", step("first"))
		audit, err := s.cl.Queue("a", "audit", client.Retain())
		require.NoError(s, err)
		startWorkers(s.T, audit, 1, nil)
		s.take("a", "first", continuing(stepIn("", "last", 100*time.Hour)))
		s.fill("a")
		s.requireFreed()
	})
}

func TestAJobThatAFlowHasReplacedKeepsItsHandle(t *testing.T) {
	onFlowSite(t, 1, client.MaxAttempts(3), func(s flowSite) {
		var err error
		s.queues["a"], err = s.cl.Queue("a", "latest", client.Retain(), client.Latest())
		require.NoError(s, err)
		_, err = s.queues["a"].Ensure(s.Context())
		require.NoError(s, err)
		unretained, err := s.cl.Queue("a", "q", client.NoCreate())
		require.NoError(s, err)
		startWorkers(s.T, unretained, 1, nil)

		job := s.enqueue("a", version("old"))
		s.enqueue("a", version("new"))
		s.take("a", "new", continuing(stepIn("", "last", 100*time.Hour)))
		s.fill("a")
		s.pass(4 * time.Hour)
		s.requireThinned("a")
		s.requireState(job, protocol.StateDelayed)
	})
}

func TestASlowRoundOfRetentionStillFollowsFlows(t *testing.T) {
	onFlowSite(t, 1, client.Retain(), func(s flowSite) {
		s.enqueue("a", step("first"))
		s.take("a", "first", continuing(step("last")))
		s.take("a", "last", succeeding)
		s.pass(0) // logs that the step has arrived
		require.NoError(s, s.leaderOf("a").Log().Seal())
		slow := func(vfs.Op) error {
			time.Sleep(2 * time.Second)
			return nil
		}
		s.Advance(4 * time.Hour)
		s.onWrite.Store(&slow)
		s.Nodes[0].Broker.Tend(s.Context())
		s.onWrite.Store(nil)
		require.EqualValues(s, 2, s.leaderOf("a").PartLog().Start())
	})
}
