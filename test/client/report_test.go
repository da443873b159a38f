package client_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

func TestWorkReportsFailedHandlersWithTheirVerdict(t *testing.T) {
	boom := errors.New("boom")
	for name, c := range map[string]struct {
		h       handler
		verdict protocol.SettleVerb
		log     []string // nil = nothing, and no hook
	}{
		"nil":     {h: func(context.Context, *client.Delivery) error { return nil }},
		"release": {h: func(context.Context, *client.Delivery) error { return client.Release(boom) }},
		"settled": {h: func(_ context.Context, d *client.Delivery) error { return errors.Join(d.NackAsync("why", nil), boom) }},
		"error":   {func(context.Context, *client.Delivery) error { return boom }, protocol.SettleNack, []string{"level=WARN", "verdict=nack", "reason=boom"}},
		"dead":    {func(context.Context, *client.Delivery) error { return client.Dead(boom) }, protocol.SettleDead, []string{"level=WARN", "verdict=dead", "reason=boom"}},
		"panic":   {func(context.Context, *client.Delivery) error { explode(); return nil }, protocol.SettleNack, []string{"level=ERROR", "out of cheese", "client_test.explode"}},
		"panic behind a settle": {func(_ context.Context, d *client.Delivery) error {
			if err := d.AckAsync(nil); err == nil {
				explode()
			}
			return nil
		}, 0, []string{"level=ERROR", "out of cheese"}},
	} {
		runSubtest(t, name, func(t *testing.T) {
			s := listenScript(t)
			var log system.Output
			_, cl := dial(t, s, client.Logger(slog.New(slog.NewTextHandler(&log, nil))))
			var told []string
			q := queue(t, cl, client.QueuePartition(0), client.WithQueueHooks(client.QueueHooks{Failed: func(d *client.Delivery, err error, verdict protocol.SettleVerb) {
				var panicked *client.PanicError
				told = append(told, fmt.Sprint(d, " ", d.Deadline().IsZero(), " ", uint8(verdict), " ", errors.As(err, &panicked))) // Deadline takes the lock
			}}))
			ctx, cancel := context.WithCancel(context.Background())
			defer cancel()
			wait := during(t, func() error { return q.Work(ctx, 1, c.h) })
			conn, m := lend(s, 0)
			conn.Lease(m.Subscription, []protocol.Grant{grant(7, 3, 1, 2)}, clienttest.Stored(3, "v"))
			conn.Settle()
			cancel()
			conn.LetLeave()
			require.NoError(t, wait())
			if c.log == nil {
				require.Empty(t, told)
				require.NotContains(t, log.String(), "handler")
				return
			}
			require.Equal(t, []string{fmt.Sprint("t/0@3 false ", uint8(c.verdict), " ", c.log[0] == "level=ERROR")}, told)
			for _, part := range append(c.log, "topic=t", "partition=0", "offset=3", "attempt=2") {
				require.Contains(t, log.String(), part)
			}
		})
	}
}

// TestWorkGetsNoRedeliveriesWhileDraining: one handler is slow when Work is told to end, another one
// gives its message back, and so does the client with what no handler saw. All of that goes to
// other consumers, without a bounce to the consumer that drains.
func TestWorkGetsNoRedeliveriesWhileDraining(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := open(t, b.Addr())
		const n = 20
		fill(t, c, n)
		ctx, cancel := context.WithCancel(within(t))
		defer cancel()
		begun, release, slow := make(chan struct{}, 2), make(chan struct{}), make(chan struct{})
		wait := during(t, func() error {
			return queue(t, c, client.Prefetch(n), client.Holder("drains")).Work(ctx, 2, func(_ context.Context, d *client.Delivery) error {
				begun <- struct{}{}
				if d.Offset == 0 {
					<-slow
					return nil
				}
				<-release
				return client.Release(nil)
			})
		})
		<-begun
		<-begun
		synctest.Wait()
		require.EqualValues(t, n, subscriptionOf(t, c, "t").Leased)
		cancel()
		ready := func(n uint64) {
			synctest.Wait()
			require.Equal(t, n, subscriptionOf(t, c, "t").Ready, "given back, and nobody else is there")
		}
		ready(n - 2)
		close(release)
		ready(n - 1)
		close(slow)
		require.NoError(t, wait())
		seen := 1
		for d, err := range queue(t, c, client.Holder("other")).Deliveries(within(t)) {
			require.NoError(t, err)
			require.Equal(t, 1, d.Attempt)
			require.NoError(t, d.Ack(within(t)))
			if seen++; seen == n {
				break
			}
		}
		for offset := range uint64(n) {
			var holders []string
			for e, err := range c.Trace(within(t), "t", protocol.Trace{Kind: protocol.TraceOffset, Offset: offset}) {
				require.NoError(t, err)
				if e.Kind == protocol.TraceDelivered {
					holders = append(holders, e.Actor)
				}
			}
			want := []string{"drains", "other"}
			if offset == 0 {
				want = want[:1]
			}
			require.Equal(t, want, holders, "message %d", offset)
		}
	})
}

