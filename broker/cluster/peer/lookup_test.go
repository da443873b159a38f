package peer

import (
	"context"
	"net"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestStreamsOfASessionNeedNoLookup(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const name = "b.example:7656"
		var dnsIsDown atomic.Bool
		p := startPair(t, func(a, b *Options, members []meta.Node) {
			dial, resolved := a.Dial, b.Addr
			a.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
				if addr == name && dnsIsDown.Load() {
					return nil, &net.DNSError{Err: "server misbehaving", Name: addr}
				}
				if addr == name {
					addr = resolved
				}
				return dial(ctx, addr)
			}
			// The name has another port than b's listener, so a reaches b only by looking it up.
			b.Addr, members[1].Peer = name, name
		})
		require.True(t, p.a.Up(2))

		dnsIsDown.Store(true)
		stream, err := p.a.Stream(t.Context(), 2)
		require.NoError(t, err)
		require.NoError(t, stream.Close())
	})
}
