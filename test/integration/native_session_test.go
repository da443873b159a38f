package integration

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestShutdownWaitsForBackgroundWork(t *testing.T) {
	within := func(limit time.Duration) func(*native.Sessions[int]) {
		return func(all *native.Sessions[int]) {
			ctx, cancel := context.WithTimeout(context.Background(), limit)
			defer cancel()
			all.Drain(ctx)
		}
	}
	for _, c := range []struct {
		stop func(*native.Sessions[int])
		want error
	}{{within(time.Minute), nil}, {within(time.Millisecond), protocol.ShuttingDown}, {(*native.Sessions[int]).Close, protocol.ShuttingDown}} {
		testenv.Run(t, func(t *testing.T) {
			b, all := testenv.Start(t), native.NewSessions[int](native.Options{Handles: 10, Subscriptions: 10})
			defer all.Close()
			s := all.Enter(0, func() native.Dial {
				return func(ctx context.Context) (net.Conn, error) { return b.Dial(ctx, "", "") }
			})
			result := make(chan error, 1)
			s.Go(func() {
				time.Sleep(time.Second)
				_, err := s.Inspect(context.Background(), "t", true)
				result <- err
			})
			s.Leave()
			c.stop(all)
			require.Len(t, result, 1)
			require.ErrorIs(t, <-result, c.want)
		})
	}
}
