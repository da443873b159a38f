package lease_test

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/lease"
	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/test/testenv"
)

// gateway is a process that receives from one queue. It counts the frames that it sends.
type gateway struct {
	t        *testing.T
	broker   *brokertest.Broker
	producer *client.Producer
	receiver *lease.Receiver
	session  *native.Session
	enter    func(user int) // sets session
	encoding time.Duration  // how long work takes to encode a job

	frames      atomic.Int64
	settleWrite atomic.Int64 // the frames of the last write with a SETTLE
	open        atomic.Int64 // subscriptions
	observers   atomic.Int64 // requests for them
	cutSettle   atomic.Bool  // the connection ends instead of the next write with a SETTLE
	endEarly    atomic.Bool  // the next SETTLE names a subscription that the broker does not have
	conn        atomic.Pointer[countingConn]
}

type countingConn struct {
	net.Conn
	*gateway
	delay atomic.Int64 // by which its input is late
}

func (g *gateway) dial(ctx context.Context) (net.Conn, error) {
	conn, err := g.broker.Dial(ctx, "", "")
	g.conn.Store(&countingConn{Conn: conn, gateway: g})
	return g.conn.Load(), err
}

func (c *countingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	time.Sleep(time.Duration(c.delay.Load()))
	return n, err
}

func (c *countingConn) Write(b []byte) (int, error) {
	frames, settles := int64(0), false
	for rest := b; len(rest) > 0; frames++ {
		h := protocol.HeaderOf(rest)
		start := protocol.HeaderSize + int(h.KeySize())
		end := start + int(h.PayloadSize())
		c.frames.Add(1)
		if h.Magic() == protocol.MagicRequest {
			c.note(h.Opcode(), rest[start:end])
			settles = settles || h.Opcode() == protocol.OpSettle
		}
		rest = rest[end:]
	}
	if settles {
		c.settleWrite.Store(frames)
	}
	if settles && c.cutSettle.Swap(false) {
		assert.NoError(c.t, c.Conn.Close())
	}
	return c.Conn.Write(b)
}

func (g *gateway) note(op protocol.Opcode, payload []byte) {
	switch op {
	case protocol.OpUnsubscribe:
		g.open.Add(-1)
	case protocol.OpQueueSubscribe:
		g.open.Add(1)
	case protocol.OpSettle:
		if g.endEarly.Swap(false) {
			var m protocol.Settle
			assert.NoError(g.t, m.Decode(payload))
			m.Subscription++
			copy(payload, m.AppendTo(nil))
		}
	case protocol.OpPoolSubscribe:
		g.open.Add(1)
		var m protocol.PoolSubscribe
		assert.NoError(g.t, m.Decode(payload))
		if m.Flags&jobwire.FlagObserve == 0 {
			return
		}
		g.observers.Add(1)
	}
}

func runGateway(t *testing.T, partitions int, test func(t *testing.T, g *gateway)) {
	testenv.Run(t, func(t *testing.T) {
		g := &gateway{t: t, broker: testenv.Start(t), receiver: &lease.Receiver{Log: slog.New(slog.DiscardHandler)}}
		_, err := g.broker.Client().EnsureTopic(t.Context(), "t", client.TopicPartitions(partitions))
		require.NoError(t, err)
		g.createQueue()
		g.producer, err = g.broker.Client().NewProducer()
		require.NoError(t, err)
		sessions := native.NewSessions[int](native.Options{Handles: 1000, Subscriptions: 1000})
		defer sessions.Close()
		g.enter = func(user int) {
			g.session = sessions.Enter(user, func() native.Dial { return g.dial })
			t.Cleanup(g.session.Leave)
		}
		g.enter(0)
		test(t, g)
		require.NoError(t, g.producer.Close(t.Context()))
	})
}

func (g *gateway) createQueue() {
	q, err := g.broker.Client().Queue(jobs.Topic, jobs.Name)
	require.NoError(g.t, err)
	_, err = q.Ensure(g.t.Context())
	require.NoError(g.t, err)
}

func (g *gateway) publish(partition int) {
	_, err := g.producer.Send(g.t.Context(), client.Message{Topic: "t", Partition: client.Partition(uint32(partition))})
	require.NoError(g.t, err)
}

// work receives at most one job and acks it.
func (g *gateway) work(wait time.Duration) []lease.Receipt {
	in := lease.Request{Queue: jobs, Max: 1, Wait: wait, Holder: "worker"}
	got, _, err := lease.Receive(g.t.Context(), g.receiver, g.session, &in, &countedReceipts{delay: g.encoding})
	assert.NoError(g.t, err)
	for _, err := range lease.Settle(g.t.Context(), g.session, jobs, got, protocol.SettleItem{Verb: protocol.SettleAck}) {
		assert.NoError(g.t, err)
	}
	return got
}

