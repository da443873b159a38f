package integration

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// readyInNewQueue creates the queue q, and returns how many jobs it starts with.
func readyInNewQueue(t *testing.T, c *client.Client) uint64 {
	t.Helper()
	_, err := c.CreateSubscription(t.Context(), "jobs", protocol.SubscriptionSpec{Name: "q"}, false)
	require.NoError(t, err)
	info, err := c.DescribeSubscription(t.Context(), "jobs", "q")
	require.NoError(t, err)
	return info.Counts.Ready
}

func TestAWorkerOfARemovedQueueGetsOnlyLaterJobs(t *testing.T) {
	onManyPartitions(t, func(t *testing.T, c *client.Client) {
		q := jobQueue(t, c, 0)
		publishTo(t, c, 0, 5, 2)
		testenv.Sleep(time.Second)
		require.NoError(t, c.DeleteSubscription(t.Context(), "jobs", "q"))
		publishTo(t, c, 4, 6, 1)
		testenv.Sleep(time.Second)
		// A removal that fails must not move the start past those jobs.
		require.ErrorIs(t, c.DeleteSubscription(t.Context(), "jobs", "q"), protocol.UnknownSubscription)

		started := startWorkers(t, q, 1, nil)
		testenv.Sleep(5 * time.Second)
		require.EqualValues(t, 3, started.Load())
	})
}

func TestAQueueThatWasRemovedAsIdleGetsItsBacklogAgain(t *testing.T) {
	onManyPartitions(t, func(t *testing.T, c *client.Client) {
		jobQueue(t, c, 5, client.DisconnectTimeout(time.Second))
		testenv.Sleep(30 * time.Second)
		publishTo(t, c, 0, 0, 1)
		require.EqualValues(t, 6, readyInNewQueue(t, c))
	})
}

func TestATopicRemembersItsLatestRemovedQueuesAcrossARestart(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := b.Client()
		remove := func(name string) {
			testenv.Sleep(time.Second)
			require.NoError(t, c.DeleteSubscription(t.Context(), "jobs", name))
		}
		jobQueue(t, c, 5)
		for n := range 130 { // more than a topic can have labels
			_, err := c.CreateSubscription(t.Context(), "jobs", protocol.SubscriptionSpec{Name: fmt.Sprint("other", n)}, false)
			require.NoError(t, err)
			remove(fmt.Sprint("other", n))
		}
		remove("q")
		b.Restart(false)
		c = b.Client()
		require.Zero(t, readyInNewQueue(t, c))
		remove("q")
		jobQueue(t, c, 0, client.BeginAt(protocol.Start))
		info, err := c.DescribeSubscription(t.Context(), "jobs", "q")
		require.NoError(t, err)
		require.EqualValues(t, 5, info.Counts.Ready, "a named start is obeyed")
		require.Equal(t, "start", info.Spec.From.String())
	})
}

func TestAQueueThatWasRemovedAsIdleRepeatsNoFinishedJob(t *testing.T) {
	withReplays(t, func(s *chunkSite, interrupt func()) {
		removeAsIdle := func() {
			s.queueOf(s.cl, "q", client.DisconnectTimeout(time.Second))
			testenv.Sleep(time.Minute)
			for _, n := range s.Nodes {
				n.Broker.Tend(s.Context())
			}
			_, err := s.cl.DescribeSubscription(s.Context(), "t", "q")
			require.ErrorIs(s, err, protocol.UnknownSubscription)
			interrupt()
		}
		q := s.queueOf(s.cl, "q")
		s.sendEvents("finished", "unfinished", "finished too")
		s.handle(q, 3, func(d *client.Delivery) error {
			if d.Offset == 1 {
				return d.Snooze(s.Context(), time.Hour, "")
			}
			return d.Ack(s.Context())
		})
		removeAsIdle()
		s.sendEvents("later")
		s.queueOf(s.cl, "q")
		interrupt()
		require.Equal(s, []string{"unfinished", "later"}, s.received())

		removeAsIdle()
		s.queueOf(s.cl, "q", client.BeginAt(protocol.Start))
		require.Len(s, s.received(), 4, "a named start is obeyed")
	})
}

func TestCancellationsOutlastARewindAndTheRemovalOfTheirQueue(t *testing.T) {
	withReplays(t, func(s *chunkSite, interrupt func()) {
		q := s.queueOf(s.cl, "q")
		s.sendEvents("dead", "finished", "waiting")
		cancel := func(offset uint64) {
			_, err := q.Cancel(s.Context(), client.JobAt(0, offset))
			require.NoError(s, err)
		}
		requireNoCancelledJobRuns := func() {
			s.rewind(protocol.Start)
			stats, err := s.cl.Redrive(s.Context(), "t.dlq", client.RedriveOptions{})
			require.NoError(s, err)
			require.EqualValues(s, 1, stats.Cancelled)
			require.Equal(s, []string{"finished"}, s.received())
		}
		cancel(2)
		s.handle(q, 2, func(d *client.Delivery) error {
			if d.Offset == 0 {
				return d.Dead(s.Context(), "failed")
			}
			return d.Ack(s.Context())
		})
		testenv.Sleep(time.Second)
		cancel(0)
		requireNoCancelledJobRuns()
		for range 2 {
			require.NoError(s, s.cl.DeleteSubscription(s.Context(), "t", "q"))
			interrupt()
			s.queueOf(s.cl, "q")
			requireNoCancelledJobRuns()
		}
	})
}

func TestACallbackIsCancelledIfItsQueueIsRemovedBeforeItsPartsSucceed(t *testing.T) {
	failPart := func(s flowSite) {
		s.take("a", "part", dying)
		require.Empty(s, s.drain("a"), "the callback becomes a dead letter")
	}
	for name, c := range map[string]struct {
		beforeRemoval func(flowSite)
		runs          []string
		cancelled     uint64
	}{
		"the part is dead": {failPart, []string{"part"}, 1},
		"the part is redriven, and waits": {func(s flowSite) {
			failPart(s)
			stats, err := s.cl.Redrive(s.Context(), "dead", client.RedriveOptions{Limit: 1})
			require.NoError(s, err)
			require.EqualValues(s, 1, stats.Redriven)
		}, nil, 1},
		"the part has succeeded after a redrive": {func(s flowSite) {
			failPart(s)
			s.redriveAll()
			s.take("a", "part", succeeding)
			s.take("a", "callback", dying)
		}, []string{"callback"}, 0},
		"only the callback has failed": {func(s flowSite) {
			s.take("a", "part", succeeding)
			s.take("a", "callback", dying)
		}, []string{"callback"}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			onFlowSite(t, 1, client.Retain(), func(s flowSite) {
				s.enqueue("a", step("first"))
				s.take("a", "first", batching(step("part")))
				c.beforeRemoval(s)
				testenv.Sleep(time.Second)
				require.NoError(s, s.cl.DeleteSubscription(s.Context(), "a", "q"))
				s.addQueue("q")
				stats, err := s.cl.Redrive(s.Context(), "dead", client.RedriveOptions{})
				require.NoError(s, err)
				require.Equal(s, c.runs, s.drain("q"))
				require.Equal(s, c.cancelled, stats.Cancelled)
			})
		})
	}
}
