package client_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func (p pressed) purge(name string, want uint64) {
	p.Helper()
	n, err := p.c.PurgeSubscription(p.Context(), "t", name)
	require.NoError(p, err)
	require.Equal(p, want, n)
}

func TestPurgeSettlesEveryStateAndSurvivesACrash(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := pressedTopic(t, b.Client(), client.TopicPartitions(2))
		q := p.queue("q", client.Visibility(time.Hour))
		p.queue("other")
		p.mustSend(0, "retrying", "leased")
		ctx, cancel := context.WithCancel(t.Context())
		deliveries := make(chan *client.Delivery, 10)
		go func() {
			defer close(deliveries)
			for d, err := range q.Deliveries(ctx) {
				if err == nil {
					deliveries <- d
				}
			}
		}()
		require.NoError(t, (<-deliveries).NackIn(ctx, time.Hour, "later"))
		held := <-deliveries
		require.NoError(t, p.c.PauseSubscription(ctx, "t", "q"))
		p.mustSend(1, "ready")
		require.NoError(t, p.send(client.Message{Value: []byte("delayed"), Delay: time.Minute}))
		require.Equal(t, protocol.QueueCounts{Accepted: 3, Ready: 1, Leased: 1, Retrying: 1}, p.describe("q").Counts)

		p.purge("q", 3)
		require.ErrorIs(t, held.Ack(ctx), protocol.LeaseLost)
		require.NoError(t, p.c.ResumeSubscription(ctx, "t", "q"))
		p.mustSend(0, "new")
		next := <-deliveries
		require.Equal(t, "new", string(next.Value))
		require.NoError(t, next.Ack(ctx))
		cancel()
		require.Nil(t, <-deliveries)

		b.Restart(false)
		require.Equal(t, protocol.QueueCounts{Accepted: 4, Acked: 1, Expired: 3}, p.describe("q").Counts)
		require.Equal(t, protocol.QueueCounts{Accepted: 4, Ready: 4}, p.describe("other").Counts)
		p.purge("q", 0)
		require.Equal(t, []string{"delayed"}, p.work("q", 2*time.Minute, nil))
		_, err := p.c.PurgeSubscription(t.Context(), "t", "missing")
		require.ErrorIs(t, err, protocol.UnknownSubscription)
	})
}

func TestPurgeOfALargeBacklogTakesSeveralSteps(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const batches, size = 30, 10_000
		b := testenv.Start(t)
		p := pressedTopic(t, b.Client(), client.TopicMaxBacklog(batches*size))
		p.queue("q")
		producer := p.producer()
		for range batches {
			var batch client.Batch
			for range size {
				require.NoError(t, batch.Add(nil, nil))
			}
			require.NoError(t, producer.AsyncBatch("t", 0, &batch, nil))
		}
		require.NoError(t, producer.Close(t.Context()))
		p.requireFull(0, "queue q")
		p.purge("q", batches*size)
		p.mustSend(0, "room")
		b.Restart(false)
		require.Equal(t, protocol.QueueCounts{Accepted: batches*size + 1, Ready: 1, Expired: batches * size}, p.describe("q").Counts)
	})
}

func TestPurgeOnACluster(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		p := pressedTopic(t, c.Client(), client.TopicPartitions(3))
		p.queue("q")
		c.Settle()
		p.mustSend(0, "a")
		p.purge("q", 1)

		for i, n := range c.Nodes {
			c.Transfer("t", uint32(i), n)
		}
		for _, n := range c.Nodes {
			for i := range uint32(3) {
				p.mustSend(i, "b")
			}
			pressed{t, n.Client()}.purge("q", 3)
		}
		c.Nodes[1].Kill()
		c.Settle()
		require.Equal(t, protocol.QueueCounts{Accepted: 10, Expired: 10}, p.describe("q").Counts)
	})
}

func TestPurgeReportsAPartitionWithoutALeader(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		p := pressedTopic(t, c.Client(), client.TopicPartitions(3), client.TopicReplicas(1))
		p.queue("q")
		c.Settle()
		for i := range uint32(3) {
			p.mustSend(i, "a")
		}
		down := c.Leader("t", 1)
		down.Kill()
		testenv.Sleep(10 * time.Second)
		n, err := c.Others(down)[0].Client().PurgeSubscription(t.Context(), "t", "q")
		require.ErrorIs(t, err, protocol.NoQuorum)
		require.Regexp(t, `failed in 1 of 3 partitions, first in partition 1 \(.+\); 2 messages purged`, err)
		require.EqualValues(t, 2, n)
	})
}
