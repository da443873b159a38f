package client_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// Queues with the real broker.

func subscriptionOf(t testing.TB, c *client.Client, topic string) protocol.QueueCounts {
	t.Helper()
	for info, err := range c.Subscriptions(within(t), topic) {
		require.NoError(t, err)
		if info.Spec.Name == "g" {
			require.True(t, info.Counts.Balanced() && info.Counts.Filtered() == 0)
			return info.Counts
		}
	}
	return protocol.QueueCounts{}
}

func TestQueueRedeliversANackedMessage(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := open(t, b.Addr())
		fill(t, c, 2)
		attempts, acked := 0, 0
		for d, err := range queue(t, c, client.RetryBackoff(time.Minute, time.Minute), client.Visibility(time.Hour)).Deliveries(within(t)) {
			require.NoError(t, err)
			if d.Offset == 0 {
				attempts++
				require.Equal(t, attempts, d.Attempt)
			}
			if d.Offset == 0 && attempts < 3 {
				require.NoError(t, d.Nack(within(t), "again"))
				b.Advance(2 * time.Minute) // jitter, too
				continue
			}
			require.NoError(t, d.Ack(within(t)))
			require.ErrorIs(t, d.Ack(within(t)), client.ErrSettled)
			if acked++; acked == 2 {
				break
			}
		}
		require.Equal(t, 3, attempts)
		require.Equal(t, protocol.QueueCounts{Accepted: 2, Acked: 2}, subscriptionOf(t, c, "t"))
	})
}

func TestQueueDeadLettersDeadMessages(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := open(t, testenv.Start(t).Addr())
		fill(t, c, 3)
		ctx, cancel := context.WithCancel(within(t))
		var handled atomic.Int32
		q := queue(t, c, client.MaxAttempts(2), client.RetryBackoff(0, 0))
		wait := during(t, func() error {
			return q.Work(ctx, 2, func(ctx context.Context, d *client.Delivery) error {
				handled.Add(1)
				switch d.Offset {
				case 0:
					return client.Dead(errors.New("no such customer"))
				case 1:
					panic("twice")
				}
				return nil
			})
		})
		reasons := map[string]bool{}
		for d, err := range deadLetters(t, c).Deliveries(within(t)) {
			require.NoError(t, err)
			require.NoError(t, d.Ack(within(t)))
			reasons[string(d.Headers)] = true
			if len(reasons) == 2 {
				break
			}
		}
		synctest.Wait()
		require.Equal(t, protocol.QueueCounts{Accepted: 3, Acked: 1, Dead: 2}, subscriptionOf(t, c, "t"))
		cancel()
		require.NoError(t, wait())
		require.Equal(t, int32(4), handled.Load(), "the panicking one twice")
	})
}

func TestQueueRedeliversReleasedAndDropsDeadWithNoDeadLetters(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := open(t, testenv.Start(t).Addr())
		fill(t, c, 1)
		released := false
		for d, err := range queue(t, c, client.NoDeadLetters()).Deliveries(within(t)) {
			require.NoError(t, err)
			require.Equal(t, 1, d.Attempt)
			if released {
				require.NoError(t, d.Dead(within(t), "unwanted"))
				break
			}
			require.NoError(t, d.ReleaseAsync(nil))
			released = true
		}
		synctest.Wait()
		require.Equal(t, protocol.QueueCounts{Accepted: 1, Dead: 1}, subscriptionOf(t, c, "t"))
		_, err := c.DescribeTopic(within(t), "t"+protocol.DeadLetterSuffix)
		require.ErrorIs(t, err, protocol.UnknownTopic)
	})
}

func deadLetters(t *testing.T, c *client.Client) *client.Queue {
	q, err := c.Queue("t"+protocol.DeadLetterSuffix, "undertaker")
	require.NoError(t, err)
	return q
}

