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
	"github.com/millrace-mq/millrace/storage/vfs"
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
		require.EqualValues(t, 1+4, started.Load())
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
		c.Heal()
	})
}

// withEitherRate runs a test with a limit of ten jobs a second: once for the queue, and once for each key.
func withEitherRate(t *testing.T, test func(t *testing.T, limit client.QueueOption)) {
	limits := map[string]client.QueueOption{"rate": client.Rate(10, time.Second), "key_rate": client.KeyRate(10, time.Second)}
	for name, limit := range limits {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) { test(t, limit) })
		})
	}
}

func TestARateIsReachedOnSlowDisks(t *testing.T) {
	withEitherRate(t, func(t *testing.T, limit client.QueueOption) {
		var isSlow atomic.Bool
		c := clustertest.Start(t, clustertest.Options{Fault: func(_ *clustertest.Node, op vfs.Op) error {
			if op.Kind == vfs.OpSync && isSlow.Load() {
				time.Sleep(300 * time.Millisecond)
			}
			return nil
		}})
		q := jobQueue(t, c.Client(), 0, limit)
		publishForTenants(t, c.Client(), 1, 200)
		started := startWorkers(t, q, 32, nil)
		testenv.Sleep(time.Second)
		isSlow.Store(true)
		defer isSlow.Store(false)
		testenv.Sleep(2 * time.Second)
		started.Store(0)
		testenv.Sleep(9 * time.Second)
		require.InDelta(t, 90, started.Load(), 5)
	})
}

func TestAStalledCommitCollectsOneSecondOfARate(t *testing.T) {
	withEitherRate(t, func(t *testing.T, limit client.QueueOption) {
		var isStalled atomic.Bool
		flushes := make(chan struct{})
		c := observedBroker(t, func(op vfs.Op) {
			if op.Kind == vfs.OpSync && isStalled.Load() {
				<-flushes
			}
		}).Client()
		q := jobQueue(t, c, 0, limit, client.LeaseCommitted())
		publishForTenants(t, c, 1, 200)
		var workers []*atomic.Int64
		for range 40 {
			workers = append(workers, startWorkers(t, q, 1, nil))
		}
		takeCount := func() (n int64) {
			for _, started := range workers {
				n += started.Swap(0)
			}
			return n
		}
		testenv.Sleep(time.Second + 10*time.Millisecond)
		isStalled.Store(true)
		testenv.Sleep(3 * time.Second)
		takeCount()
		close(flushes)
		testenv.Sleep(time.Millisecond)
		require.InDelta(t, 13, takeCount(), 4, "the ten jobs that were leased during the stall, and at most one burst")
		testenv.Sleep(2 * time.Second)
		require.InDelta(t, 20, takeCount(), 7, "the queue resumes")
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