// startWork returns once the receive waits.
func (g *gateway) startWork() <-chan []lease.Receipt {
	done := make(chan []lease.Receipt, 1)
	go func() { done <- g.work(time.Minute) }()
	synctest.Wait()
	return done
}

// startCache makes the two receives after which a queue has a status cache.
func (g *gateway) startCache() {
	require.Empty(g.t, g.work(0))
	require.Empty(g.t, g.work(0))
	synctest.Wait()
}

func (g *gateway) consumers() uint32 {
	payload, err := g.session.Ask(g.t.Context(), protocol.OpSubscriptionShow, 0, jobs.Topic, &protocol.SubscriptionName{Name: jobs.Name})
	require.NoError(g.t, err)
	var info protocol.SubscriptionInfo
	require.NoError(g.t, info.Decode(payload))
	return info.Consumers
}

func TestTheFramesOfAJobDoNotDependOnThePartitions(t *testing.T) {
	const n = 64
	for _, partitions := range []int{1, 64} {
		t.Run(fmt.Sprint("backlog in ", partitions), func(t *testing.T) {
			runGateway(t, partitions, func(t *testing.T, g *gateway) {
				for i := range 2 * n {
					g.publish(i % partitions)
				}
				require.Len(t, append(g.work(time.Minute), g.work(time.Minute)...), 2)
				synctest.Wait()
				before := g.frames.Load()
				for range n - 2 {
					require.Len(t, g.work(time.Minute), 1)
				}
				synctest.Wait()
				const perJob = 6 // a CREDIT and a SETTLE, each with the start and the end of its subscription
				require.EqualValues(t, perJob*(n-2), g.frames.Load()-before)
			})
		})
		t.Run(fmt.Sprint("waiting on ", partitions), func(t *testing.T) {
			runGateway(t, partitions, func(t *testing.T, g *gateway) {
				g.startCache()
				before := g.frames.Load()
				for i := range n {
					done := g.startWork()
					g.publish(i % partitions)
					require.Len(t, <-done, 1)
					synctest.Wait()
				}
				const perJob = 9      // also a subscription to wait on, and a CREDIT for the next report
				const crossed = n / 2 // the order in which statuses arrive can add a few
				require.LessOrEqual(t, g.frames.Load()-before, int64(perJob*n+crossed))
			})
		})
	}
}

func TestASettlementTakesOneWrite(t *testing.T) {
	runGateway(t, 1, func(t *testing.T, g *gateway) {
		g.publish(0)
		got, _, err := lease.Receive(t.Context(), g.receiver, g.session, &lease.Request{Queue: jobs, Max: 1}, &countedReceipts{})
		require.NoError(t, err)
		synctest.Wait()
		require.Equal(t, []error{nil}, lease.Settle(t.Context(), g.session, jobs, got, protocol.SettleItem{Verb: protocol.SettleAck}))
		require.EqualValues(t, 3, g.settleWrite.Load(), "with the start and the end of its subscription")
		require.Zero(t, g.open.Load())
	})
}

// A link that ends answers its requests in any order.
func TestASettlementIsRepeatedWhenItsLinkEnds(t *testing.T) {
	runGateway(t, 1, func(t *testing.T, g *gateway) {
		for range 60 {
			g.publish(0)
			got, _, err := lease.Receive(t.Context(), g.receiver, g.session, &lease.Request{Queue: jobs, Max: 1}, &countedReceipts{})
			require.NoError(t, err)
			g.cutSettle.Store(true)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			errs := lease.Settle(ctx, g.session, jobs, got, protocol.SettleItem{Verb: protocol.SettleAck})
			cancel()
			require.Equal(t, []error{nil}, errs)
			require.False(t, g.cutSettle.Load())
		}
	})
}

// If a leader resigns between a subscription and its SETTLE, the refusal of the SETTLE can overtake the reason.
func TestASettlementIsRepeatedWhenItsSubscriptionHasEnded(t *testing.T) {
	runGateway(t, 1, func(t *testing.T, g *gateway) {
		g.publish(0)
		got, _, err := lease.Receive(t.Context(), g.receiver, g.session, &lease.Request{Queue: jobs, Max: 1}, &countedReceipts{})
		require.NoError(t, err)
		g.endEarly.Store(true)
		errs := lease.Settle(t.Context(), g.session, jobs, got, protocol.SettleItem{Verb: protocol.SettleAck})
		require.Equal(t, []error{nil}, errs)
		require.False(t, g.endEarly.Load())
	})
}

func TestAStatusCacheIsNoConsumerLeasesNothingAndEnds(t *testing.T) {
	runGateway(t, 4, func(t *testing.T, g *gateway) {
		g.startCache()
		require.EqualValues(t, 4, g.open.Load())
		require.Zero(t, g.consumers())

		done := g.startWork()
		require.EqualValues(t, 1, g.consumers())
		g.publish(2)
		require.Len(t, <-done, 1)

		g.publish(3)
		synctest.Wait()
		require.Zero(t, g.consumers(), "nobody holds the job")
		time.Sleep(6 * time.Second)
		require.Zero(t, g.open.Load())
		require.Len(t, g.work(0), 1)
	})
}

