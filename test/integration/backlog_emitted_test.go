package integration

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

const emitCeiling = 1000 // of a partition with a small share

func saleEvent(kind string) client.Message {
	return client.Message{Topic: "sales", Headers: []client.Header{{Name: "type", Value: []byte(kind)}}}
}

// salesQueue creates a queue of the topic sales, in which a lost attempt loses the job.
func salesQueue(t *testing.T, c *client.Client, name, filter string) *client.Queue {
	q, err := c.Queue("sales", name, client.Match(filter), client.MaxAttempts(1))
	require.NoError(t, err)
	_, err = q.Ensure(t.Context())
	require.NoError(t, err)
	return q
}

func salesDiagnosis(t *testing.T, c *client.Client, queue string) string {
	var q activity.Queue
	require.NoError(t, raw.Of(c).Ask(t.Context(), protocol.OpSubscriptionActivity, "sales", &protocol.SubscriptionName{Name: queue}, &q))
	return q.Diagnosis
}

// emitter publishes the events of a job.
type emitter func(ctx context.Context, d *client.Delivery, p *client.Producer, events []client.Message) error

var emitters = map[string]emitter{
	"Send": func(ctx context.Context, _ *client.Delivery, p *client.Producer, events []client.Message) error {
		for _, m := range events {
			if _, err := p.Send(ctx, m); err != nil {
				return err
			}
		}
		return nil
	},
	"SendAtomic": func(ctx context.Context, _ *client.Delivery, p *client.Producer, events []client.Message) error {
		return p.SendAtomic(ctx, events...)
	},
	"Emit": func(ctx context.Context, d *client.Delivery, _ *client.Producer, events []client.Message) error {
		return d.Emit(ctx, events...)
	},
}

func eachEmitter(t *testing.T, test func(*testing.T, emitter)) {
	for name, emit := range emitters {
		t.Run(name, func(t *testing.T) { testenv.Run(t, func(t *testing.T) { test(t, emit) }) })
	}
}

func producerOf(t *testing.T, c *client.Client, options ...client.ProducerOption) *client.Producer {
	p, err := c.NewProducer(options...)
	require.NoError(t, err)
	return p
}

// placeUntilFull publishes orders to each partition until it refuses them.
func placeUntilFull(t *testing.T, c *client.Client, partitions uint32) (stored int64) {
	p := producerOf(t, c, client.FailOnBacklog())
	for partition := range partitions {
		m := saleEvent("placed")
		m.Partition = client.Partition(partition)
		for {
			if _, err := p.Send(t.Context(), m); err != nil {
				require.True(t, client.IsBacklogFull(err), "%v", err)
				break
			}
			stored++
		}
	}
	return stored
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestEmittedEventsOfAFullTopicReachTheQueuesThatWantThem(t *testing.T) {
	eachEmitter(t, func(t *testing.T, emit emitter) {
		cluster := clustertest.Start(t)
		c := cluster.Client()
		_, err := c.EnsureTopic(t.Context(), "sales", client.TopicPartitions(3), client.TopicMaxBacklog(3*smallBacklog))
		require.NoError(t, err)
		shipping, mailer := salesQueue(t, c, "shipping", "type=placed,packed"), salesQueue(t, c, "mailer", "type=shipped")
		cluster.Settle()
		placed := placeUntilFull(t, c, 3)

		p := producerOf(t, cluster.Client(client.Routing(false))) // its runs are forwarded
		var packed, foreign atomic.Int64
		startWorkers(t, shipping, 2, func(ctx context.Context, d *client.Delivery) error {
			switch kind, _ := d.Headers.Get("type"); string(kind) {
			case "placed":
				events := []client.Message{saleEvent("packed"), saleEvent("packed"), saleEvent("shipped"), saleEvent("shipped")}
				for i := range events {
					events[i].Key = fmt.Append(nil, d.Offset, i)
				}
				return emit(ctx, d, p, events)
			case "packed":
				packed.Add(1)
			default:
				foreign.Add(1)
			}
			return nil
		})
		awaitCount(t, 2*placed, &packed)
		_, err = producerOf(t, c, client.FailOnBacklog()).Send(t.Context(), saleEvent("placed"))
		require.True(t, client.IsBacklogFull(err), "the mailer still holds back publishers: %v", err)
		awaitCount(t, 2*placed, startWorkers(t, mailer, 2, nil))
		require.Zero(t, foreign.Load())
	})
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestEndlessEventsStopAtTheCeilingAndLoseNoAttempt(t *testing.T) {
	eachEmitter(t, func(t *testing.T, emit emitter) {
		c := testenv.Start(t).Client()
		_, err := c.EnsureTopic(t.Context(), "sales", client.TopicMaxBacklog(smallBacklog))
		require.NoError(t, err)
		q, p := salesQueue(t, c, "q", "type=placed"), producerOf(t, c)
		placeUntilFull(t, c, 1)
		var fixed atomic.Bool
		startWorkers(t, q, 1, func(ctx context.Context, d *client.Delivery) error {
			if fixed.Load() {
				return nil
			}
			return emit(ctx, d, p, slices.Repeat([]client.Message{saleEvent("placed")}, 7))
		})
		backlogOf := func() uint64 {
			b, err := c.Backlog(t.Context(), "sales")
			require.NoError(t, err)
			return b.Messages
		}
		testenv.Sleep(2 * time.Minute)
		require.InDelta(t, emitCeiling+3, backlogOf(), 3, "less than one job's events above it")
		_, err = producerOf(t, c, client.FailOnBacklog()).Send(client.HandlerContext(t.Context(), "sales"), saleEvent("placed"))
		require.ErrorContains(t, err, activity.EmitAdvice)
		require.NotContains(t, salesDiagnosis(t, c, "q"), activity.OwnTopicAdvice)

		_, err = c.AlterTopic(t.Context(), "sales", protocol.TopicSettings{{ID: protocol.SettingMaxBacklog, Value: 120}})
		require.NoError(t, err)
		testenv.Sleep(2 * time.Minute)
		require.InDelta(t, 1203, backlogOf(), 3, "a higher limit raises the ceiling")

		fixed.Store(true)
		testenv.Sleep(10 * time.Minute)
		require.Zero(t, backlogOf())
		info, err := c.DescribeSubscription(t.Context(), "sales", "q")
		require.NoError(t, err)
		require.Zero(t, info.Partitions[0].Counts.Dead)
	})
}

func TestAProducerThatFailsOnBacklogCostsNoAttemptAtTheCeiling(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		_, err := c.EnsureTopic(t.Context(), "sales", client.TopicMaxBacklog(1))
		require.NoError(t, err)
		shipping, mailer := salesQueue(t, c, "shipping", "type=placed"), salesQueue(t, c, "mailer", "type=shipped")
		placeUntilFull(t, c, 1)
		p := producerOf(t, c, client.FailOnBacklog())
		var shipped client.Batch
		for range emitCeiling {
			require.NoError(t, shipped.Add(nil, nil, saleEvent("shipped").Headers...))
		}
		_, err = p.SendBatch(client.HandlerContext(t.Context(), "sales"), "sales", 0, &shipped)
		require.NoError(t, err)

		var refused atomic.Int64
		startWorkers(t, shipping, 1, func(ctx context.Context, _ *client.Delivery) error {
			_, err := p.Send(ctx, saleEvent("shipped"))
			if client.IsBacklogFull(err) {
				refused.Store(1)
			}
			return err
		})
		awaitCount(t, 1, &refused)
		awaitCount(t, emitCeiling+1, startWorkers(t, mailer, 8, nil))
	})
}

