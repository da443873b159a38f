package client_test

import (
	"context"
	"errors"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// late is a dialer whose broker comes up at the n-th attempt.
func late(n int) (client.Option, *int) {
	attempts := new(int)
	return client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
		if *attempts++; *attempts < n {
			return nil, syscall.ECONNREFUSED
		}
		return memnet.Dial(ctx, network, addr)
	}), attempts
}

func TestOpenWaitsForABrokerThatIsNotUpYet(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		dialer, attempts := late(4)
		c, err := client.Open(within(t), b.Addr(), dialer, client.WaitForBroker(patience))
		require.NoError(t, err)
		require.GreaterOrEqual(t, *attempts, 4)
		require.NoError(t, c.Close())

		dialer, attempts = late(4)
		_, err = client.Open(within(t), b.Addr(), dialer)
		require.ErrorIs(t, err, syscall.ECONNREFUSED, "it is not asked to wait")
		require.Equal(t, 1, *attempts)

		dialer, _ = late(1 << 30)
		_, err = client.Open(within(t), b.Addr(), dialer, client.WaitForBroker(time.Minute))
		require.ErrorIs(t, err, syscall.ECONNREFUSED, "why, and not that time is over")
		ctx, cancel := context.WithCancel(context.Background())
		_, err = client.Open(ctx, b.Addr(), client.Dialer(func(context.Context, string, string) (net.Conn, error) {
			cancel()
			return nil, errors.New("down")
		}), client.WaitForBroker(patience))
		require.ErrorContains(t, err, "down")
		_, err = client.Open(within(t), b.Addr(), onMemnet, client.WaitForBroker(-1))
		require.ErrorIs(t, err, protocol.BadRequest)
	})
}
