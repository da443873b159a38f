package client_test

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

func TestOpenSkipsDeadAndFrozenAddresses(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		frozen, err := memnet.Listen("127.0.0.1:0") // never accepts
		require.NoError(t, err)
		defer frozen.Close()
		var connected string
		c, err := client.Open(t.Context(), "127.0.0.1:1, "+frozen.Addr().String()+","+b.Addr(), client.Dialer(memnet.Dial),
			client.WithHooks(client.Hooks{Connected: func(addr string) { connected = addr }}))
		require.NoError(t, err)
		require.Equal(t, b.Addr(), connected)
		require.NoError(t, c.Close())
	})
}

func TestFailoversInARowDoNotRaiseTheBackoff(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		pauses := make(chan time.Duration, 100)
		c, err := client.Open(t.Context(), b.Addr()+",127.0.0.1:1", client.Dialer(memnet.Dial),
			client.WithHooks(client.Hooks{Disconnected: func(_ string, _ error, retryIn time.Duration) { pauses <- retryIn }}))
		require.NoError(t, err)
		defer c.Close()
		for range 4 {
			testenv.Sleep(200 * time.Millisecond)
			for len(pauses) > 0 {
				<-pauses
			}
			b.Stop()
			b.Resume()
			require.LessOrEqual(t, <-pauses, 20*time.Millisecond)
			_, err = c.Stats(t.Context())
			require.NoError(t, err)
		}
	})
}

// slowToClose keeps a failed connection in use for a second.
type slowToClose struct{ net.Conn }

func (c slowToClose) Close() error {
	<-time.After(time.Second)
	return c.Conn.Close()
}

func TestFailoverRetriesAnUnsentRequest(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := open(t, b.Addr(), client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			nc, err := memnet.Dial(ctx, network, addr)
			return slowToClose{nc}, err
		}))
		b.DropConnections()
		synctest.Wait()
		_, err := c.CreateTopic(t.Context(), "orders", nil, false)
		require.NoError(t, err)
	})
}

func TestOpenChecksEveryAddress(t *testing.T) {
	for _, list := range []string{"a:1,b", ","} {
		_, err := client.Open(t.Context(), list)
		require.ErrorIs(t, err, client.ErrAddr, list)
	}
}

func TestFailoverRefusesAnUnrelatedBroker(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		a, other := testenv.Start(t), testenv.Start(t)
		c, err := client.Open(t.Context(), a.Addr()+","+other.Addr(), client.Dialer(memnet.Dial))
		require.NoError(t, err)
		defer c.Close()
		a.Stop()
		_, err = c.Stats(t.Context())
		require.ErrorContains(t, err, "not in the same cluster as "+a.Addr())

		a.Resume()
		_, err = c.Stats(t.Context())
		require.NoError(t, err)
	})
}
