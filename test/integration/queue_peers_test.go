package integration

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

const manyPartitions = 12

func createJobs(t *testing.T, c *client.Client, settings ...protocol.Setting) *client.Client {
	_, err := c.CreateTopic(t.Context(), "jobs", append(protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: manyPartitions}}, settings...), false)
	require.NoError(t, err)
	return c
}

// onManyPartitions runs a test on one broker and on three nodes.
func onManyPartitions(t *testing.T, test func(*testing.T, *client.Client)) {
	t.Run("standalone", func(t *testing.T) {
		testenv.Run(t, func(t *testing.T) { test(t, createJobs(t, testenv.Start(t).Client())) })
	})
	t.Run("cluster", func(t *testing.T) {
		soak.FurtherLayout(t)
		if testing.Short() {
			t.Skip("a cluster with many partitions is slow")
		}
		testenv.Run(t, func(t *testing.T) {
			c := clustertest.Start(t)
			createJobs(t, c.Client())
			c.Settle()
			for p := range uint32(manyPartitions) {
				c.Transfer("jobs", p, c.Nodes[p%3])
			}
			test(t, c.Client())
		})
	})
}

// publishTo publishes n jobs to each partition from first to last.
func publishTo(t *testing.T, c *client.Client, first, last uint32, n int) {
	p, err := c.NewProducer()
	require.NoError(t, err)
	for number := first; number <= last; number++ {
		for range n {
			require.NoError(t, p.Async(client.Message{Topic: "jobs", Partition: client.Partition(number), Key: fmt.Append(nil, number)}, nil))
		}
	}
	require.NoError(t, p.Close(t.Context()))
}

func TestARateHoldsUnderSkewAndStarvesNoPartition(t *testing.T) {
	onManyPartitions(t, func(t *testing.T, c *client.Client) {
		var served [manyPartitions]atomic.Int64
		started := startWorkers(t, jobQueue(t, c, 0, client.Rate(24, time.Second)), 8, func(_ context.Context, d *client.Delivery) error {
			served[d.Partition].Add(1)
			return nil
		})
		publishTo(t, c, 7, 7, 500)
		testenv.Sleep(2 * time.Second)
		require.InDelta(t, 18+48, started.Swap(0), 3, "one partition gets the burst and the whole rate")
		publishTo(t, c, 0, manyPartitions-1, 50)
		testenv.Sleep(3 * time.Second)
		require.InDelta(t, 72, started.Load(), 3)
		for p := range served {
			require.GreaterOrEqual(t, served[p].Load(), int64(5), "partition %d", p)
		}
	})
}

func TestALowRateStartsOneJobAtATime(t *testing.T) {
	onManyPartitions(t, func(t *testing.T, c *client.Client) {
		publishTo(t, c, 0, manyPartitions-1, 2)
		started := startWorkers(t, jobQueue(t, c, 0, client.Rate(1, 4*time.Second)), 16, nil)
		testenv.Sleep(time.Second)
		for want := 1; want <= 3; want++ {
			require.EqualValues(t, want, started.Load())
			testenv.Sleep(4 * time.Second)
		}
	})
}

func TestJobsThatWaitForTheirKeysUseNoTokens(t *testing.T) {
	onManyPartitions(t, func(t *testing.T, c *client.Client) {
		publishTo(t, c, 0, manyPartitions-1, 20)
		q := jobQueue(t, c, 0, client.Rate(24, time.Second), client.Ordered())
		started := startWorkers(t, q, 64, func(context.Context, *client.Delivery) error {
			<-t.Context().Done()
			return nil
		})
		testenv.Sleep(300 * time.Millisecond)
		require.EqualValues(t, manyPartitions, started.Load())
	})
}

func TestPartitionsKeepEqualSharesWithoutPartitionZero(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		createJobs(t, c.Client(), protocol.Setting{ID: protocol.SettingReplicas, Value: 1})
		c.Settle()
		home, other := c.Leader("jobs", 0), c.Leader("jobs", 1)
		require.NotSame(t, home, other)
		q := jobQueue(t, other.Client(), 0, client.Rate(manyPartitions, time.Second), client.QueuePartition(1))
		publishTo(t, other.Client(), 1, 1, 500)
		started := startWorkers(t, q, 4, nil)
		testenv.Sleep(time.Second)
		rateAfter := func(change func()) float64 {
			change()
			testenv.Sleep(10 * time.Second)
			started.Store(0)
			testenv.Sleep(4 * time.Second)
			return float64(started.Load()) / 4
		}
		require.InDelta(t, 1, rateAfter(home.Isolate), 0.25)
		require.InDelta(t, manyPartitions, rateAfter(c.Heal), 1)
	})
}

func TestAHighRateHolds(t *testing.T) {
	if testing.Short() {
		t.Skip("it needs thousands of jobs")
	}
	onManyPartitions(t, func(t *testing.T, c *client.Client) {
		publishTo(t, c, 6, 8, 2500)
		started := startWorkers(t, jobQueue(t, c, 0, client.Rate(5000, time.Second)), 32, nil)
		testenv.Sleep(200 * time.Millisecond)
		require.LessOrEqual(t, started.Swap(0), int64(3750+1000+1))
		testenv.Sleep(400 * time.Millisecond)
		require.InDelta(t, 2000, started.Load(), 200)
	})
}