// TestLeasesWithoutAutoExtendAreConfirmedAfterAReconnect: the broker keeps what a lost connection
// had for some seconds only; the time that such a lease still had is asked for, not more.
func TestLeasesWithoutAutoExtendAreConfirmedAfterAReconnect(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, m, r := consume(t, s, client.AutoExtend(0))
		conn.Lease(m.Subscription, []protocol.Grant{grant(7, 0, 1, 1), grant(8, 5, 1, 1)}, clienttest.Stored(0, "a"), clienttest.Stored(5, "b"))
		d := r.delivery(t)
		r.delivery(t)
		before := d.Deadline()
		conn.Drop()
		conn, _ = lend(s, 2)
		said := conn.Settle()
		require.Len(t, said.Items, 2)
		for i, it := range said.Items {
			require.Equal(t, protocol.SettleExtend, it.Verb)
			require.Equal(t, uint64(7+i), it.Lease)
			require.Positive(t, it.Millis)
			require.LessOrEqual(t, it.Millis, uint32(visible))
		}
		require.WithinDuration(t, before, d.Deadline(), time.Second)
	})
}

// TestSettleOfUnknownOutcomeIsNotReportedAsALostLease: it was sent, the connection ended, and sent
// again it finds no lease.
func TestSettleOfUnknownOutcomeIsNotReportedAsALostLease(t *testing.T) {
	for _, wait := range []bool{true, false} {
		runSubtest(t, fmt.Sprint("wait=", wait), func(t *testing.T) {
			s := listenScript(t)
			lost := make(chan string, 10)
			conn, m, r := consume(t, s, client.WithQueueHooks(client.QueueHooks{LeaseLost: func(d *client.Delivery, err error) { lost <- d.String() }}))
			conn.Lease(m.Subscription, []protocol.Grant{grant(7, 0, 1, 1), grant(8, 5, 1, 1)}, clienttest.Stored(0, "a"), clienttest.Stored(5, "b"))
			d, other := r.delivery(t), r.delivery(t)
			var acked func() error
			if wait {
				acked = during(t, func() error { return d.Ack(context.Background()) })
			} else {
				require.NoError(t, d.AckAsync(nil))
			}
			conn.AwaitSettle() // and no answer
			conn.Drop()
			conn, _ = lend(s, 2)
			said := conn.Settle(protocol.SettleRefusal{Item: 0, Status: protocol.LeaseLost})
			require.Equal(t, protocol.SettleAck, said.Items[0].Verb)
			refuseReclaims(t, conn, 1)
			if wait {
				err := acked()
				require.ErrorIs(t, err, protocol.UnknownOutcome)
				require.ErrorIs(t, err, protocol.LeaseLost)
			}
			acked = during(t, func() error { return other.Ack(context.Background()) }) // a lease that is lost for sure
			conn.Settle(protocol.SettleRefusal{Item: 0, Status: protocol.LeaseLost})
			require.ErrorIs(t, acked(), protocol.LeaseLost)
			require.Equal(t, "t/0@5", <-lost, "the other one was told of, this one was not")
		})
	}
}

func TestQueueOptionsReportAllErrors(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		_, c := dial(t, s)
		_, err := c.Queue("t", "g", client.Visibility(time.Millisecond), client.MaxAttempts(1000), client.RetryBackoff(-1, 100*time.Hour), client.DeadLetters("no/topic"))
		for _, part := range []string{"visibility", "max_attempts", "backoff_min", "backoff_max", "no/topic"} {
			require.ErrorContains(t, err, part)
		}
		_, err = c.CreateSubscription(within(t), "t", protocol.SubscriptionSpec{Name: "g", Settings: protocol.SubscriptionSettings{
			{ID: protocol.SettingVisibility, Value: 1}, {ID: protocol.SettingMaxAttempts, Value: 1000}}}, true)
		require.ErrorContains(t, err, "visibility")
		require.ErrorContains(t, err, "max_attempts")
	})
}
