package client_test

import (
	"context"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// pressed is the topic "t" as a test of backpressure uses it.
type pressed struct {
	*testing.T
	c *client.Client
}

func pressedTopic(t *testing.T, c *client.Client, options ...client.TopicOption) pressed {
	_, err := c.EnsureTopic(t.Context(), "t", options...)
	require.NoError(t, err)
	return pressed{t, c}
}

func (p pressed) producer(options ...client.ProducerOption) *client.Producer {
	producer, err := p.c.NewProducer(options...)
	require.NoError(p, err)
	return producer
}

func (p pressed) queue(name string, options ...client.QueueOption) *client.Queue {
	q, err := p.c.Queue("t", name, options...)
	require.NoError(p, err)
	_, err = q.Ensure(p.Context())
	require.NoError(p, err)
	return q
}

// send publishes one message without waiting for room.
func (p pressed) send(m client.Message) error {
	producer := p.producer(client.FailOnBacklog())
	defer producer.Close(p.Context())
	if m.Topic == "" {
		m.Topic = "t"
	}
	_, err := producer.Send(p.Context(), m)
	return err
}

func (p pressed) mustSend(partition uint32, values ...string) {
	p.Helper()
	for _, v := range values {
		require.NoError(p, p.send(client.Message{Partition: client.Partition(partition), Value: []byte(v)}))
	}
}

func (p pressed) requireFull(partition uint32, cause string) {
	p.Helper()
	err := p.send(client.Message{Partition: client.Partition(partition)})
	require.True(p, client.IsBacklogFull(err), "%v", err)
	require.ErrorContains(p, err, cause)
}

// work runs a worker for d and returns the values that it got. It rejects those for which fails is true.
func (p pressed) work(name string, d time.Duration, fails func(value string) bool) (values []string) {
	q, err := p.c.Queue("t", name, client.NoCreate())
	require.NoError(p, err)
	ctx, cancel := context.WithTimeout(p.Context(), d)
	defer cancel()
	for d, err := range q.Deliveries(ctx) {
		if err != nil {
			require.ErrorIs(p, err, context.DeadlineExceeded)
			break
		}
		values = append(values, string(d.Value))
		if fails != nil && fails(string(d.Value)) {
			require.NoError(p, d.Dead(p.Context(), "bad"))
		} else {
			require.NoError(p, d.Ack(p.Context()))
		}
	}
	return values
}

func (p pressed) describe(name string) protocol.SubscriptionInfo {
	info, err := p.c.DescribeSubscription(p.Context(), "t", name)
	require.NoError(p, err)
	return info
}

func (p pressed) backlog() protocol.Backlog {
	b, err := p.c.Backlog(p.Context(), "t")
	require.NoError(p, err)
	return b
}

func everyValue(string) bool { return true }

// Guarantee: backlog limits and pauses hold back work without losing it.
func TestBacklogLimitBlocksProducersInOrder(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := pressedTopic(t, testenv.Start(t).Client(), client.TopicMaxBacklog(10))
		p.queue("q")
		producer := p.producer(client.BatchRecords(3), client.DeliveryTimeout(time.Hour))
		var want []string
		for i := range 60 {
			want = append(want, strconv.Itoa(i))
			var batch client.Batch
			require.NoError(t, batch.Add(nil, []byte(want[i])))
			require.NoError(t, producer.AsyncBatch("t", 0, &batch, nil))
			if i < 30 {
				testenv.Sleep(time.Millisecond) // one run each; the rest arrive together
			}
		}
		testenv.Sleep(10 * time.Second)
		require.Equal(t, protocol.Backlog{Messages: 10, Share: 10, Full: 1, Largest: 10, Subscription: "q"}, p.backlog())
		require.Equal(t, want, p.work("q", time.Minute, nil))
		require.NoError(t, producer.Flush(t.Context()))
	})
}

func TestBacklogExceedsItsLimitByLessThanBatchRecords(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := pressedTopic(t, testenv.Start(t).Client(), client.TopicMaxBacklog(10))
		producer := p.producer(client.BatchRecords(3), client.Linger(time.Millisecond), client.DeliveryTimeout(time.Second))
		for range 60 { // the linger time fills every batch
			require.NoError(t, producer.Async(client.Message{Topic: "t", Value: []byte("v")}, func(client.Ack, error) {}))
		}
		testenv.Sleep(0) // Close would end the linger time
		require.NoError(t, producer.Close(t.Context()))
		require.EqualValues(t, 12, p.backlog().Messages)
	})
}

