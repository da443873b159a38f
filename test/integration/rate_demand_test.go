package integration

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/test/testenv"
)

// starts lists the keys of the jobs that have started, in order.
type starts struct {
	mu   sync.Mutex
	keys []string
}

func (s *starts) handle(_ context.Context, d *client.Delivery) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.keys = append(s.keys, string(d.Key))
	return nil
}

// take returns the keys since its last call.
func (s *starts) take() (keys []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	keys, s.keys = s.keys, nil
	return keys
}

// publishTenants publishes n jobs for each tenant of a partition, and returns their keys.
func publishTenants(t *testing.T, c *client.Client, partition uint32, lane protocol.Lane, tenants, n int) (keys []string) {
	p, err := c.NewProducer()
	require.NoError(t, err)
	for tenant := range tenants {
		key := fmt.Sprint(lane, " ", partition, " ", tenant)
		keys = append(keys, key)
		for range n {
			require.NoError(t, p.Async(client.Message{Topic: "jobs", Partition: client.Partition(partition), Key: []byte(key), Lane: client.LaneOf(lane)}, nil))
		}
	}
	require.NoError(t, p.Close(t.Context()))
	return keys
}

func requireShares(t *testing.T, started, keys []string, each, tolerance int) {
	t.Helper()
	counts := map[string]int{}
	for _, key := range started {
		counts[key]++
	}
	for _, key := range keys {
		require.InDelta(t, each, counts[key], float64(tolerance), "key %s among %v", key, counts)
	}
}

func TestKeysGetEqualSharesOfARate(t *testing.T) {
	for _, perSecond := range []int{1, 20, 400} {
		t.Run(fmt.Sprint(perSecond), func(t *testing.T) {
			onManyPartitions(t, func(t *testing.T, c *client.Client) {
				const tenants = 10
				each := max(4, perSecond/10)
				q := jobQueue(t, c, 0, client.Fair(), client.Rate(perSecond, time.Second))
				var keys []string
				for partition, tenantCount := range map[uint32]int{0: 1, 4: 7, 5: 2} {
					keys = append(keys, publishTenants(t, c, partition, protocol.LaneNormal, tenantCount, 3*each)...)
				}
				var s starts
				startWorkers(t, q, 2, s.handle)
				startWorkers(t, q, 2, s.handle)
				period := time.Duration(tenants*each) * time.Second / time.Duration(perSecond)
				testenv.Sleep(period / 2)
				s.take()
				testenv.Sleep(period)
				started := s.take()
				require.InEpsilon(t, tenants*each, len(started), 0.08, "the whole rate is used")
				requireShares(t, started, keys, each, max(1, each/10))
			})
		})
	}
}

func TestPrioritiesShareTheRateOfAFairQueueByTheirWeights(t *testing.T) {
	onManyPartitions(t, func(t *testing.T, c *client.Client) {
		q := jobQueue(t, c, 0, client.Fair(), client.Rate(65, time.Second))
		critical := publishTenants(t, c, 1, protocol.LaneCritical, 1, 300)
		normal := slices.Concat(publishTenants(t, c, 1, protocol.LaneNormal, 2, 40), publishTenants(t, c, 2, protocol.LaneNormal, 1, 40))
		var s starts
		startWorkers(t, q, 4, s.handle)
		testenv.Sleep(time.Second)
		s.take()
		testenv.Sleep(3 * time.Second)
		started := s.take()
		requireShares(t, started, critical, 3*50, 5)
		requireShares(t, started, normal, 3*15/len(normal), 2)
	})
}

func TestStrictLanesHoldUnderARate(t *testing.T) {
	onManyPartitions(t, func(t *testing.T, c *client.Client) {
		q := jobQueue(t, c, 0, client.StrictLanes(), client.Rate(4, time.Second))
		for partition := range uint32(manyPartitions) {
			publishTenants(t, c, partition, protocol.LaneLow, 1, 5)
		}
		var s starts
		startWorkers(t, q, 2, s.handle)
		startWorkers(t, q, 2, s.handle)
		testenv.Sleep(1100 * time.Millisecond) // between two tokens
		s.take()
		critical := publishTenants(t, c, 7, protocol.LaneCritical, 1, 6)[0]
		testenv.Sleep(4 * time.Second)
		started := s.take()
		require.InDelta(t, 16, len(started), 2, "low jobs follow at the rate")
		require.Equal(t, slices.Repeat([]string{critical}, 6), started[:6])
	})
}

// A request for a lower lane that arrives late gets a token, because the higher lane has lost its place by then.
func TestALowerStrictLaneIsNotOfferedWhileAHigherOneWaitsForTheRate(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		_, err := s.cl.EnsureTopic(s.Context(), "jobs", client.TopicPartitions(2))
		require.NoError(s, err)
		jobQueue(s.T, s.cl, 0, client.StrictLanes(), client.Rate(1, time.Second))
		publishTenants(s.T, s.cl, 0, protocol.LaneLow, 1, 1)
		publishTenants(s.T, s.cl, 0, protocol.LaneCritical, 1, 2)
		topic, err := s.leader().Broker.Topic("jobs")
		require.NoError(s, err)
		options := partition.ConsumerOptions{Consumer: 1, Wake: func() {}}
		c, _, err := topic.Partitions()[0].Core.Consume(s.Context(), 1, &protocol.SubscriptionSpec{Name: "q"}, options)
		require.NoError(s, err)
		pool, _, err := partition.JoinPool(c, &protocol.PoolSubscribe{})
		require.NoError(s, err)
		askCritical := func() partition.PoolResult {
			result, err := pool.Request(partition.PoolRequest{Asked: true, Credit: 1, Flags: jobwire.OnlyLane(protocol.LaneCritical)}, nil)
			require.NoError(s, err)
			return result
		}

		testenv.Sleep(2 * time.Second)
		require.Len(s, askCritical().Grants, 1)
		refused := askCritical()
		require.Empty(s, refused.Grants)
		require.Zero(s, refused.Status.Ready[protocol.LaneLow])

		testenv.Sleep(2 * time.Second)
		last := askCritical()
		require.Len(s, last.Grants, 1)
		require.NotZero(s, last.Status.Ready[protocol.LaneLow])
	})
}
