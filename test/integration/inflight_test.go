package integration

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// concurrency is a handler that takes its time, and notes how many jobs ran at once.
type concurrency struct {
	takes time.Duration

	mu            sync.Mutex
	running, most int
	served        [manyPartitions]int
}

func (c *concurrency) handle(ctx context.Context, d *client.Delivery) error {
	c.mu.Lock()
	c.running++
	c.most = max(c.most, c.running)
	c.served[d.Partition]++
	c.mu.Unlock()
	select {
	case <-ctx.Done():
	case <-time.After(c.takes):
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.running--
	return nil
}

// take returns what was noted since the last call.
func (c *concurrency) take() (most int, served [manyPartitions]int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	most, served = c.most, c.served
	c.most, c.served = 0, [manyPartitions]int{}
	return most, served
}

func limitInFlight(t *testing.T, c *client.Client, limit uint64) *client.Queue {
	q := jobQueue(t, c, 0)
	_, err := c.AlterSubscription(t.Context(), "jobs", protocol.SubscriptionSpec{Name: "q", Settings: protocol.SubscriptionSettings{{ID: protocol.SettingMaxInFlight, Value: limit}}})
	require.NoError(t, err)
	return q
}

func TestMaxInFlightHoldsForAllPartitionsAndStarvesNone(t *testing.T) {
	onManyPartitions(t, func(t *testing.T, c *client.Client) {
		const limit = 3
		jobs := concurrency{takes: 100 * time.Millisecond}
		q := limitInFlight(t, c, limit)
		startWorkers(t, q, 8, jobs.handle)
		startWorkers(t, q, 8, jobs.handle)
		publishTo(t, c, 7, 7, 500)
		testenv.Sleep(time.Second)
		most, _ := jobs.take()
		require.Equal(t, limit, most, "one partition gets all slots")

		publishTo(t, c, 0, manyPartitions-1, 50)
		testenv.Sleep(4 * time.Second)
		most, served := jobs.take()
		require.Equal(t, limit, most)
		total := 0
		for p, n := range served {
			require.GreaterOrEqual(t, n, 3, "partition %d has not had its share of 40 turns: %v", p, served)
			total += n
		}
		require.GreaterOrEqual(t, total, 110, "slots were left idle")
	})
}

func TestASlotPassesOnAtOnceFromAnEmptyPartition(t *testing.T) {
	onManyPartitions(t, func(t *testing.T, c *client.Client) {
		jobs := concurrency{takes: 20 * time.Millisecond}
		q := limitInFlight(t, c, 1)
		publishTo(t, c, 0, manyPartitions-1, 1)
		started := startWorkers(t, q, manyPartitions, jobs.handle)
		testenv.Sleep(2 * manyPartitions * jobs.takes)
		require.EqualValues(t, manyPartitions, started.Load())
		most, _ := jobs.take()
		require.Equal(t, 1, most)
	})
}

func TestMaxInFlightHoldsDuringAFailover(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		cl := c.Nodes[0].Client()
		_, err := cl.EnsureTopic(t.Context(), "jobs", client.TopicPartitions(2))
		require.NoError(t, err)
		c.Settle()
		c.Transfer("jobs", 0, c.Nodes[0])
		c.Transfer("jobs", 1, c.Nodes[1])
		jobs := concurrency{takes: 15 * time.Second}
		started := startWorkers(t, limitInFlight(t, cl, 1), 2, jobs.handle)
		publishTo(t, cl, 1, 1, 1)
		testenv.Sleep(time.Second)
		publishTo(t, cl, 0, 0, 1)
		c.Nodes[1].Kill()
		c.Await("the second job", func() bool { return started.Load() == 2 })
		most, _ := jobs.take()
		require.Equal(t, 1, most)
	})
}

func TestALostPartitionDoesNotStopAQueueWithMaxInFlight(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		_, err := c.Client().EnsureTopic(t.Context(), "jobs", client.TopicPartitions(3), client.TopicReplicas(1))
		require.NoError(t, err)
		c.Settle()
		cl, lost := c.Leader("jobs", 0).Client(), c.Leader("jobs", 1)
		require.NotSame(t, c.Leader("jobs", 0), lost)
		started := startWorkers(t, limitInFlight(t, cl, 1), 1, nil)
		testenv.Sleep(time.Second)
		lost.Kill()
		publishTo(t, cl, 0, 0, 3)
		c.Await("all jobs", func() bool { return started.Load() == 3 })
	})
}

// countingSlots counts how often a partition asks the others for slots.
type countingSlots struct {
	clusterapi.QueuePeers
	calls atomic.Int64
}

func (s *countingSlots) Slots(clusterapi.SlotQuery) clusterapi.SlotCount {
	s.calls.Add(1)
	return clusterapi.SlotCount{}
}

func TestAQueueBelowTheDefaultMaxInFlightAsksNoOtherPartition(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		var peers countingSlots
		b.Broker.Runtime().UseQueuePeers(&peers)
		c := createJobs(t, b.Client())
		started := startWorkers(t, jobQueue(t, c, 0), 200, nil)
		publishTo(t, c, 0, manyPartitions-1, 1000)
		testenv.Sleep(time.Second)
		require.EqualValues(t, manyPartitions*1000, started.Load())
		require.Zero(t, peers.calls.Load())
	})
}
