package client_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func controlledQueue(t testing.TB, c *client.Client, topic string, options ...client.QueueOption) *client.Queue {
	q, err := c.Queue(topic, "q", options...)
	require.NoError(t, err)
	return q
}

// publishForTenants publishes n jobs for each of the keys from to to-1, one key after the other.
func publishForTenants(t testing.TB, c *client.Client, topic string, from, to, n int) {
	p, err := c.NewProducer()
	require.NoError(t, err)
	for i := from * n; i < to*n; i++ {
		require.NoError(t, p.Async(client.Message{Topic: topic, Key: fmt.Append(nil, i/n), Value: make([]byte, 100)}, nil))
	}
	require.NoError(t, p.Close(t.Context()))
}

// Guarantee: a queue keeps its rules for keys.
func TestSmallTenantKeepsItsTurnAfterAFailover(t *testing.T) {
	for _, partitions := range []int{1, 12} {
		if testing.Short() && partitions > 1 {
			continue
		}
		testenv.Run(t, func(t *testing.T) {
			cluster := clustertest.Start(t)
			c := cluster.Client()
			_, err := c.EnsureTopic(t.Context(), "t", client.TopicPartitions(partitions))
			require.NoError(t, err)
			publishForTenants(t, c, "t", 0, 25, 40)
			publishForTenants(t, c, "t", 25, 26, 8)
			since, small := 0, 0
			for d, err := range controlledQueue(t, c, "t", client.Fair(), client.Prefetch(1)).Deliveries(t.Context()) {
				require.NoError(t, err)
				since++
				if string(d.Key) == "25" {
					if partitions == 1 || small < 2 || small > 4 { // other partitions deliver during the elections
						require.LessOrEqual(t, since, 26, "job %d", small)
					}
					since = 0
					small++
					if small == 2 {
						cluster.Settle()
						cluster.Leader("t", d.Partition).Kill()
						testenv.Sleep(10 * time.Second)
					}
				}
				require.NoError(t, d.Ack(t.Context()))
				if small == 8 {
					break
				}
			}
		})
	}
}

func TestCancelTellsOneHandlerOfASharedLease(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		publishForTenants(t, c, "t", 0, 1, 3)
		q := controlledQueue(t, c, "t")
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		told, stopped := make(chan uint64, 3), make(chan error, 1)
		go func() {
			stopped <- q.Work(ctx, 3, func(ctx context.Context, d *client.Delivery) error {
				select {
				case <-ctx.Done():
					told <- d.Offset
				case <-time.After(time.Minute):
				}
				return nil
			})
		}()
		testenv.Sleep(time.Second)
		time.AfterFunc(time.Second, func() {
			if _, err := q.Cancel(ctx, client.JobAt(0, 1)); err != nil {
				t.Error(err)
			}
		})
		for _, offset := range []uint64{1, 0, 2} {
			s, err := q.Wait(ctx, client.JobAt(0, offset))
			require.NoError(t, err)
			require.Equal(t, []string{"acked 1", "cancelled 1", "acked 1"}[offset], fmt.Sprint(s.State, s.Attempts))
		}
		require.Len(t, told, 1)
		require.EqualValues(t, 1, <-told)
		stop()
		require.NoError(t, <-stopped)
	})
}

func requireState(t *testing.T, q *client.Queue, job client.Job, want protocol.MessageState) {
	t.Helper()
	s, err := q.Status(t.Context(), job)
	require.NoError(t, err)
	require.Equal(t, want, s.State)
}

// createQueue creates the queue q of the topic t, with these settings turned on.
func createQueue(t *testing.T, c *client.Client, settings ...protocol.SettingID) *client.Queue {
	spec := protocol.SubscriptionSpec{Name: "q", From: protocol.Start}
	for _, id := range settings {
		spec.Settings = append(spec.Settings, protocol.Setting{ID: id, Value: 1})
	}
	_, err := c.CreateSubscription(t.Context(), "t", spec, false)
	require.NoError(t, err)
	return controlledQueue(t, c, "t")
}

