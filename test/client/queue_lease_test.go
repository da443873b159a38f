package client_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
)

// leasedTogether receives two messages of one grant. next returns the following delivery.
func leasedTogether(t *testing.T, options ...client.QueueOption) (a, b *client.Delivery, next func() *client.Delivery) {
	cl := open(t, testenv.Start(t).Addr())
	topicOf(t, cl, 1)
	share(t, cl, 1, 2)
	q, err := cl.Queue("t", "q", append(options, client.Prefetch(2))...)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	deliveries := make(chan *client.Delivery, 16)
	go func() {
		defer close(deliveries)
		for d, err := range q.Deliveries(ctx) {
			if err == nil {
				deliveries <- d
			}
		}
	}()
	t.Cleanup(func() {
		cancel()
		for range deliveries {
		}
	})
	next = func() *client.Delivery {
		select {
		case d := <-deliveries:
			return d
		case <-time.After(45 * time.Second):
			require.FailNow(t, "no message was delivered again")
			return nil
		}
	}
	return next(), next(), next
}

func TestLeaseShorteningAffectsOneDelivery(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		a, b, next := leasedTogether(t, client.AutoExtend(0))
		require.NoError(t, a.Extend(t.Context(), time.Second))
		again := next()
		require.Equal(t, a.Offset, again.Offset)
		require.ErrorIs(t, a.Extend(t.Context(), 0), protocol.LeaseLost)
		require.ErrorIs(t, a.Ack(t.Context()), protocol.LeaseLost)
		require.NoError(t, b.Ack(t.Context()))
		require.NoError(t, again.Ack(t.Context()))
	})
}

func TestLeaseExtensionAffectsOneDelivery(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		a, b, next := leasedTogether(t, client.AutoExtend(0))
		require.NoError(t, a.Extend(t.Context(), time.Hour))
		again := next()
		require.Equal(t, b.Offset, again.Offset)
		require.NoError(t, again.Ack(t.Context()))
		testenv.Sleep(5 * time.Minute)
		require.NoError(t, a.Ack(t.Context()))
	})
}

func TestAutoExtendKeepsOnlyTheDeliveriesInUse(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		a, b, next := leasedTogether(t)
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		require.ErrorIs(t, b.Ack(ended), context.Canceled) // nobody repeats it
		again := next()
		require.Equal(t, b.Offset, again.Offset)
		require.NoError(t, again.Ack(t.Context()))
		testenv.Sleep(5 * time.Minute)
		require.NoError(t, a.Ack(t.Context()))
	})
}

func TestALaterAttemptReplacesOnlyTheDeliveryOfItsOwnPartition(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		_, c := dial(t, s)
		r := startConsuming(t, s, queue(t, c, client.Prefetch(4)))
		conn := s.Greet()
		for range 3 { // one for the number of partitions, and one for each
			conn.Open(2)
		}
		var subscriptions [2]uint32
		for i := range subscriptions {
			subscriptions[i] = conn.Consume(protocol.QueueSubscribeReply{Generation: 1, VisibilityMillis: visible}).Subscription
		}
		var first [2]*client.Delivery
		for partition, subscription := range subscriptions {
			conn.Lease(subscription, []protocol.Grant{grant(7, 0, 1, 1)}, clienttest.Stored(0, "a"))
			first[partition] = r.delivery(t)
			require.EqualValues(t, partition, first[partition].Partition)
		}

		conn.Lease(subscriptions[1], []protocol.Grant{grant(8, 0, 1, 2)}, clienttest.Stored(0, "a"))
		require.EqualValues(t, 2, r.delivery(t).Attempt)

		require.ErrorIs(t, first[1].Extend(t.Context(), 0), protocol.LeaseLost)
		extended := during(t, func() error { return first[0].Extend(t.Context(), 0) })
		require.Equal(t, protocol.SettleExtend, conn.Settle().Items[0].Verb)
		require.NoError(t, extended())
	})
}