func TestTimeoutDoesNotCarryTheRefusalOfAnotherBatch(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client(client.Backoff(time.Minute, time.Minute), distant(10*time.Millisecond))
		p := pressedTopic(t, c, client.TopicMaxBacklog(1), client.TopicMaxMessageBytes(1<<10))
		producer := p.producer(client.Unnumbered(), client.BatchBytes(1<<10), client.DeliveryTimeout(time.Second))
		results := make([]error, 3)
		for i, size := range []int{900, 900, 2000} { // each is sent by itself, before any answer
			var batch client.Batch
			require.NoError(t, batch.Add(nil, make([]byte, size)))
			require.NoError(t, producer.AsyncBatch("t", 0, &batch, func(_ client.Ack, err error) { results[i] = err }))
		}
		require.NoError(t, producer.Close(t.Context()))
		require.NoError(t, results[0])
		require.True(t, client.IsBacklogFull(results[1]), "%v", results[1])
		require.NotErrorIs(t, results[1], protocol.TooLarge)
		require.ErrorIs(t, results[2], protocol.TooLarge)
	})
}

func TestBacklogCountingRules(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := pressedTopic(t, b.Client(), client.TopicPartitions(2))
		pressedTopic(t, p.c, client.TopicMaxBacklog(3)) // two for each partition
		p.mustSend(0, "a", "b")
		p.requireFull(0, "no queue or group")
		p.mustSend(1, "c")

		p.queue("fast")
		p.queue("slow")
		require.Len(t, p.work("fast", time.Second, nil), 3)
		b.Restart(false)
		p.requireFull(0, "queue slow has 2 unsettled")
		require.NoError(t, p.c.DeleteSubscription(t.Context(), "t", "slow"))
		commit := func(offset uint64) {
			require.NoError(t, p.c.CommitGroup(t.Context(), "g", "t", map[uint32]uint64{0: offset}))
		}
		commit(0)
		p.requireFull(0, "group g has 2 uncommitted")
		commit(1)

		var large client.Batch
		for range 5 {
			require.NoError(t, large.Add(nil, []byte("x")))
		}
		_, err := p.producer().SendBatch(t.Context(), "t", 0, &large)
		require.NoError(t, err)
		require.Equal(t, protocol.Backlog{Messages: 6, Share: 2, Full: 1, Largest: 6, Group: "g"}, p.backlog())

		_, err = p.c.EnsureTopic(t.Context(), "t", client.TopicDurability(protocol.LevelNone))
		require.ErrorContains(t, err, "max_backlog needs a durability")
		pressedTopic(t, p.c, client.TopicMaxBacklog(0))
		p.mustSend(0, "d")
	})
}

func TestBacklogDropsExpiredMessagesWithoutAConsumer(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := pressedTopic(t, testenv.Start(t).Client(), client.TopicMaxBacklog(1))
		p.queue("q")
		require.NoError(t, p.send(client.Message{TTL: time.Second}))
		p.requireFull(0, "queue q")
		testenv.Sleep(15 * time.Second)
		p.mustSend(0, "a")
	})
}

// Guarantee: backlog limits and pauses hold back work without losing it.
func TestBacklogLimitExemptions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := pressedTopic(t, b.Client(), client.TopicMaxBacklog(2))
		p.queue("q")
		_, err := p.c.EnsureTopic(t.Context(), "t.dlq", client.TopicMaxBacklog(1))
		require.NoError(t, err)
		require.NoError(t, p.send(client.Message{Topic: "t.dlq"}))
		require.NoError(t, p.send(client.Message{Value: []byte("due"), Delay: time.Minute}))

		producer := p.producer(client.FailOnBacklog())
		_, err = producer.Send(t.Context(), client.Message{Topic: "t", Value: []byte("a")})
		require.NoError(t, err)
		b.DropAnswersAfter(1)
		ack, err := producer.Send(t.Context(), client.Message{Topic: "t", Value: []byte("b")})
		require.NoError(t, err)
		require.True(t, ack.Duplicate)
		require.True(t, client.IsBacklogFull(p.send(client.Message{Delay: time.Minute})))

		testenv.Sleep(2 * time.Minute)
		require.Equal(t, []string{"a", "b", "due"}, p.work("q", 5*time.Second, everyValue))
		require.EqualValues(t, 3, p.describe("q").Counts.Dead)
	})
}