// workOff acks the jobs that arrive within five seconds, and returns their values.
func workOff(t *testing.T, q *client.Queue) (values []string) {
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	time.AfterFunc(5*time.Second, stop)
	require.NoError(t, q.Work(ctx, 1, func(_ context.Context, d *client.Delivery) error {
		values = append(values, string(d.Value))
		return nil
	}))
	return values
}

func publishTogether(t *testing.T, c *client.Client, messages ...client.Message) {
	p, err := c.NewProducer(client.ShareTickets(), client.Linger(time.Second))
	require.NoError(t, err)
	for _, m := range messages {
		m.Topic = "t"
		require.NoError(t, p.Async(m, nil))
	}
	synctest.Wait() // Close ends the linger, also while the topic's first messages are still being batched
	require.NoError(t, p.Close(t.Context()))
}

func TestCancelSparesTheOtherJobsOfATicket(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		cluster := clustertest.Start(t)
		c, ctx := cluster.Client(), t.Context()
		q := createQueue(t, c)
		var batch []client.Message
		for _, id := range []string{"a", "b", "c"} {
			batch = append(batch, client.Message{ID: id, Value: []byte(id), DeliverAt: time.Now().Add(time.Hour)})
		}
		publishTogether(t, c, batch...)
		s, err := q.Status(ctx, client.JobWithID("b"))
		require.NoError(t, err)
		ticket := client.JobWithTicket(0, s.Ticket)
		_, err = q.Cancel(ctx, ticket)
		require.ErrorContains(t, err, "3 delayed messages share")

		ended := make(chan string, 1)
		go func() {
			s, err := q.Wait(ctx, client.JobWithID("b"))
			ended <- fmt.Sprint(s.State, err)
		}()
		testenv.Sleep(time.Second)
		for _, id := range []string{"b", "a", "b"} {
			s, err := q.Cancel(ctx, client.JobWithID(id))
			require.NoError(t, err)
			require.Equal(t, protocol.StateCancelled, s.State)
		}
		testenv.Sleep(time.Second)
		require.Len(t, ended, 1)
		require.Equal(t, "cancelled <nil>", <-ended)
		_, err = q.Cancel(ctx, ticket.WithID("another"))
		require.ErrorIs(t, err, protocol.UnknownJob)

		cluster.Leader("t", 0).Kill()
		cluster.Leader("t", 0)
		requireState(t, q, ticket.WithID("b"), protocol.StateCancelled)
		requireState(t, q, ticket.WithID("c"), protocol.StateDelayed)
		_, err = c.FireScheduled(ctx, "t", 0, s.Ticket)
		require.NoError(t, err)
		require.Equal(t, []string{"c"}, workOff(t, q))
		requireState(t, q, client.JobWithID("b"), protocol.StateCancelled)
		requireState(t, q, client.JobWithID("c"), protocol.StateAcked)

		publishTogether(t, c, client.Message{ID: "alone", Value: []byte("v"), DeliverAt: batch[0].DeliverAt})
		s, err = q.Cancel(ctx, client.JobWithID("alone"))
		require.NoError(t, err)
		require.Equal(t, protocol.StateCancelled, s.State)
	})
}

// Guarantee: the latest job of a key runs.
func TestLatestRunsTheLastChangeDespiteDelaysAndAFailover(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		cluster := clustertest.Start(t)
		c := cluster.Client()
		q := createQueue(t, c, protocol.SettingLatest)
		change := func(value string, due time.Time) client.Message {
			return client.Message{Key: []byte(value[:1]), Value: []byte(value), DeliverAt: due}
		}
		now, later := time.Time{}, time.Now().Add(3*time.Second)
		publishTogether(t, c, change("a1", later), change("b1", now), change("b2", later), change("c0", now))
		large := slices.Repeat([]client.Message{change("c"+strings.Repeat("1", 500), now)}, 200) // it is read in excerpts
		publishTogether(t, c, append(large, change("c2", now), change("a2", now), change("b3", later))...)
		testenv.Sleep(4 * time.Second)
		for d, err := range controlledQueue(t, c, "t", client.Prefetch(1)).Deliveries(t.Context()) {
			require.NoError(t, err)
			require.Equal(t, "c2", string(d.Value))
			require.NoError(t, d.Ack(t.Context()))
			break
		}
		cluster.Settle()
		cluster.Leader("t", 0).Kill()
		cluster.Leader("t", 0)
		require.Equal(t, []string{"a2", "a1", "b3"}, workOff(t, q))
	})
}

