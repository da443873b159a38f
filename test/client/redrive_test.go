package client_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// graveyard runs a broker with a topic of two partitions, n messages of which are dead letters:
// v0 to v<n-1>, in turn in partition 0 and 1, with key, header "own" and lane.
func graveyard(t *testing.T, n int) *client.Client {
	t.Helper()
	b := testenv.Start(t)
	c := open(t, b.Addr())
	ctx := within(t)
	_, err := c.CreateTopic(ctx, "t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}}, false)
	require.NoError(t, err)
	p := producer(t, c)
	for i := range n {
		require.NoError(t, p.Async(client.Message{Topic: "t", Partition: client.Partition(uint32(i % 2)), Key: fmt.Append(nil, "k", i), Value: fmt.Append(nil, "v", i),
			Headers: []client.Header{{Name: "own", Value: []byte("yes")}, {Name: "own", Value: []byte("twice")}}}, nil))
	}
	require.NoError(t, p.Close(ctx))
	bury(t, c, n)
	return c
}

// bury rejects n messages of t and waits until they are dead letters.
func bury(t *testing.T, c *client.Client, n int) {
	t.Helper()
	q, err := c.Queue("t", "worker")
	require.NoError(t, err)
	ctx := within(t)
	before := buried(ctx, c)
	dead := 0
	for d, err := range q.Deliveries(ctx) {
		require.NoError(t, err)
		require.NoError(t, d.Dead(ctx, "rejected in a test"))
		if dead++; dead == n {
			break
		}
	}
	synctest.Wait()
	require.Equal(t, before+uint64(n), buried(ctx, c))
}

// buried counts all dead letters that ever were.
func buried(ctx context.Context, c *client.Client) uint64 {
	info, err := c.DescribeSubscription(ctx, "t.dlq", client.DeadLetterSubscription)
	if err != nil {
		return 0
	}
	return info.Counts.Accepted
}

// requireReady requires that so many dead letters can be put back and none is leased, at the latest
// when the leases of a consumer that left are over.
func requireReady(t *testing.T, c *client.Client, want uint64) {
	t.Helper()
	testenv.Sleep(10 * time.Second)
	info, err := c.DescribeSubscription(within(t), "t.dlq", client.DeadLetterSubscription)
	require.NoError(t, err)
	require.True(t, info.Counts.Balanced() && info.Counts.Filtered() == 0)
	require.Zero(t, info.Counts.Leased+info.Counts.Retrying)
	require.Equal(t, want, info.Counts.Ready)
}

func TestRedriveRepublishesMessagesUnchanged(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := graveyard(t, 4)
		stats, err := c.Redrive(within(t), "t.dlq", client.RedriveOptions{})
		require.NoError(t, err)
		require.Equal(t, client.RedriveStats{Redriven: 4, Topics: map[string]uint64{"t": 4}}, stats)
		requireReady(t, c, 0)
		next := map[uint32]uint64{0: 2, 1: 2}
		again := map[uint32]int{}
		for rec, err := range c.Read(within(t), "t", client.From(protocol.At(2)), client.Until(protocol.End), client.IncludeQueueOnly()) {
			require.NoError(t, err)
			require.Equal(t, next[rec.Partition], rec.Offset)
			next[rec.Partition]++
			i := int(rec.Partition) + 2*again[rec.Partition]
			again[rec.Partition]++
			require.Equal(t, fmt.Sprint("v", i), string(rec.Value))
			require.Equal(t, fmt.Sprint("k", i), string(rec.Key))
			var headers []string
			for name, value, rest, ok := rec.Headers.Next(); ok; name, value, rest, ok = rest.Next() {
				headers = append(headers, string(name)+"="+string(value))
			}
			require.Equal(t, []string{"own=yes", "own=twice", "x-redriven=1"}, headers)
		}
		require.Equal(t, map[uint32]int{0: 2, 1: 2}, again, "all partitions")

		bury(t, c, 4)
		_, err = c.Redrive(within(t), "t.dlq", client.RedriveOptions{})
		require.NoError(t, err)
		for rec, err := range c.Read(within(t), "t", client.From(protocol.At(4)), client.Until(protocol.End), client.IncludeQueueOnly()) {
			require.NoError(t, err)
			n, _ := rec.Headers.Get(client.HeaderRedriven)
			require.Equal(t, "2", string(n), "counted, and once only")
			require.Equal(t, 1, strings.Count(string(rec.Headers), client.HeaderRedriven))
		}
	})
}