func TestBacklogLimitIsReportedToAWorkerThatFillsItsOwnTopic(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := pressedTopic(t, testenv.Start(t).Client(), client.TopicMaxBacklog(1))
		p.mustSend(0, "a")
		for d, err := range p.queue("q", client.Visibility(time.Hour)).Deliveries(t.Context()) {
			require.NoError(t, err)
			producer := p.producer()
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Millisecond) // less than the first backoff
			_, byContext := producer.Send(ctx, client.Message{Topic: "t"})
			cancel()
			_, byTimeout := p.producer(client.DeliveryTimeout(5*time.Millisecond)).Send(t.Context(), client.Message{Topic: "t"})
			for _, err := range []error{byContext, byTimeout, p.send(client.Message{})} {
				require.True(t, client.IsBacklogFull(err), "%v", err)
				require.NotErrorIs(t, err, protocol.UnknownOutcome)
			}
			require.NoError(t, d.Ack(t.Context()))
			break
		}
		require.EqualValues(t, 1, p.describe("q").Counts.Accepted)
	})
}

// Guarantee: backlog limits and pauses hold back work without losing it.
func TestPauseLastsUntilResume(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := pressedTopic(t, b.Client())
		require.ErrorIs(t, p.c.PauseSubscription(t.Context(), "t", "q"), protocol.UnknownSubscription)
		p.mustSend(0, "held")
		q := p.queue("q", client.DisconnectTimeout(time.Minute))
		before := p.describe("q").Spec
		for d, err := range q.Deliveries(t.Context()) {
			require.NoError(t, err)
			require.NoError(t, p.c.PauseSubscription(t.Context(), "t", "q"))
			require.NoError(t, d.Ack(t.Context()))
			break
		}
		during := p.describe("q").Spec
		p.queue("q", client.MaxAttempts(9))
		for _, spec := range []protocol.SubscriptionSpec{during, before} {
			_, err := p.c.AlterSubscription(t.Context(), "t", spec)
			require.NoError(t, err)
		}
		pressedTopic(t, p.c, client.TopicPartitions(2))
		p.mustSend(0, "a")
		p.mustSend(1, "b")
		require.Empty(t, p.work("q", time.Second, nil))
		for _, clean := range []bool{false, true} {
			b.Restart(clean)
			testenv.Sleep(2 * time.Minute) // longer than the disconnect timeout
			require.True(t, p.describe("q").Spec.Settings.Paused())
			require.Empty(t, p.work("q", time.Second, nil))
		}

		var waiting sync.WaitGroup
		var got []string
		waiting.Go(func() { got = p.work("q", 10*time.Second, nil) })
		testenv.Sleep(time.Second)
		require.NoError(t, p.c.ResumeSubscription(t.Context(), "t", "q"))
		waiting.Wait()
		require.ElementsMatch(t, []string{"a", "b"}, got)
		info, err := p.c.AlterSubscription(t.Context(), "t", during)
		require.NoError(t, err)
		require.False(t, info.Spec.Settings.Paused())
		b.Restart(false)
		require.False(t, p.describe("q").Spec.Settings.Paused())
	})
}

func (p pressed) redriveFailed() (uint64, error) {
	stats, err := p.c.Redrive(p.Context(), "t.dlq", client.RedriveOptions{})
	return stats.Redriven, err
}

// Guarantee: a redrive loses no letter, and reaches only the queue that failed.
func TestARedriveReachesOnlyTheQueueThatFailed(t *testing.T) {
	for _, restart := range []string{"none", "crash", "clean"} {
		t.Run(restart, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				b := testenv.Start(t)
				p := pressedTopic(t, b.Client())
				for _, name := range []string{"one", "two", "none", "gone"} {
					p.queue(name, client.Ordered())
				}
				require.NoError(t, p.send(client.Message{Key: []byte("k"), Value: []byte("a"), Lane: client.High}))
				require.NoError(t, p.send(client.Message{Key: []byte("k"), Value: []byte("b")}))
				p.work("one", time.Second, everyValue)
				p.work("two", time.Second, func(v string) bool { return v == "b" })
				p.work("gone", time.Second, func(v string) bool { return v == "a" })
				p.work("none", time.Second, nil)
				require.NoError(t, p.c.DeleteSubscription(t.Context(), "t", "gone"))

				n, err := p.redriveFailed()
				require.ErrorIs(t, err, protocol.UnknownSubscription)
				require.EqualValues(t, 3, n)
				require.NoError(t, p.send(client.Message{Key: []byte("k"), Value: []byte("c")}))
				if restart != "none" {
					b.Restart(restart == "clean")
				}
				p.queue("later", client.Ordered())
				for name, want := range map[string][]string{"one": {"a", "b", "c"}, "two": {"b", "c"}, "none": {"c"}, "later": {"a", "b", "c"}} {
					require.Equal(t, want, p.work(name, 5*time.Second, nil), name)
					counts := p.describe(name).Counts
					own := map[string]uint64{"one": 5, "two": 4, "none": 3, "later": 3}[name] // with its own copies
					wantCounts := protocol.QueueCounts{Accepted: 6, Acked: own - counts.Dead, Dead: counts.Dead}
					require.Equal(t, wantCounts, counts, name)
				}
				read := 0
				for _, err := range p.c.Read(t.Context(), "t", client.From(protocol.Start), client.Until(protocol.End)) {
					require.NoError(t, err)
					read++
				}
				require.Equal(t, 3, read, "a reader gets no copy")
			})
		})
	}
}