func TestRetainWithoutAlterKeepsJobsOnFollowers(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		cluster := clustertest.Start(t, clustertest.WithAuth(t))
		root, ctx := cluster.Client(client.User("root", "secret")), t.Context()
		for _, topic := range []string{"t", "plain"} {
			_, err := root.EnsureTopic(ctx, topic, client.TopicRetention(time.Second))
			require.NoError(t, err)
		}
		_, err := root.PutUser(ctx, "app", access.UserChange{New: true, Password: new("app's")})
		require.NoError(t, err)
		for _, rule := range []access.Rule{
			{Name: "app", Resource: access.ResourceTopic, Pattern: "t", Rights: access.RightsOf(protocol.RightRead)},
			{Name: "app", Resource: access.ResourceGroup, Match: access.MatchPrefix, Rights: access.RightsOf(protocol.RightRead, protocol.RightCreate)},
		} {
			require.NoError(t, root.PutRule(ctx, rule))
		}
		q := createQueue(t, cluster.Client(client.User("app", "app's")), protocol.SettingRetain)
		awaitRemoval := func(topic string, end uint64) {
			for range 60 {
				testenv.Sleep(5 * time.Second)
				found, err := cluster.Leader(topic, 0).Broker.Topic(topic)
				require.NoError(t, err)
				if found.Partitions()[0].PartLog().Start() == end {
					return
				}
			}
			t.Fatalf("retention kept the messages of %s", topic)
		}
		publishForTenants(t, root, "t", 0, 1, 3)
		publishForTenants(t, root, "plain", 0, 1, 1)
		awaitRemoval("plain", 1)
		cluster.Leader("t", 0).Kill()
		publishForTenants(t, root, "plain", 0, 1, 1)
		awaitRemoval("plain", 2)
		_, err = q.Cancel(ctx, client.JobAt(0, 0))
		require.ErrorIs(t, err, protocol.Denied)
		require.Len(t, workOff(t, q), 3)
		awaitRemoval("t", 3)
	})
}

func TestKeySettingsThatCannotWorkAreRefused(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		_, err := c.EnsureTopic(t.Context(), "t", client.TopicTTL(time.Minute))
		require.NoError(t, err)
		for reason, options := range map[string][]client.QueueOption{
			"cannot be above 1":       {client.Ordered(), client.KeyInFlight(2)},
			"quiet needs latest":      {client.Quiet(time.Second), client.Retain()},
			"would expire first":      {client.Latest(), client.Quiet(time.Minute)},
			"needs every dead letter": {client.Latest()},
		} {
			q, err := c.Queue("t", client.DeadLetterSubscription, options...)
			require.NoError(t, err)
			ctx, stop := context.WithTimeout(t.Context(), time.Minute)
			err = q.Work(ctx, 1, func(context.Context, *client.Delivery) error { return errors.ErrUnsupported })
			stop()
			require.ErrorContains(t, err, reason)
		}
	})
}

// BenchmarkFairQueue drains equal backlogs of 25 tenants from a plain and a fair queue, in turns.
func BenchmarkFairQueue(b *testing.B) {
	const tenants, each = 25, 2000
	_, c := openTCP(b)
	drain := func(topic string, options ...client.QueueOption) time.Duration {
		publishForTenants(b, c, topic, 0, tenants, each)
		ctx, stop := context.WithCancel(b.Context())
		defer stop()
		var n atomic.Int64
		began := time.Now()
		require.NoError(b, controlledQueue(b, c, topic, options...).Work(ctx, 20, func(context.Context, *client.Delivery) error {
			if n.Add(1) == tenants*each {
				stop()
			}
			return nil
		}))
		return time.Since(began)
	}
	var plain, fair time.Duration
	for b.Loop() {
		plain += drain("plain")
		fair += drain("fair", client.Fair())
	}
	b.ReportMetric(float64(b.N*tenants*each)/plain.Seconds(), "plain-jobs/s")
	b.ReportMetric(plain.Seconds()/fair.Seconds(), "fair/plain")
}