func TestQueueDrainedMessagesKeepTheirAttempt(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := open(t, testenv.Start(t).Addr())
		fill(t, c, 50)
		q := queue(t, c)
		for range 3 { // each loop prefetches all, and takes one
			for d, err := range q.Deliveries(within(t)) {
				require.NoError(t, err)
				require.Equal(t, 1, d.Attempt)
				require.NoError(t, d.Ack(within(t)))
				break
			}
		}
		synctest.Wait()
		require.Equal(t, protocol.QueueCounts{Accepted: 50, Ready: 47, Acked: 3}, subscriptionOf(t, c, "t"),
			"released, which costs no attempt: a lease that ended by itself does")
		ctx, cancel := context.WithCancel(within(t))
		var n atomic.Int32
		require.NoError(t, q.Work(ctx, 4, func(_ context.Context, d *client.Delivery) error {
			require.Equal(t, 1, d.Attempt)
			if n.Add(1) == 47 {
				cancel()
			}
			return nil
		}))
		require.Equal(t, protocol.QueueCounts{Accepted: 50, Acked: 50}, subscriptionOf(t, c, "t"))
	})
}

// Guarantee: a lease belongs to one worker, and outlasts reconnects until it ends.
func TestQueueLeasesSurviveABrokerRestart(t *testing.T) {
	for _, clean := range []bool{true, false} {
		runSubtest(t, fmt.Sprint("clean=", clean), func(t *testing.T) {
			b := testenv.Start(t, brokertest.Options{Drain: 50 * time.Millisecond}) // of which the loop uses all
			c := open(t, b.Addr())
			fill(t, c, 5)
			var kept []*client.Delivery
			for d, err := range queue(t, c, client.LeaseCommitted()).Deliveries(within(t)) {
				require.NoError(t, err)
				require.Equal(t, 1, d.Attempt)
				if kept = append(kept, d); len(kept) < 5 {
					continue
				}
				b.Restart(clean)
				for _, d := range kept {
					require.NoError(t, d.Ack(within(t)))
				}
				break
			}
			require.Equal(t, protocol.QueueCounts{Accepted: 5, Acked: 5}, subscriptionOf(t, c, "t"))
		})
	}
}

// Settings that are changed while a consumer runs do not end it when its connection is lost, days later; one that
// begins with others is told.
func TestQueueAcceptsAChangedSubscriptionAfterAReconnect(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := open(t, b.Addr())
		fill(t, c, 1)
		ctx, cancel := context.WithCancel(within(t))
		var handled atomic.Int32
		wait := during(t, func() error {
			return queue(t, c, client.MaxAttempts(3), client.DeadLetters("morgue")).Work(ctx, 1, func(context.Context, *client.Delivery) error {
				handled.Add(1)
				return nil
			})
		})
		more := func(n int32) {
			t.Helper()
			testenv.Sleep(time.Second) // the consumer reconnects
			require.Equal(t, n, handled.Load())
		}
		more(1)
		_, err := c.AlterSubscription(within(t), "t", protocol.SubscriptionSpec{Name: "g",
			Settings: protocol.SubscriptionSettings{{ID: protocol.SettingMaxAttempts, Value: 5}}})
		require.NoError(t, err)
		for n := range int32(2) {
			b.Restart(false)
			fill(t, c, 1)
			more(n + 2)
		}
		cancel()
		require.NoError(t, wait())

		err = queue(t, c, client.MaxAttempts(3)).Work(within(t), 1, func(context.Context, *client.Delivery) error { return nil })
		require.ErrorIs(t, err, protocol.Exists)
		require.ErrorContains(t, err, "max_attempts = 5, not the requested 3")
	})
}

// Partitions that a topic gets are consumed by its running workers, without a new connection: what is in hand stays.
func TestQueueConsumesNewPartitions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := b.Client()
		p, err := c.NewProducer()
		require.NoError(t, err)
		defer func() { require.NoError(t, p.Close(t.Context())) }()
		send := func(partition uint32) {
			_, err := p.Send(t.Context(), client.Message{Topic: "t", Partition: client.Partition(partition), Value: []byte("v")})
			require.NoError(t, err)
		}
		send(0)
		ctx, cancel := context.WithCancel(t.Context())
		got := make(chan *client.Delivery, 9)
		wait := during(t, func() error {
			return queue(t, c).Work(ctx, 2, func(ctx context.Context, d *client.Delivery) error {
				got <- d
				if d.Partition == 0 {
					<-ctx.Done() // in hand all the time
				}
				return nil
			})
		})
		require.Zero(t, (<-got).Partition)
		handles := func() (connections int, n uint32) {
			var page adminwire.ConnsReply
			require.NoError(t, raw.Of(c).Ask(t.Context(), protocol.OpConns, "", &adminwire.ConnsList{}, &page))
			for _, one := range page.Items {
				n += one.Handles
			}
			return len(page.Items), n
		}

		_, err = c.AlterTopic(t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 4}})
		require.NoError(t, err)
		begun := time.Now()
		for partition := uint32(1); partition < 4; partition++ {
			send(partition)
			d := <-got
			require.Equal(t, partition, d.Partition)
			require.Equal(t, 1, d.Attempt)
		}
		require.Less(t, time.Since(begun), 15*time.Second)
		connections, before := handles()
		require.Equal(t, 2, connections)
		testenv.Sleep(time.Minute)
		_, after := handles()
		require.LessOrEqual(t, after, before+1, "looking keeps no handle")
		cancel()
		require.NoError(t, wait())
	})
}

