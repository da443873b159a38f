package integration

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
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

		_, err := c.AlterTopic(t.Context(), "jobs", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}})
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

func TestAKeyWaitsFromTheEndOfAStalledCommit(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		jobQueue(t, c.Client(), 0, client.KeyRate(1, time.Second))
		publishForTenants(t, c.Client(), 1, 10)
		leader := c.Leader("jobs", 0)
		starts := make(chan time.Time, 20)
		startWorkers(t, jobQueue(t, leader.Client(), 0), 4, func(context.Context, *client.Delivery) error {
			starts <- time.Now()
			return nil
		})
		last := <-starts
		testenv.Sleep(950 * time.Millisecond)
		for _, follower := range c.Others(leader) {
			follower.SetRoundTrip(600 * time.Millisecond)
		}
		testenv.Sleep(100 * time.Millisecond)
		for _, follower := range c.Others(leader) {
			follower.SetRoundTrip(0)
		}
		var longest time.Duration
		for range 4 {
			next := <-starts
			require.GreaterOrEqual(t, next.Sub(last), 950*time.Millisecond, "virtual time between two jobs")
			longest, last = max(longest, next.Sub(last)), next
		}
		require.Greater(t, longest, 1250*time.Millisecond, "no commit has stalled")
	})
}

func TestAKeyThatMovesKeepsItsRate(t *testing.T) {
	const tenants = 30
	for name, connect := range map[string]func(*testing.T) *client.Client{
		"standalone": func(t *testing.T) *client.Client { return testenv.Start(t).Client() },
		"cluster":    func(t *testing.T) *client.Client { return clustertest.Start(t).Client() },
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				c := connect(t)
				// With this hash, keys also move between the old partitions.
				hash := client.TopicKeyHash(protocol.KeyHashMurmur2)
				_, err := c.EnsureTopic(t.Context(), "jobs", client.TopicPartitions(2), hash)
				require.NoError(t, err)
				started := startWorkers(t, ensuredQueue(t, c, "jobs", "q", client.KeyRate(1, time.Minute)), 4, nil)
				publishForTenants(t, c, tenants, 1)
				testenv.Sleep(6 * time.Second)
				require.EqualValues(t, tenants, started.Swap(0))

				_, err = c.EnsureTopic(t.Context(), "jobs", client.TopicPartitions(3))
				require.NoError(t, err)
				testenv.Sleep(15 * time.Second)
				publishForTenants(t, c, tenants, 1)
				testenv.Sleep(35 * time.Second)
				require.Zero(t, started.Load())
				testenv.Sleep(12 * time.Second)
				require.EqualValues(t, tenants, started.Load())
			})
		})
	}
}

func TestStepsThatEscapeAKeyRateUnderLatestAreReported(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		q := jobQueue(t, c, 0, client.Latest(), client.KeyRate(10, time.Second))
		startWorkers(t, q, 1, func(ctx context.Context, d *client.Delivery) error {
			switch string(d.Value) {
			case "keyless step":
				return d.Then(ctx, step("end"))
			case "keyed step":
				return d.Then(ctx, stepWithKey("end", "tenant"))
			}
			return d.AckWithResult(ctx, string(d.Value))
		})
		suspendedAfter := func(first client.Message) []activity.Rule {
			requireFlowResult(t, q, publishFirstJob(t, c, first), "end")
			return diagnose(t, c).Suspended
		}
		require.Empty(t, suspendedAfter(step("keyless step")), "the job has no key either")
		require.Empty(t, suspendedAfter(stepWithKey("keyed step", "tenant")))
		require.Equal(t, []activity.Rule{activity.RuleKeyRate}, suspendedAfter(stepWithKey("keyless step", "tenant")))
		require.Contains(t, diagnose(t, c).Diagnosis, "steps inherit no key, which suspends the rule key_rate")
		testenv.Sleep(afterMaintenance)
		require.Empty(t, diagnose(t, c).Suspended)
	})
}
