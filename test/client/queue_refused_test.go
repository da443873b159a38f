package client_test

import (
	"context"
	"math"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
)

// Nobody repeats these settlements. The message must return after the visibility, not after AutoExtend.
func TestSettleRefusalLeadsToRedelivery(t *testing.T) {
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	out := client.Message{Topic: "out"}
	async := func(ctx context.Context, _ *client.Producer, d *client.Delivery) error {
		return d.AckAsync(func(err error) { assert.ErrorIs(t, err, protocol.Denied) })
	}
	for name, c := range map[string]struct {
		work    bool
		refused string
		settle  func(context.Context, *client.Producer, *client.Delivery) error
		want    error
	}{
		"AckAsync in Work": {true, "SETTLE", async, nil},
		"AckAsync":         {false, "SETTLE", async, nil},
		"Ack": {false, "SETTLE", func(ctx context.Context, _ *client.Producer, d *client.Delivery) error {
			return d.Ack(ctx)
		}, protocol.Denied},
		"Ack with an ended context": {false, "", func(_ context.Context, _ *client.Producer, d *client.Delivery) error {
			return d.Ack(ended)
		}, context.Canceled},
		"AckAndSend": {false, "PRODUCE", func(ctx context.Context, p *client.Producer, d *client.Delivery) error {
			return d.AckAndSend(ctx, p, out)
		}, protocol.Denied},
		"AckAndSendAtomic": {false, "TRANSACT", func(ctx context.Context, p *client.Producer, d *client.Delivery) error {
			return d.AckAndSendAtomic(ctx, p, out)
		}, protocol.Denied},
		"AckAndSendAtomic with an ended context": {false, "", func(_ context.Context, p *client.Producer, d *client.Delivery) error {
			return d.AckAndSendAtomic(ended, p, out)
		}, context.Canceled},
	} {
		runSubtest(t, name, func(t *testing.T) {
			var slowed atomic.Bool
			b, cl, q := oneJob(t, brokertest.Options{Server: func(o *server.Options) {
				refuse := o.Refuse
				o.Refuse = func(verb string) error {
					if verb == "SETTLE" && !slowed.Swap(true) {
						<-time.After(time.Millisecond) // so that a handler returns first
					}
					return refuse(verb)
				}
			}})
			p := producer(t, cl)
			if c.refused != "" {
				b.Fail(c.refused, 1, protocol.Denied)
			}
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
			defer cancel()
			var attempts []int
			handle := func(_ context.Context, d *client.Delivery) error {
				attempts = append(attempts, d.Attempt)
				if d.Attempt == 1 {
					assert.ErrorIs(t, c.settle(t.Context(), p, d), c.want)
					return nil
				}
				defer cancel()
				return d.Ack(t.Context())
			}
			if c.work {
				require.NoError(t, q.Work(ctx, 1, handle))
			} else {
				for d, err := range q.Deliveries(ctx) {
					if ctx.Err() == nil {
						require.NoError(t, err)
						require.NoError(t, handle(ctx, d))
					}
				}
			}
			require.Equal(t, []int{1, 2}, attempts)
		})
	}
}

// oneJob starts a broker with a queue that has one message.
func oneJob(t *testing.T, options ...brokertest.Options) (*brokertest.Broker, *client.Client, *client.Queue) {
	b := testenv.Start(t, options...)
	cl := open(t, b.Addr())
	topicOf(t, cl, 1)
	share(t, cl, 1, 1)
	q, err := cl.Queue("t", "q")
	require.NoError(t, err)
	return b, cl, q
}

func TestSettleRefusalKeepsTheLeaseOfARunningHandler(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, _, q := oneJob(t)
		b.Fail("SETTLE", 1, protocol.NoSpace)
		ctx, cancel := context.WithCancel(t.Context())
		require.NoError(t, q.Work(ctx, 1, func(ctx context.Context, d *client.Delivery) error {
			defer cancel()
			assert.ErrorIs(t, d.Ack(ctx), protocol.NoSpace)
			<-time.After(2 * time.Minute)
			assert.NoError(t, d.Ack(ctx))
			return nil
		}))
	})
}

func TestSettleRetriesKeepTheLease(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, cl, q := oneJob(t)
		p := producer(t, cl)
		const refusals = 10
		b.Fail("TRANSACT", refusals, protocol.Denied)
		for d, err := range q.Deliveries(t.Context()) {
			require.NoError(t, err)
			for range refusals {
				require.ErrorIs(t, d.AckAndSendAtomic(t.Context(), p, client.Message{Topic: "out"}), protocol.Denied)
				testenv.Sleep(14 * time.Second)
			}
			require.NoError(t, d.AckAndSendAtomic(t.Context(), p, client.Message{Topic: "out"}))
			break
		}
	})
}

func TestAckAndSendRetryKeepsItsLeaseWhileItPublishes(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, cl, q := oneJob(t)
		p := producer(t, cl, client.DeliveryTimeout(time.Hour))
		for d, err := range q.Deliveries(t.Context()) {
			require.NoError(t, err)
			b.Fail("PRODUCE", 1, protocol.Denied)
			require.ErrorIs(t, d.AckAndSend(t.Context(), p, client.Message{Topic: "out"}), protocol.Denied)
			b.Fail("PRODUCE", math.MaxInt, protocol.Throttled)
			time.AfterFunc(2*time.Minute, func() { b.Fail("PRODUCE", 0, protocol.Throttled) })
			require.NoError(t, d.AckAndSend(t.Context(), p, client.Message{Topic: "out"}))
			break
		}
	})
}

func TestSettleRefusalAfterALostLeaseEndsTheDelivery(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		lost := make(chan string, 1)
		conn, m, r := consume(t, listenScript(t), client.AutoExtend(0),
			client.WithQueueHooks(client.QueueHooks{LeaseLost: func(d *client.Delivery, _ error) { lost <- d.String() }}))
		conn.Lease(m.Subscription, []protocol.Grant{grant(7, 3, 1, 1)}, clienttest.Stored(3, "v"))
		d := r.delivery(t)
		testenv.Sleep(time.Until(d.Deadline()) - time.Second)
		acked := make(chan error, 1)
		require.NoError(t, d.AckAsync(func(err error) { acked <- err }))
		_, request := conn.AwaitSettle()
		testenv.Sleep(5 * time.Second)
		conn.Refuse(request, &protocol.Error{Code: protocol.Denied})
		err := <-acked
		require.ErrorIs(t, err, protocol.Denied)
		require.ErrorIs(t, err, protocol.LeaseLost)
		require.ErrorIs(t, d.AckAsync(nil), client.ErrSettled)
		require.Equal(t, "t/0@3", <-lost)
	})
}
