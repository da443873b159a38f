package clienttest_test

import (
	"context"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// queued makes a connection that was lent the messages a, b and c.
func queued(t *testing.T) (ctx context.Context, conn *wire.Conn, handle uint32, grants []protocol.Grant) {
	system.Test(t)
	m, err := clienttest.StartMemory(clienttest.MemoryOptions{})
	require.NoError(t, err)
	t.Cleanup(m.Close)
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	t.Cleanup(cancel)
	c, err := client.Open(ctx, m.Addr())
	require.NoError(t, err)
	p, err := c.NewProducer()
	require.NoError(t, err)
	for _, v := range []string{"a", "b", "c"} {
		_, err := p.Send(ctx, client.Message{Topic: "t", Value: []byte(v)})
		require.NoError(t, err)
	}
	require.NoError(t, p.Close(ctx))
	require.NoError(t, c.Close())

	peer := wire.NewPeer(ctx, wire.Config{Dial: new(net.Dialer).DialContext, DialTimeout: 10 * time.Second, Log: slog.New(slog.DiscardHandler)}, m.Addr())
	t.Cleanup(peer.Close)
	in := wire.NewInbox(1 << 20)
	conn, err = peer.Stream(ctx, in)
	require.NoError(t, err)
	opened, err := conn.Open(wire.NewCall(), "t", protocol.Open{}).AwaitOpened(ctx)
	require.NoError(t, err)
	ask := protocol.QueueSubscribe{Subscription: 1, Consumer: 1, Credit: 3, Spec: protocol.SubscriptionSpec{Name: "q", From: protocol.Start}}
	_, _, err = conn.Subscribe(protocol.OpQueueSubscribe, 1, opened.Handle, ask.AppendTo(nil)).Wait(ctx)
	require.NoError(t, err)
	for len(grants) < 3 {
		select {
		case <-in.Wake:
		case <-ctx.Done():
			require.FailNow(t, "nothing is lent")
		}
		pieces, err := in.Take(nil)
		require.NoError(t, err)
		for i := range pieces {
			if len(pieces[i].Table) > 0 {
				grants, err = protocol.DecodeGrants(grants, pieces[i].Table)
				require.NoError(t, err)
			}
			in.Done(&pieces[i])
		}
	}
	_, _, err = conn.Unsubscribe(wire.NewCall(), 1).Wait(ctx)
	require.NoError(t, err)
	return ctx, conn, opened.Handle, grants
}

func release(ctx context.Context, conn *wire.Conn, g protocol.Grant) error {
	m := protocol.Settle{Subscription: 1, Items: []protocol.SettleItem{{Verb: protocol.SettleRelease, Lease: g.Lease, Base: g.Base, Records: g.Records}}}
	answer, _, err := conn.Start(wire.NewCall(), protocol.OpSettle, 0, "", m.AppendTo(nil)).Wait(ctx)
	if err != nil {
		return err
	}
	var reply protocol.SettleReply
	if err := reply.Decode(answer); err != nil {
		return err
	}
	if len(reply.Refused) > 0 {
		return reply.Refused[0].Status
	}
	return nil
}

func TestMemoryTakesSettlesAfterUnsubscribeAsTheBrokerDoes(t *testing.T) {
	ctx, conn, handle, grants := queued(t)
	require.NoError(t, release(ctx, conn, grants[0]))
	require.ErrorIs(t, release(ctx, conn, grants[0]), protocol.LeaseLost)
	require.NoError(t, release(ctx, conn, grants[1]))
	_, _, err := conn.Start(wire.NewCall(), protocol.OpClose, handle, "", nil).Wait(ctx)
	require.NoError(t, err)
	require.ErrorIs(t, release(ctx, conn, grants[2]), protocol.UnknownSubscription)
}
