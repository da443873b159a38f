package peer

import (
	"context"
	"net"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/test/testenv"
)

// startUnresolvable starts a pair in which b advertises a name that a cannot look up. edit may change b's options.
func startUnresolvable(t *testing.T, edit func(b *Options)) *pair {
	return startPair(t, func(a, b *Options, members []meta.Node) {
		_, port, err := net.SplitHostPort(b.Addr)
		require.NoError(t, err)
		b.Addr = net.JoinHostPort("b.example", port)
		members[1].Peer = b.Addr
		edit(b)
	})
}

func TestNodeIsDialedAtTheAddressFromWhichItConnected(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := startUnresolvable(t, func(*Options) {})
		require.True(t, p.a.Up(2) && p.b.Up(1))
		stream, err := p.a.Stream(t.Context(), 2)
		require.NoError(t, err)
		require.NoError(t, stream.Close())

		testenv.Sleep(RecentLife)
		require.Empty(t, p.a.options.Recent.All())
		require.True(t, p.a.Up(2), "a session outlives the address")
	})
}

// translated is a connection whose source address is changed on the way.
type translated struct {
	net.Conn
	local net.Addr
}

func (c translated) LocalAddr() net.Addr { return c.local }

func TestAddressIsLearnedOnlyFromAnAuthenticatedDirectConnection(t *testing.T) {
	dialFrom := func(local net.Addr) func(*Options) {
		return func(b *Options) {
			dial := b.Dial
			b.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
				nc, err := dial(ctx, addr)
				return translated{nc, local}, err
			}
		}
	}
	for name, edit := range map[string]func(*Options){
		"another secret":                   func(b *Options) { b.Secrets = secrets("other", "") },
		"another cluster":                  func(b *Options) { b.Cluster++ },
		"no member":                        func(b *Options) { b.Self = 9 },
		"behind NAT":                       dialFrom(net.TCPAddrFromAddrPort(netip.MustParseAddrPort("10.0.0.9:1"))),
		"no address in HELLO, as in 0.8.0": dialFrom(&net.UnixAddr{}),
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				p := startUnresolvable(t, edit)
				require.Empty(t, p.a.options.Recent.All())
				require.False(t, p.a.Up(2))
			})
		})
	}
}