// Guarantee: backlog limits and pauses hold back work without losing it.
func TestBacklogPauseAndRedriveOnACluster(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		p := pressedTopic(t, c.Nodes[0].Client(), client.TopicPartitions(2), client.TopicMaxBacklog(4))
		p.queue("failing")
		p.queue("other")
		c.Settle()
		c.Transfer("t", 0, c.Nodes[1])
		c.Transfer("t", 1, c.Nodes[2])
		p.mustSend(0, "a", "b")
		p.mustSend(1, "c")
		p.requireFull(0, "queue failing")
		require.Equal(t, protocol.Backlog{Messages: 3, Share: 2, Full: 1, Largest: 2, Subscription: "failing"}, p.backlog())
		require.Len(t, p.work("other", 5*time.Second, nil), 3)
		require.Len(t, p.work("failing", 10*time.Second, everyValue), 3)
		c.Await("dead letters", func() bool { return p.describe("failing").Counts.Dead == 3 })

		require.NoError(t, p.c.PauseSubscription(t.Context(), "t", "failing"))
		p.queue("failing", client.MaxAttempts(9))
		n, err := p.redriveFailed()
		require.NoError(t, err)
		require.EqualValues(t, 3, n)
		c.Nodes[1].Kill()
		c.Settle()
		p.requireFull(0, "queue failing has 2 unsettled messages and is paused")
		pressedTopic(t, p.c, client.TopicPartitions(3))
		c.Settle()
		p.mustSend(2, "d")
		require.Empty(t, p.work("failing", 5*time.Second, nil))
		require.Equal(t, []string{"d"}, p.work("other", 5*time.Second, nil))
		require.Equal(t, protocol.QueueCounts{Accepted: 7, Acked: 4}, p.describe("other").Counts)
		require.NoError(t, p.c.ResumeSubscription(t.Context(), "t", "failing"))
		require.ElementsMatch(t, []string{"a", "b", "c", "d"}, p.work("failing", 5*time.Second, nil))
		p.mustSend(0, "e")
	})
}

func TestRedriveWaitsOnceForAFullTopic(t *testing.T) {
	for name, atomic := range map[string]bool{"plain": false, "atomic": true} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				p := pressedTopic(t, testenv.Start(t).Client(), client.TopicPartitions(12), client.TopicMaxBacklog(24))
				p.queue("failing")
				p.queue("idle")
				for partition := range uint32(11) {
					p.mustSend(partition, "a", "b")
				}
				p.mustSend(11, "fits")
				require.Len(t, p.work("failing", 5*time.Second, everyValue), 23)

				ctx, cancel := context.WithTimeout(t.Context(), 55*time.Second) // too short for two waits
				defer cancel()
				stats, err := p.c.Redrive(ctx, "t.dlq", client.RedriveOptions{Atomic: atomic})
				require.NoError(t, ctx.Err())
				require.True(t, client.IsBacklogFull(err), "%v", err)
				require.ErrorContains(t, err, "22 dead letters did not fit into t")
				require.Len(t, strings.Split(err.Error(), "\n"), 1)
				require.EqualValues(t, 22, stats.Failed)
				require.Equal(t, []string{"fits"}, p.work("failing", time.Second, nil))

				require.NoError(t, p.c.DeleteSubscription(t.Context(), "t", "idle"))
				stats, err = p.c.Redrive(t.Context(), "t.dlq", client.RedriveOptions{Atomic: atomic})
				require.NoError(t, err)
				require.EqualValues(t, 22, stats.Redriven)
			})
		})
	}
}
