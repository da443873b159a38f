//go:build !skiplong

package server

import (
	"context"
	"log/slog"
	"net"
	"testing"

	"github.com/stretchr/testify/require"
)

// lone is a connection that nobody serves.
func lone(t *testing.T) *conn {
	near, far := net.Pipe()
	t.Cleanup(func() { near.Close(); far.Close() })
	return newConn(&Server{lifetime: context.Background(), log: slog.New(slog.DiscardHandler)}, near, 1)
}

func TestRequestWaitEndsWithItsConnection(t *testing.T) {
	c := lone(t)
	ctx, done := c.waitContext(&request{})
	require.NoError(t, ctx.Err())
	c.abort(nil)
	require.ErrorIs(t, ctx.Err(), context.Canceled)
	done()
	ctx, done = c.waitContext(&request{})
	require.ErrorIs(t, ctx.Err(), context.Canceled, "one that begins afterwards, too")
	done()
}

// TestDeliveryStartsOnlyAfterTheSubscribeResponse: a queue may wake a consumer that was not told
// yet that it is one.
func TestDeliveryStartsOnlyAfterTheSubscribeResponse(t *testing.T) {
	c := lone(t)
	c.out.owned = true // nobody starts a write loop
	s := &subscription{conn: c, id: 1, queue: &queueDelivery{}}
	s.wake()
	require.False(t, s.queued)
	s.start(0)
	require.True(t, s.queued)
}