func TestRedriveReleasesFilteredLetters(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := graveyard(t, 6)
		stats, err := c.Redrive(within(t), "t.dlq", client.RedriveOptions{Filter: func(r *client.Record) bool { return string(r.Value) >= "v4" }})
		require.NoError(t, err)
		require.Equal(t, client.RedriveStats{Redriven: 2, Left: 4, Topics: map[string]uint64{"t": 2}}, stats)
		requireReady(t, c, 4)
		for it, err := range c.Peek(within(t), "t.dlq", 0, client.DeadLetterSubscription, protocol.StateReady, 0) {
			require.NoError(t, err)
			require.Zero(t, it.Attempts, "a release does not count")
		}
	})
}

func TestRedriveStopsAtItsLimitAndDryRunTouchesNothing(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := graveyard(t, 6)
		for range 2 {
			stats, err := c.Redrive(within(t), "t.dlq", client.RedriveOptions{DryRun: true, Filter: func(r *client.Record) bool { return string(r.Value) != "v5" }})
			require.NoError(t, err)
			require.Equal(t, client.RedriveStats{Redriven: 5, Left: 1, Topics: map[string]uint64{"t": 5}}, stats)
		}
		stats, err := c.Redrive(within(t), "t.dlq", client.RedriveOptions{Limit: 4})
		require.NoError(t, err)
		require.Equal(t, uint64(4), stats.Redriven)
		requireReady(t, c, 2)
		stats, err = c.Redrive(within(t), "t.dlq", client.RedriveOptions{DryRun: true})
		require.NoError(t, err)
		require.Equal(t, uint64(2), stats.Redriven, "what was put back is not counted again")
	})
}

func TestRedriveIntoAnotherTopic(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := graveyard(t, 2)
		_, err := c.CreateTopic(within(t), "other", nil, false)
		require.NoError(t, err)
		stats, err := c.Redrive(within(t), "t.dlq", client.RedriveOptions{Into: "other"})
		require.NoError(t, err)
		require.Equal(t, map[string]uint64{"other": 2}, stats.Topics)
	})
}

// TestRedriveKeepsLettersThatItCannotRepublish: the source is gone, and does not come back for it.
func TestRedriveKeepsLettersThatItCannotRepublish(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := graveyard(t, 2)
		require.NoError(t, c.DeleteTopic(within(t), "t"))
		p := producer(t, c)
		_, err := p.Send(within(t), client.Message{Topic: "t.dlq", Partition: client.Partition(0), Value: []byte("by hand")})
		require.NoError(t, err)
		stats, err := c.Redrive(within(t), "t.dlq", client.RedriveOptions{})
		require.ErrorIs(t, err, protocol.UnknownTopic)
		require.ErrorIs(t, err, protocol.BadRequest)
		require.ErrorContains(t, err, "t.dlq/0@1 has no origin headers")
		require.Equal(t, client.RedriveStats{Failed: 3, Topics: map[string]uint64{}}, stats)
		requireReady(t, c, 3)
		_, err = c.DescribeTopic(within(t), "t")
		require.ErrorIs(t, err, protocol.UnknownTopic)
	})
}

func TestRedriveKeepsItsRate(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := graveyard(t, 6)
		since := time.Now()
		stats, err := c.Redrive(within(t), "t.dlq", client.RedriveOptions{Rate: 50})
		require.NoError(t, err)
		require.Equal(t, uint64(6), stats.Redriven)
		require.GreaterOrEqual(t, time.Since(since), 100*time.Millisecond, "six messages are five pauses of 20 ms")
	})
}

func TestRedriveEndsWithItsContext(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := graveyard(t, 4)
		ctx, cancel := context.WithCancel(within(t))
		stats, err := c.Redrive(ctx, "t.dlq", client.RedriveOptions{Filter: func(r *client.Record) bool {
			if string(r.Value) == "v2" {
				cancel()
			}
			return true
		}})
		require.ErrorIs(t, err, context.Canceled)
		requireReady(t, c, 4-stats.Redriven) // each message is here or there
	})
}

func TestRedriveRefusesAnOrdinaryTopic(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := open(t, b.Addr())
		_, err := c.Redrive(within(t), "t", client.RedriveOptions{})
		require.ErrorIs(t, err, protocol.UnknownTopic)
		_, err = c.CreateTopic(within(t), "t", nil, false)
		require.NoError(t, err)
		_, err = c.Redrive(within(t), "t", client.RedriveOptions{})
		require.ErrorIs(t, err, protocol.UnknownSubscription)
		_, err = c.Redrive(within(t), "t", client.RedriveOptions{Rate: -1})
		require.ErrorIs(t, err, protocol.BadRequest)
		_, err = c.Redrive(within(t), "t", client.RedriveOptions{Into: "_millrace"})
		require.ErrorIs(t, err, protocol.BadName)
	})
}