func TestHandlersWaitAtTheCeilingForASlowQueue(t *testing.T) {
	eachEmitter(t, func(t *testing.T, emit emitter) {
		const each = 120
		c := testenv.Start(t).Client()
		_, err := c.EnsureTopic(t.Context(), "sales", client.TopicMaxBacklog(smallBacklog))
		require.NoError(t, err)
		shipping, mailer := salesQueue(t, c, "shipping", "type=placed"), salesQueue(t, c, "mailer", "type=shipped")
		placeUntilFull(t, c, 1)
		p := producerOf(t, c, client.DeliveryTimeout(time.Hour))
		var ended atomic.Int64
		startWorkers(t, shipping, 1, func(ctx context.Context, d *client.Delivery) error {
			err := emit(ctx, d, p, slices.Repeat([]client.Message{saleEvent("shipped")}, each))
			if err == nil {
				ended.Add(1)
			}
			return err
		})
		testenv.Sleep(10 * time.Second)
		require.Less(t, ended.Load(), int64(smallBacklog))
		awaitCount(t, smallBacklog*each, startWorkers(t, mailer, 8, nil))
	})
}

func TestHandlersDrainABacklogThatIsFarAboveTheLimit(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const jobs = emitCeiling + 50
		c := testenv.Start(t).Client()
		p := producerOf(t, c)
		require.NoError(t, p.SendAtomic(t.Context(), slices.Repeat([]client.Message{saleEvent("placed")}, jobs)...))
		shipping, mailer := salesQueue(t, c, "shipping", "type=placed"), salesQueue(t, c, "mailer", "type=shipped")
		_, err := c.AlterTopic(t.Context(), "sales", protocol.TopicSettings{{ID: protocol.SettingMaxBacklog, Value: smallBacklog}})
		require.NoError(t, err)
		startWorkers(t, shipping, 32, func(ctx context.Context, d *client.Delivery) error {
			return d.AckAndSend(ctx, p, saleEvent("shipped"))
		})
		awaitCount(t, jobs, startWorkers(t, mailer, 8, nil))
	})
}

func TestAHandlerIsNotHeldUpByAPublisherThatSharesItsProducer(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		fullQueue(t, c, "jobs")
		p := producerOf(t, c, client.BatchRecords(1))
		require.NoError(t, p.Async(client.Message{Topic: "jobs"}, func(client.Ack, error) {}))
		_, err := p.Send(client.HandlerContext(t.Context(), "jobs"), client.Message{Topic: "jobs"})
		require.NoError(t, err)
		_, err = p.Send(client.HandlerContext(t.Context(), "another"), client.Message{Topic: "jobs"})
		require.True(t, client.IsBacklogFull(err), "%v", err)
	})
}

