package integrationtest

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// publishForTenants publishes n jobs for each of that many keys.
func publishForTenants(t *testing.T, c *client.Client, tenants, n int) {
	p, err := c.NewProducer()
	require.NoError(t, err)
	for i := range tenants * n {
		require.NoError(t, p.Async(client.Message{Topic: "jobs", Key: fmt.Append(nil, "tenant-", i/n)}, nil))
	}
	require.NoError(t, p.Close(t.Context()))
}

func TestEachKeyReachesItsRateInManyPartitions(t *testing.T) {
	onManyPartitions(t, func(t *testing.T, c *client.Client) {
		const tenants = 10
		// Were a waiting key to take tokens of the queue's rate, they would not suffice.
		q := jobQueue(t, c, 0, client.KeyRate(2, time.Second), client.Rate(3*tenants, time.Second))
		publishForTenants(t, c, tenants, 100)
		started := startWorkers(t, q, 8, nil)
		testenv.Sleep(3 * time.Second)
		started.Store(0)
		testenv.Sleep(5 * time.Second)
		require.InDelta(t, tenants*2*5, started.Load(), tenants)
	})
}

func TestKeyRateCanBeChanged(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		q := jobQueue(t, c, 0, client.KeyRate(1, time.Minute))
		publishForTenants(t, c, 1, 50)
		started := startWorkers(t, q, 4, nil)
		testenv.Sleep(time.Second)
		require.EqualValues(t, 1, started.Load(), "a new queue does not wait")
		jobQueue(t, c, 0, client.KeyRate(1, 10*time.Second))
		testenv.Sleep(9 * time.Second)
		require.EqualValues(t, 1, started.Load())
		testenv.Sleep(2 * time.Second)
		require.EqualValues(t, 2, started.Load())

		_, err := c.EnsureTopic(t.Context(), "jobs", client.TopicPartitions(2))
		require.ErrorContains(t, err, "the setting key_rate would not hold")

		jobQueue(t, c, 0, client.KeyRate(0, 0))
		testenv.Sleep(time.Second)
		require.EqualValues(t, 50, started.Load())
	})
}

func TestPrefetchDoesNotTurnAKeyRateIntoABurst(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		q := jobQueue(t, c, 0, client.KeyRate(5, time.Second), client.Prefetch(100))
		publishForTenants(t, c, 1, 100)
		started := startWorkers(t, q, 1, func(_ context.Context, d *client.Delivery) error {
			if d.Offset == 0 {
				time.Sleep(10 * time.Second)
			}
			return nil
		})
		testenv.Sleep(10*time.Second + 100*time.Millisecond)
		require.EqualValues(t, 1+3, started.Load())
	})
}

// No job ends while all known keys wait, so only the timer can tell a prefetching worker to ask again.
func TestKeysAtTheirRateDrainWithoutMemory(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.BacklogBytes = 600 }}).Client()
		q := jobQueue(t, c, 0, client.KeyRate(1, time.Second))
		publishForTenants(t, c, 10, 5)
		started := startWorkers(t, q, 4, nil)
		testenv.Sleep(time.Minute)
		require.EqualValues(t, 50, started.Load())
	})
}

func TestALeaderWithoutAQuorumDeliversNothingAtAKeyRate(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		jobQueue(t, c.Client(), 0, client.KeyRate(20, time.Second))
		publishForTenants(t, c.Client(), 1, 200)
		leader := c.Leader("jobs", 0)
		q := jobQueue(t, leader.Client(), 0)
		var started []*atomic.Int64
		for range 20 {
			started = append(started, startWorkers(t, q, 1, nil))
		}
		takeCount := func() (n int64) {
			for _, counter := range started {
				n += counter.Swap(0)
			}
			return n
		}
		testenv.Sleep(time.Second + 10*time.Millisecond)
		leader.Isolate()
		require.NotZero(t, takeCount())
		testenv.Sleep(600 * time.Millisecond)
		require.Zero(t, takeCount())
		topic, err := leader.Broker.Topic("jobs")
		require.NoError(t, err)
		info, err := topic.Subscription(&protocol.SubscriptionName{Name: "q"})
		require.NoError(t, err)
		require.InDelta(t, 6, info.Counts.Leased, 1, "leases that would be delivered together")
		c.Heal()
	})
}

func TestKeyRateIsRefusedWhileAnUpgradeIsHeld(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t, clustertest.Options{Cluster: func(_ *clustertest.Node, o *cluster.Options) {
			o.Build = peer.Build{Level: meta.CurrentLevel, Hold: meta.LevelKeyRate - 1}
		}}).Client()
		jobQueue(t, c, 0, client.KeyRate(0, 0))
		for _, name := range []string{"q", "new"} {
			q, err := c.Queue("jobs", name, client.KeyRate(2, time.Second))
			require.NoError(t, err)
			_, err = q.Ensure(t.Context())
			require.ErrorIs(t, err, protocol.Unsupported, name)
		}
	})
}
