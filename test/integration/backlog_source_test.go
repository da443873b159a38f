package integration

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

const smallBacklog = 10

// fullQueue creates a topic with the queue q, and fills it to its max_backlog with empty jobs.
func fullQueue(t *testing.T, c *client.Client, topic string) *client.Queue {
	_, err := c.EnsureTopic(t.Context(), topic, client.TopicMaxBacklog(smallBacklog))
	require.NoError(t, err)
	q, err := c.Queue(topic, "q", client.MaxAttempts(1))
	require.NoError(t, err)
	_, err = q.Ensure(t.Context())
	require.NoError(t, err)
	require.Equal(t, smallBacklog, publishUntilFull(t, c, topic))
	return q
}

func publishUntilFull(t *testing.T, c *client.Client, topic string) (stored int) {
	p, err := c.NewProducer(client.FailOnBacklog())
	require.NoError(t, err)
	for ; ; stored++ {
		if _, err := p.Send(t.Context(), client.Message{Topic: topic}); err != nil {
			require.True(t, client.IsBacklogFull(err), "%v", err)
			return stored
		}
	}
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestAFullTopicAcceptsTheStepsOfItsOwnJobs(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		tree := &batchTree{depth: 2, parts: 3}
		startWorkers(t, fullQueue(t, c, "jobs"), 2, tree.handle)
		testenv.Sleep(10 * time.Millisecond)
		require.Zero(t, publishUntilFull(t, c, "jobs"))
		awaitCount(t, smallBacklog*(1+3), &tree.callbacks)
	})
}

func TestAFullPartitionAcceptsSuccessorsFromAnotherOfItsTopic(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		_, err := c.EnsureTopic(t.Context(), "jobs", client.TopicPartitions(2), client.TopicMaxBacklog(2*smallBacklog))
		require.NoError(t, err)
		q := jobQueue(t, c, 0, client.Prefetch(smallBacklog))
		publishEach(t, c, smallBacklog, keyedBy(smallBacklog))
		var continued atomic.Int64
		startWorkers(t, q, 1, func(ctx context.Context, d *client.Delivery) error {
			if string(d.Key) == "busy" {
				return client.Snooze(time.Hour, nil)
			}
			err := d.Then(ctx, slices.Repeat([]client.Message{{Key: []byte("busy")}}, smallBacklog)...)
			if err == nil {
				continued.Add(1)
			}
			return err
		})
		awaitCount(t, smallBacklog, &continued)
	})
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestFullTopicsThatFeedEachOtherDrain(t *testing.T) {
	for _, ring := range [][]string{{"a", "b"}, {"a", "b", "c"}} {
		testenv.Run(t, func(t *testing.T) {
			cluster := clustertest.Start(t)
			c := cluster.Client()
			var queues []*client.Queue
			for i, topic := range ring {
				queues = append(queues, fullQueue(t, c, topic))
				cluster.Settle()
				cluster.Transfer(topic, 0, cluster.Nodes[i])
			}
			var ended atomic.Int64
			for i, q := range queues {
				startWorkers(t, q, 2, func(ctx context.Context, d *client.Delivery) error {
					if len(d.Value) == 2 {
						ended.Add(1)
						return nil
					}
					next := client.Message{Topic: ring[(i+1)%len(ring)], Value: make([]byte, len(d.Value)+1)}
					return d.Then(ctx, slices.Repeat([]client.Message{next}, 2)...)
				})
			}
			awaitCount(t, int64(len(ring))*smallBacklog*2*2, &ended)
		})
	}
}

func TestAFullTopicWithoutWorkersHoldsBackItsSourceAndThePublishers(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		target := fullQueue(t, c, "target")
		startWorkers(t, fullQueue(t, c, "source"), 1, func(ctx context.Context, d *client.Delivery) error {
			return d.Then(ctx, client.Message{Topic: "target"})
		})
		accepted := 0
		for range 10 {
			testenv.Sleep(10 * time.Second)
			accepted += publishUntilFull(t, c, "source")
		}
		require.Equal(t, 2, accepted, "a tenth of the limit, and one settlement")
		awaitCount(t, int64(2*smallBacklog+accepted), startWorkers(t, target, 1, nil))
	})
}