func TestWorkersThatPublishToTheirFullTopicAreToldTheRemedy(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		_, err := c.EnsureTopic(t.Context(), "sales", client.TopicMaxBacklog(smallBacklog))
		require.NoError(t, err)
		shipping, mailer := salesQueue(t, c, "shipping", "type=placed"), salesQueue(t, c, "mailer", "type=shipped")
		placeUntilFull(t, c, 1)
		p := producerOf(t, c, client.DeliveryTimeout(time.Second))
		_, err = p.Send(t.Context(), saleEvent("shipped"))
		require.ErrorContains(t, err, activity.OwnTopicAdvice)
		testenv.Sleep(2 * activity.Interval)
		require.NotContains(t, salesDiagnosis(t, c, "shipping"), "own topic", "it has no worker")

		var advised atomic.Bool
		startWorkers(t, shipping, 1, func(ctx context.Context, d *client.Delivery) error {
			if advised.Load() {
				return d.Emit(ctx, saleEvent("shipped"))
			}
			_, err := p.Send(t.Context(), saleEvent("shipped")) // without the handler's context
			return err
		})
		testenv.Sleep(2 * activity.Interval)
		require.Contains(t, salesDiagnosis(t, c, "shipping"), activity.OwnTopicAdvice)
		advised.Store(true)
		awaitCount(t, smallBacklog, startWorkers(t, mailer, 1, nil))
	})
}

func TestRequireMatchRefusesOnlyTheMessagesThatNoQueueWants(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		_, err := c.EnsureTopic(t.Context(), "sales", client.TopicRequireMatch(true))
		require.NoError(t, err)
		p := producerOf(t, c)
		_, err = p.Send(t.Context(), saleEvent("placed"))
		require.ErrorIs(t, err, protocol.NoDestination, "there is no queue")
		q := salesQueue(t, c, "q", "type=placed")

		kinds := []string{"placed", "typo", "typo", "placed", "typo"}
		results := make([]error, len(kinds))
		for i, kind := range kinds {
			require.NoError(t, p.Async(saleEvent(kind), func(_ client.Ack, err error) { results[i] = err }))
		}
		require.NoError(t, p.Flush(t.Context()))
		for i, kind := range kinds {
			require.Equal(t, kind == "typo", errors.Is(results[i], protocol.NoDestination), "%d: %v", i, results[i])
			require.Equal(t, kind == "placed", results[i] == nil)
		}
		delayed := saleEvent("typo")
		delayed.Delay = time.Hour
		_, err = p.Send(t.Context(), delayed)
		require.ErrorIs(t, err, protocol.NoDestination)
		require.ErrorIs(t, p.SendAtomic(t.Context(), saleEvent("placed"), saleEvent("typo")), protocol.NoDestination)

		var steps atomic.Int64
		startWorkers(t, q, 1, func(ctx context.Context, d *client.Delivery) error {
			if len(d.Value) > 0 {
				steps.Add(1)
				return nil
			}
			if err := d.Emit(ctx, saleEvent("typo")); !errors.Is(err, protocol.NoDestination) {
				return err
			}
			return d.Then(ctx, client.Message{Value: []byte("a step needs no match")})
		})
		awaitCount(t, 2, &steps)

		once := saleEvent("refunded")
		once.ID = "once"
		salesQueue(t, c, "refunds", "type=refunded")
		_, err = p.Send(t.Context(), once)
		require.NoError(t, err)
		require.NoError(t, c.DeleteSubscription(t.Context(), "sales", "refunds"))
		ack, err := p.Send(t.Context(), once)
		require.NoError(t, err)
		require.True(t, ack.Duplicate, "a repeat is not refused")
	})
}

func TestAQueueGetsItsOwnEventsOnlyIfItsFilterListsThem(t *testing.T) {
	for filter, refused := range map[string]bool{"": true, "type=order.*": true, "type=order.placed": false, "type=order.*,order.shipped": false} {
		testenv.Run(t, func(t *testing.T) {
			c := testenv.Start(t).Client()
			ack, err := producerOf(t, c).Send(t.Context(), saleEvent("order.placed"))
			require.NoError(t, err)
			var options []client.QueueOption
			if filter != "" {
				options = append(options, client.Match(filter))
			}
			q := ensuredQueue(t, c, "sales", "shipping", options...)
			startWorkers(t, q, 1, func(ctx context.Context, d *client.Delivery) error {
				if d.Offset > 0 {
					return nil
				}
				return d.Emit(ctx, saleEvent("order.shipped"))
			})
			status, err := q.Wait(t.Context(), ack.Job())
			require.NoError(t, err)
			require.Equal(t, refused, status.State == protocol.StateDead, "%q: %s", filter, status.Error)
			require.Equal(t, 1, status.Attempts)
		})
	}
}