func TestReadFollowsNewPartitions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		p, err := c.NewProducer()
		require.NoError(t, err)
		defer func() { require.NoError(t, p.Close(t.Context())) }()
		send := func(partition uint32) {
			_, err := p.Send(t.Context(), client.Message{Topic: "t", Partition: client.Partition(partition), Value: []byte("v")})
			require.NoError(t, err)
		}
		send(0)
		var got []uint32
		for rec, err := range c.Read(t.Context(), "t", client.MaxRecords(4)) {
			require.NoError(t, err)
			if got = append(got, rec.Partition); len(got) > 1 {
				continue
			}
			_, err = c.AlterTopic(t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 3}})
			require.NoError(t, err)
			for partition := range uint32(3) {
				send(partition)
			}
		}
		require.ElementsMatch(t, []uint32{0, 0, 1, 2}, got)
	})
}

func TestQueueRemovedSubscriptionEndsItsConsumers(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := open(t, testenv.Start(t).Addr())
		fill(t, c, 1)
		var last error
		for d, err := range queue(t, c).Deliveries(within(t)) {
			last = err
			if err != nil {
				continue
			}
			require.NoError(t, c.DeleteSubscription(within(t), "t", "g"))
			require.Error(t, d.Ack(within(t)))
		}
		require.ErrorIs(t, last, protocol.UnknownSubscription)
	})
}

// TestQueueHandlesEveryMessageWhileConsumersComeAndGo: three partitions, consumers that leave in the
// middle, handlers that fail; in the end every message is acked, and none that was acked for sure
// was handled again.
func TestQueueHandlesEveryMessageWhileConsumersComeAndGo(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := open(t, testenv.Start(t).Addr())
		_, err := c.CreateTopic(within(t), "t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 3}}, false)
		require.NoError(t, err)
		p := producer(t, c)
		const n = 3000
		for i := range n {
			require.NoError(t, p.Async(client.Message{Topic: "t", Key: []byte(strconv.Itoa(i)), Value: []byte("v")}, nil))
		}
		require.NoError(t, p.Close(within(t)))
		q := queue(t, c, client.Prefetch(100), client.RetryBackoff(0, 0), client.MaxAttempts(0))
		var mu sync.Mutex
		acked := make(map[string]bool)
		var wg sync.WaitGroup
		over := func() bool { mu.Lock(); defer mu.Unlock(); return len(acked) == n }
		for g := range 4 {
			wg.Go(func() {
				for round := 0; !over(); round++ {
					ctx, cancel := context.WithTimeout(within(t), 100*time.Millisecond)
					seen := 0
					for d, err := range q.Deliveries(ctx) {
						if err != nil {
							break
						}
						seen++
						if seen%10 == 9 {
							require.NoError(t, d.Nack(within(t), "again"))
							continue
						}
						require.NoError(t, d.AckAsync(func(err error) {
							require.NoError(t, err)
							mu.Lock()
							defer mu.Unlock()
							require.False(t, acked[d.String()], "%v was acked before", d)
							acked[d.String()] = true
						}))
						if seen == 200+g {
							break
						}
					}
					cancel()
				}
			})
		}
		wg.Wait()
		require.Equal(t, protocol.QueueCounts{Accepted: n, Acked: n}, subscriptionOf(t, c, "t"))
	})
}