func TestRedriveIntoATopicThatWasCreatedAgainWithFewerPartitions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := graveyard(t, 4)
		require.NoError(t, c.DeleteTopic(within(t), "t"))
		_, err := c.CreateTopic(within(t), "t", nil, false)
		require.NoError(t, err)
		_, err = c.Redrive(within(t), "t.dlq", client.RedriveOptions{})
		require.ErrorIs(t, err, protocol.UnknownSubscription)
		_, err = c.CreateSubscription(within(t), "t", protocol.SubscriptionSpec{Name: "worker"}, false)
		require.NoError(t, err)
		stats, err := c.Redrive(within(t), "t.dlq", client.RedriveOptions{})
		require.NoError(t, err)
		require.Equal(t, client.RedriveStats{Redriven: 4, Topics: map[string]uint64{"t": 4}}, stats)
		requireReady(t, c, 0)
	})
}

func TestRedriveWaitsWhileAFullTopicMakesProgress(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := graveyard(t, 2)
		_, err := c.CreateTopic(t.Context(), "full", protocol.TopicSettings{{ID: protocol.SettingMaxBacklog, Value: 1}}, false)
		require.NoError(t, err)
		_, err = c.CreateSubscription(t.Context(), "full", protocol.SubscriptionSpec{Name: "slow", From: protocol.Start}, false)
		require.NoError(t, err)
		require.NoError(t, producer(t, c).SendAtomic(t.Context(), slices.Repeat([]client.Message{{Topic: "full"}}, 20)...))
		q, err := c.Queue("full", "slow")
		require.NoError(t, err)
		done := make(chan error)
		go func() {
			done <- q.Work(t.Context(), 1, func(context.Context, *client.Delivery) error { time.Sleep(10 * time.Second); return nil })
		}()
		t.Cleanup(func() { require.NoError(t, <-done) })
		stats, err := c.Redrive(t.Context(), "t.dlq", client.RedriveOptions{Into: "full"})
		require.NoError(t, err)
		require.EqualValues(t, 2, stats.Redriven)
	})
}

func TestRedriveThatIsCancelledAndRepeatedStoresOneCopy(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const letters = 40
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var armed atomic.Bool
		c := open(t, testenv.Start(t, brokertest.Options{Server: func(o *server.Options) {
			o.Refuse = func(op string) error {
				if op == "TRANSACT" && armed.Swap(false) { // the first copies have arrived
					cancel()
					time.Sleep(time.Second)
				}
				return nil
			}
		}}).Addr())
		p := producer(t, c)
		for range letters {
			require.NoError(t, p.Async(client.Message{Topic: "t", Value: []byte("job")}, nil))
		}
		require.NoError(t, p.Flush(t.Context()))
		bury(t, c, letters)

		armed.Store(true)
		first, _ := c.Redrive(ctx, "t.dlq", client.RedriveOptions{Rate: 10}) // its error is the context's
		require.Less(t, first.Redriven, uint64(letters))
		testenv.Sleep(time.Minute)
		second, err := c.Redrive(t.Context(), "t.dlq", client.RedriveOptions{})
		require.NoError(t, err)
		info, err := c.DescribeSubscription(t.Context(), "t", "worker")
		require.NoError(t, err)
		require.Equal(t, uint64(2*letters), info.Partitions[0].End)
		require.Equal(t, uint64(letters), first.Redriven+second.Redriven)
	})
}

func TestRedriveIntoAFullTopicEndsWithItsContext(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const letters = 66 // more than the producer's buffer holds
		c := open(t, testenv.Start(t).Addr())
		p := producer(t, c)
		for range letters {
			require.NoError(t, p.Async(client.Message{Topic: "t", Value: make([]byte, 512<<10)}, nil))
		}
		require.NoError(t, p.Flush(t.Context()))
		bury(t, c, letters)
		_, err := c.CreateTopic(t.Context(), "full", protocol.TopicSettings{{ID: protocol.SettingMaxBacklog, Value: 1}}, false)
		require.NoError(t, err)
		_, err = c.CreateSubscription(t.Context(), "full", protocol.SubscriptionSpec{Name: "idle", From: protocol.Start}, false)
		require.NoError(t, err)
		_, err = p.Send(t.Context(), client.Message{Topic: "full"})
		require.NoError(t, err)

		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		began := time.Now()
		stats, err := c.Redrive(ctx, "t.dlq", client.RedriveOptions{Into: "full"})
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Less(t, time.Since(began), 9*time.Second)
		require.Zero(t, stats.Redriven)
		requireReady(t, c, letters)
	})
}