func TestAnIdleStatusCacheDoesNotDelayOtherConsumers(t *testing.T) {
	runGateway(t, 4, func(t *testing.T, g *gateway) {
		g.startCache()
		g.receiver = &lease.Receiver{Log: g.receiver.Log} // another process, which each partition notifies after the cache
		done := g.startWork()
		g.publish(1)
		synctest.Wait()
		require.Len(t, done, 1)
	})
}

func TestEachWaitingReceiveGetsOneJobOfABurst(t *testing.T) {
	runGateway(t, 4, func(t *testing.T, g *gateway) {
		g.startCache()
		var workers []<-chan []lease.Receipt
		for range 20 {
			workers = append(workers, g.startWork())
		}
		for i := range workers {
			g.publish(i % 2)
		}
		for _, done := range workers {
			require.Len(t, <-done, 1)
		}
	})
}

func TestAReceiveWithoutAWaitFindsTheJobThatWasJustPublished(t *testing.T) {
	runGateway(t, 12, func(t *testing.T, g *gateway) {
		g.startCache()
		for i := range 50 {
			g.publish(i % 12)
			require.Len(t, g.work(0), 1)
		}
	})
}

func TestAReceiveWithoutAWaitFindsAJobWhoseStatusIsLate(t *testing.T) {
	runGateway(t, 4, func(t *testing.T, g *gateway) {
		g.startCache()
		g.conn.Load().delay.Store(int64(time.Second))
		g.enter(1)
		g.publish(2)
		require.Len(t, g.work(0), 1)
	})
}

func TestAWaitingReceiveOfAnotherUserTakesOverFromTheStatusCache(t *testing.T) {
	for partition := range 4 { // it has subscribed to one of them already
		runGateway(t, 4, func(t *testing.T, g *gateway) {
			g.startCache()
			ofCache := g.conn.Load()
			g.enter(1)
			done := g.startWork()
			require.NoError(t, ofCache.Close())
			synctest.Wait()
			g.publish(partition)
			synctest.Wait()
			require.Len(t, done, 1)
			require.Len(t, <-done, 1)
		})
	}
}

func TestAWaitingReceiveOutlastsTheConnectionOfTheStatusCache(t *testing.T) {
	runGateway(t, 4, func(t *testing.T, g *gateway) {
		g.startCache()
		done := g.startWork()
		require.NoError(t, g.conn.Load().Close())
		time.Sleep(2 * time.Second)
		g.publish(3)
		require.Len(t, <-done, 1)
	})
}

func TestAStatusCacheOfADeletedQueueHidesNoJobOfItsSuccessor(t *testing.T) {
	runGateway(t, 4, func(t *testing.T, g *gateway) {
		g.publish(0)
		g.publish(0)
		g.publish(0)
		g.work(0)
		g.work(0)
		synctest.Wait()
		_, err := g.session.Ask(t.Context(), protocol.OpSubscriptionDelete, 0, jobs.Topic, &protocol.SubscriptionName{Name: jobs.Name})
		require.NoError(t, err)
		g.createQueue()
		for range 3 {
			require.Len(t, g.work(time.Minute), 1)
		}
		done := g.startWork()
		g.publish(3)
		require.Len(t, <-done, 1)
	})
}

// A busy TypeScript worker asks for 250 ms, and a little of that has passed when its receive begins.
func TestTheShortestWaitOfAWorkerReliesOnTheStatusCache(t *testing.T) {
	runGateway(t, 64, func(t *testing.T, g *gateway) {
		g.startCache()
		before := g.frames.Load()
		require.Empty(t, g.work(249*time.Millisecond))
		synctest.Wait()
		require.EqualValues(t, 2, g.frames.Load()-before, "the start and the end of one subscription")
	})
}

func TestAStatusCacheIsNoConsumerInTheStatistics(t *testing.T) {
	runGateway(t, 4, func(t *testing.T, g *gateway) {
		requireConsumers := func(n int) {
			stats := protocol.Stats{Items: g.broker.Server.Stats()}
			require.EqualValues(t, n, stats.Get("queue_subscriptions"))
			require.EqualValues(t, n, g.broker.Server.Progress().Consumers)
		}
		g.startCache()
		requireConsumers(0)
		time.Sleep(6 * time.Second) // it ends
		done := g.startWork()
		requireConsumers(4)
		g.publish(0)
		require.Len(t, <-done, 1)
	})
}

// countedReceipts is a response that counts the messages that it has encoded.
type countedReceipts struct {
	receipts
	encoded int
	delay   time.Duration // of each Encode
}

func (r *countedReceipts) Encode(m lease.Message) lease.Receipt {
	time.Sleep(r.delay)
	r.encoded++
	return m.Receipt
}