func TestConcurrentHandlersShareTwelvePartitionsAmongKeys(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const keys, rounds = 26, 20
		c := testenv.Start(t).Client()
		_, err := c.EnsureTopic(t.Context(), "t", client.TopicPartitions(12))
		require.NoError(t, err)
		publishForTenants(t, c, "t", 0, keys, 2*rounds)
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		started := make(chan string, keys*rounds)
		require.NoError(t, controlledQueue(t, c, "t", client.Fair()).Work(ctx, 8, func(_ context.Context, d *client.Delivery) error {
			select {
			case started <- string(d.Key):
				time.Sleep(20 * time.Millisecond)
			default:
				stop()
			}
			return nil
		}))
		counts := map[string]int{}
		for range keys * rounds {
			counts[<-started]++
		}
		for key := range keys {
			require.InDelta(t, rounds, counts[fmt.Sprint(key)], 4, "%v", counts)
		}
	})
}

func TestFrozenLeaderLosesItsTurnInAFairQueue(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		cluster := clustertest.Start(t)
		c := cluster.Client()
		_, err := c.EnsureTopic(t.Context(), "t", client.TopicPartitions(2))
		require.NoError(t, err)
		publishForTenants(t, c, "t", 0, 20, 10)
		cluster.Settle()
		frozen := cluster.Nodes[2]
		cluster.Transfer("t", 0, cluster.Nodes[0])
		cluster.Transfer("t", 1, frozen)
		q := controlledQueue(t, cluster.Nodes[0].Client(), "t", client.Fair(), client.Prefetch(2))
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		finished, stopped := make(chan uint32), make(chan error, 1)
		go func() {
			stopped <- q.Work(ctx, 2, func(_ context.Context, d *client.Delivery) error {
				select {
				case finished <- d.Partition:
				case <-ctx.Done():
				}
				return nil
			})
		}()
		finish := func() uint32 {
			testenv.Sleep(time.Millisecond) // each handler makes its own request
			return <-finished
		}
		for _, partition := range []uint32{1, 1, 1, 0} { // until partition 0 begins a turn
			for finish() != partition {
			}
		}
		frozen.Freeze()
		for range 40 { // several rounds, without waiting for an election
			require.Zero(t, finish())
		}
		cluster.Heal()
		stop()
		require.NoError(t, <-stopped)
	})
}

// These queues allow no prefetching, so each request is small however much the window of a fast handler grows.
func TestFairQueueAlternatesBetweenPartitionsWithoutPrefetching(t *testing.T) {
	options := map[string]client.QueueOption{"one attempt": client.MaxAttempts(1), "rate": client.Rate(10_000, time.Second)}
	for name, option := range options {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				const keys, jobsPerKey = 8, 100
				c := testenv.Start(t).Client()
				_, err := c.EnsureTopic(t.Context(), "t", client.TopicPartitions(2))
				require.NoError(t, err)
				q := controlledQueue(t, c, "t", client.Fair(), option)
				publishForTenants(t, c, "t", 0, keys, jobsPerKey)
				testenv.Sleep(time.Second) // the rate allows a burst

				ctx, stop := context.WithTimeout(t.Context(), time.Second)
				defer stop()
				var served [keys]int
				lead := 0
				require.NoError(t, q.Work(ctx, 1, func(_ context.Context, d *client.Delivery) error {
					served[d.Key[0]-'0']++
					lead = max(lead, slices.Max(served[:])-slices.Min(served[:]))
					return nil
				}))
				require.Equal(t, jobsPerKey, slices.Min(served[:]))
				require.LessOrEqual(t, lead, 3)
			})
		})
	}
}