func TestRedrivesAtOnceShareTheLetters(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const letters = 200
		c := graveyard(t, letters)
		_, err := c.AlterSubscription(t.Context(), "t.dlq", protocol.SubscriptionSpec{Name: client.DeadLetterSubscription,
			Settings: protocol.SubscriptionSettings{{ID: protocol.SettingConsumerInFlight, Value: 10}}})
		require.NoError(t, err)
		var moved atomic.Uint64
		errs := make(chan error)
		for range 3 {
			go func() {
				listed := sync.OnceFunc(func() { time.Sleep(time.Second) }) // all list the letters before one moves any
				stats, err := c.Redrive(t.Context(), "t.dlq", client.RedriveOptions{Filter: func(*client.Record) bool { listed(); return true }})
				moved.Add(stats.Redriven)
				errs <- err
			}()
		}
		require.Equal(t, []error{nil, nil, nil}, []error{<-errs, <-errs, <-errs})
		require.EqualValues(t, letters, moved.Load())
		requireReady(t, c, 0)
		info, err := c.DescribeSubscription(t.Context(), "t", "worker")
		require.NoError(t, err)
		require.EqualValues(t, letters, info.Counts.Ready)
	})
}

func TestARedriveAsksOnlyThePartitionsThatHaveLetters(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, ctx := testenv.Start(t).Client(), within(t)
		_, err := c.EnsureTopic(ctx, "t", client.TopicPartitions(64))
		require.NoError(t, err)
		_, err = producer(t, c).Send(ctx, client.Message{Topic: "t", Value: []byte("v")})
		require.NoError(t, err)
		bury(t, c, 1)
		requests := func() uint64 {
			stats, err := c.Stats(ctx)
			require.NoError(t, err)
			return stats.Get("requests")
		}
		before := requests()
		stats, err := c.Redrive(ctx, "t.dlq", client.RedriveOptions{})
		require.NoError(t, err)
		require.EqualValues(t, 1, stats.Redriven)
		require.Less(t, requests()-before, uint64(40))
	})
}

func TestARedriveStoresNoCopyWhileItsLetterStays(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var killed atomic.Bool
		c := open(t, testenv.Start(t, brokertest.Options{Server: func(o *server.Options) {
			o.Refuse = func(op string) error {
				if op == "SETTLE" && killed.Load() {
					return &protocol.Error{Code: protocol.Denied}
				}
				return nil
			}
		}}).Addr())
		_, err := producer(t, c).Send(t.Context(), client.Message{Topic: "t", Value: []byte("job")})
		require.NoError(t, err)
		bury(t, c, 1)

		killed.Store(true)
		_, _ = c.Redrive(t.Context(), "t.dlq", client.RedriveOptions{}) // no separate ack arrives
		killed.Store(false)
		testenv.Sleep(time.Hour)
		_, err = c.Redrive(t.Context(), "t.dlq", client.RedriveOptions{})
		require.NoError(t, err)
		info, err := c.DescribeTopic(t.Context(), "t")
		require.NoError(t, err)
		require.EqualValues(t, 2, info.Partitions[0].End, "the job and one copy")
	})
}

func TestARedriveLeasesOnlyAFewLargeLettersAtOnce(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const letters, size = 4, 8 << 20
		c := open(t, testenv.Start(t).Addr())
		_, err := c.EnsureTopic(t.Context(), "t", client.TopicMaxMessageBytes(2*size))
		require.NoError(t, err)
		for range letters {
			_, err := producer(t, c).Send(t.Context(), client.Message{Topic: "t", Value: make([]byte, size)})
			require.NoError(t, err)
		}
		bury(t, c, letters)

		stats, err := c.Redrive(t.Context(), "t.dlq", client.RedriveOptions{Confirm: func(*client.Record) (bool, error) {
			info, err := c.DescribeSubscription(t.Context(), "t.dlq", client.DeadLetterSubscription)
			require.LessOrEqual(t, info.Counts.Leased, uint64(2))
			return true, err
		}})
		require.NoError(t, err)
		require.EqualValues(t, letters, stats.Redriven)
	})
}