func TestARateSurvivesAFrozenLeaderOfPartitionZero(t *testing.T) {
	if testing.Short() {
		t.Skip("a cluster with many partitions is slow")
	}
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		createJobs(t, c.Client())
		c.Settle()
		home, other := c.Leader("jobs", 0), c.Leader("jobs", 1)
		require.NotSame(t, home, other)
		publishTo(t, other.Client(), 1, 1, 500)
		started := startWorkers(t, jobQueue(t, other.Client(), 0, client.Rate(12, time.Second), client.QueuePartition(1)), 4, nil)
		testenv.Sleep(time.Second)
		home.Freeze()
		defer c.Heal()
		started.Store(0)
		testenv.Sleep(5 * time.Second)
		require.LessOrEqual(t, started.Swap(0), int64(60))
		testenv.Sleep(3 * time.Second)
		require.InDelta(t, 36, started.Load(), 3)
	})
}

func TestWorkContinuesWhileAPartitionIsDown(t *testing.T) {
	if testing.Short() {
		t.Skip("it waits for several reconnections to a cluster")
	}
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		_, err := c.Client().CreateTopic(t.Context(), "jobs", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 3}, {ID: protocol.SettingReplicas, Value: 1}}, false)
		require.NoError(t, err)
		c.Settle()
		home, other := c.Leader("jobs", 0), c.Leader("jobs", 1)
		require.NotSame(t, home, other)
		q := jobQueue(t, other.Client(client.Routing(false)), 0)
		publishTo(t, other.Client(), 0, 1, 5)
		home.Isolate()
		started := startWorkers(t, q, 1, nil)
		testenv.Sleep(8 * time.Second)
		require.EqualValues(t, 5, started.Load())
		c.Heal()
		testenv.Sleep(6 * time.Second)
		require.EqualValues(t, 10, started.Load())
	})
}

// countingBucket grants every request for tokens.
type countingBucket struct {
	clusterapi.QueuePeers
	calls, drawn atomic.Int64
}

func (b *countingBucket) Tokens(r clusterapi.TokenRequest) (clusterapi.TokenGrant, error) {
	b.calls.Add(1)
	b.drawn.Add(int64(r.Want - r.Unused))
	return clusterapi.TokenGrant{Tokens: r.Want}, nil
}

func TestTheReserveSavesCallsAndStaysSmall(t *testing.T) {
	if testing.Short() {
		t.Skip("a cluster with many partitions is slow")
	}
	testenv.Run(t, func(t *testing.T) {
		const jobs, reserve = 100, 20
		c := clustertest.Start(t)
		cl := createJobs(t, c.Client())
		c.Settle()
		var bucket countingBucket
		for _, n := range c.Nodes {
			n.Broker.Runtime().UseQueuePeers(&bucket)
		}
		publishTo(t, cl, 1, 1, jobs)
		started := startWorkers(t, jobQueue(t, cl, 0, client.Rate(reserve*manyPartitions, 100*time.Millisecond)), 1, nil)
		c.Await("all jobs", func() bool { return started.Load() == jobs })
		require.LessOrEqual(t, bucket.calls.Load(), int64(2*jobs/reserve))
		require.GreaterOrEqual(t, bucket.drawn.Load(), int64(jobs))
		require.LessOrEqual(t, bucket.drawn.Load(), int64(jobs+reserve))
	})
}

func TestTheClientWarnsOfARoundedRate(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var log strings.Builder
		c := testenv.Start(t).Client(client.Logger(slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))))
		_, err := c.Queue("jobs", "q", client.Rate(13, 7*24*time.Hour))
		require.NoError(t, err)
		require.Contains(t, log.String(), "rounded down to 1/d")
	})
}

// failingBucket answers every request for tokens with an error.
type failingBucket struct {
	clusterapi.QueuePeers
	err error
}

func (b failingBucket) Tokens(clusterapi.TokenRequest) (clusterapi.TokenGrant, error) {
	return clusterapi.TokenGrant{}, b.err
}

func TestAPartitionUsesItsShareOfARateOnlyIfTheBucketIsKnownToBeUnavailable(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := createJobs(t, b.Client())
		b.Broker.Runtime().UseQueuePeers(failingBucket{err: protocol.UnknownOutcome})
		publishTo(t, c, 1, 1, 50)
		started := startWorkers(t, jobQueue(t, c, 0, client.Rate(120, time.Second), client.QueuePartition(1)), 1, nil)
		testenv.Sleep(2 * time.Second)
		require.Zero(t, started.Load(), "the other partitions may be using the whole rate")
		b.Broker.Runtime().UseQueuePeers(failingBucket{err: protocol.NotLeader})
		testenv.Sleep(2 * time.Second)
		require.Positive(t, started.Load())
	})
}