func TestQueueDeliveryTakesTwoAllocations(t *testing.T) {
	system.Isolated(t, func(t *testing.T) {
		_, c := openTCP(t)
		const n = 20_000
		fill(t, c, n)
		ack := func(seen, until uint64) (mallocs uint64) { // with the broker's, which is in this process too and has nearly none
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			for d, err := range queue(t, c, client.Prefetch(500)).Deliveries(within(t)) {
				if err == nil {
					err = d.AckAsync(nil)
				}
				if err != nil {
					t.Fatal(err)
				}
				if seen++; seen == until {
					break
				}
			}
			runtime.ReadMemStats(&after)
			return after.Mallocs - before.Mallocs
		}
		ack(0, n/2)
		require.Less(t, float64(ack(n/2, n))/(n/2), 2.2)
	})
}

// benchmarkQueue consumes messages of 100 bytes from the real broker.
func benchmarkQueue(b *testing.B, workers int, opts ...client.QueueOption) {
	_, c := openTCP(b)
	p := producer(b, c)
	var batch client.Batch
	for i := range b.N {
		require.NoError(b, batch.Add(nil, make([]byte, 100)))
		if batch.Len() == 200 || i == b.N-1 {
			require.NoError(b, p.AsyncBatch("t", 0, &batch, nil))
		}
	}
	require.NoError(b, p.Close(within(b)))
	q := queue(b, c, opts...)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	b.ReportAllocs()
	b.ResetTimer()
	var n atomic.Int64
	if workers > 0 {
		require.NoError(b, q.Work(ctx, workers, func(ctx context.Context, d *client.Delivery) error {
			if n.Add(1) == int64(b.N) {
				cancel()
			}
			return nil
		}))
		return
	}
	for d, err := range q.Deliveries(ctx) {
		require.NoError(b, err)
		if workers == 0 {
			err = d.AckAsync(nil)
		} else {
			err = d.Ack(ctx)
		}
		if err != nil {
			b.Fatal(err)
		}
		if n.Add(1) == int64(b.N) {
			break
		}
	}
}

func BenchmarkQueueAckAsync(b *testing.B)   { benchmarkQueue(b, 0, client.Prefetch(1000)) }
func BenchmarkQueueAckAsync64(b *testing.B) { benchmarkQueue(b, 0) }
func BenchmarkQueueAck(b *testing.B)        { benchmarkQueue(b, -1) }
func BenchmarkQueueWork8(b *testing.B)      { benchmarkQueue(b, 8) }
func BenchmarkQueueWork8Wide(b *testing.B)  { benchmarkQueue(b, 8, client.Prefetch(1000)) }
func BenchmarkQueueNotBatched(b *testing.B) {
	benchmarkQueue(b, 0, client.Prefetch(1000), raw.NoSettleBatching())
}

// A topic may have 1,024 partitions, and more may wait in them than a client holds before it was answered for the last.
func TestConsumersReadTheMaximumOfPartitionsOverOneConnection(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := open(t, b.Addr())
		_, err := c.CreateTopic(within(t), "t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: protocol.MaxPartitions}}, false)
		require.NoError(t, err)
		p := producer(t, c)
		for i := range uint32(protocol.MaxPartitions) {
			require.NoError(t, p.Async(client.Message{Topic: "t", Partition: client.Partition(i), Value: make([]byte, 16<<10)}, nil))
		}
		require.NoError(t, p.Flush(within(t)))

		began := time.Now()
		read := map[uint32]bool{}
		for rec, err := range c.Read(within(t), "t", client.MaxRecords(protocol.MaxPartitions)) {
			require.NoError(t, err)
			read[rec.Partition] = true
		}
		require.Len(t, read, protocol.MaxPartitions)
		leased := map[uint32]bool{}
		for d, err := range queue(t, c, client.BeginAt(protocol.Start), client.Prefetch(protocol.MaxPartitions)).Deliveries(within(t)) {
			require.NoError(t, err)
			require.NoError(t, d.AckAsync(nil))
			leased[d.Partition] = true
			if len(leased) == protocol.MaxPartitions {
				break
			}
		}
		require.Zero(t, time.Since(began), "no request timed out and no connection was made again")
	})
}
