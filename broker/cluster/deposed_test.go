package cluster_test

import (
	"context"
	"iter"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// takeTen returns ten deliveries, which stay leased until stop is called.
func takeTen(t *testing.T, cl *client.Client) (deliveries []*client.Delivery, stop func()) {
	q, err := cl.Queue("jobs", "work", client.Prefetch(10))
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	next, end := iter.Pull2(q.Deliveries(ctx))
	for offset := range uint64(10) {
		d, err, _ := next()
		require.NoError(t, err)
		require.Equal(t, offset, d.Offset)
		deliveries = append(deliveries, d)
	}
	return deliveries, func() { cancel(); end() }
}

// A leader that is cut off leases messages, and the next leader, which never learns of that, leases them again.
func TestLeaseOfADeposedLeaderSettlesNothing(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		publish(t, c.Client(), "jobs", 0, 10)
		_, err := c.Client().CreateSubscription(t.Context(), "jobs", protocol.SubscriptionSpec{Name: "work"}, false)
		require.NoError(t, err)
		c.Settle()
		old := c.Leader("jobs", 0)
		other, leasedAgain := c.Others(old)[0], make(chan struct{})
		cl, err := client.Open(t.Context(), old.Addr+","+other.Addr, client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			if addr != old.Addr {
				select {
				case <-leasedAgain:
				case <-ctx.Done():
					return nil, ctx.Err()
				}
			}
			return c.Dial(ctx, network, addr)
		}))
		require.NoError(t, err)
		defer cl.Close()

		old.Isolate()
		stale, stopStale := takeTen(t, cl)
		defer stopStale()
		old.Kill()
		c.Leader("jobs", 0)
		fresh, stopFresh := takeTen(t, other.Client())
		defer stopFresh()
		close(leasedAgain)
		require.ErrorIs(t, stale[9].Ack(t.Context()), protocol.LeaseLost)
		for _, d := range fresh {
			require.Equal(t, 1, d.Attempt, "the first lease was never committed")
			require.NoError(t, d.Ack(t.Context()))
		}
	})
}
