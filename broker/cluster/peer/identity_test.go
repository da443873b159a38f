package peer

import (
	"context"
	"encoding/json"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// another starts a further process of node 1 on a host of its own. Its metadata has node 1 at recorded.
func (p *pair) another(t *testing.T, host int, recorded string, edit func(*Options)) *Net {
	l, err := p.fabric.Listen(host, "127.0.0.1:0")
	require.NoError(t, err)
	o := Options{Cluster: 7, Self: 1, Addr: l.Addr().String(), Secrets: secrets("secret", ""), Witness: new(witness),
		Dial: func(ctx context.Context, addr string) (net.Conn, error) { return p.fabric.Dial(ctx, host, addr) }}
	if edit != nil {
		edit(&o)
	}
	n := New(o)
	n.SetMembers([]meta.Node{{ID: 1, Peer: recorded}, p.members[1]})
	n.Start(l)
	t.Cleanup(n.Close)
	return n
}

// witness counts what processes with a witness have presented.
type witness struct{ presented atomic.Int32 }

func (*witness) Seen(meta.NodeID) json.RawMessage { return json.RawMessage("1") }

func (w *witness) Presented(_ meta.NodeID, _ string, seen json.RawMessage) {
	if seen != nil {
		w.presented.Add(1)
	}
}

func TestCopyIsRefusedAndChangesNothing(t *testing.T) {
	for name, c := range map[string]struct {
		edit  func(p *pair, o *Options)
		stops bool
	}{
		"own address":             {func(*pair, *Options) {}, true},
		"same advertised address": {func(p *pair, o *Options) { o.Addr = p.members[0].Peer }, true},
		"other auth":              {func(_ *pair, o *Options) { o.Auth = true }, false},
		"original out of reach":   {func(p *pair, _ *Options) { p.fabric.Cut(2, 0) }, false},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				var w witness
				p := startPair(t, func(_, b *Options, _ []meta.Node) { b.Witness = &w })
				original := make(chan string, 1)
				clone := p.another(t, 2, "", func(o *Options) {
					o.OnCopy = func(addr string) { original <- addr }
					c.edit(p, o)
				})
				testenv.Sleep(10 * time.Second)
				require.False(t, clone.Up(2))
				require.Zero(t, p.a.Stats().Downs+p.b.Stats().Downs)
				require.Zero(t, w.presented.Load())
				require.Equal(t, []string{p.members[0].Peer}, p.b.link(1).addrs())
				if c.stops {
					require.ErrorContains(t, clone.Why(2), "uses a copy of its data directory; stop the copy")
					require.Len(t, original, 1)
					require.Equal(t, p.members[0].Peer, <-original)
				}
			})
		})
	}
}

// The members may run a release that admits copies.
func TestCopyThatFindsTheOriginalDialsNoMember(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := startPair(t, nil)
		var stopped atomic.Bool
		p.another(t, 2, p.members[0].Peer, func(o *Options) {
			o.Seeds, o.OnCopy = []string{p.members[1].Peer}, func(string) { stopped.Store(true) }
			o.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
				if addr != p.members[0].Peer {
					t.Error("the copy dialed", addr)
				}
				return p.fabric.Dial(ctx, 2, addr)
			}
		})
		testenv.Sleep(time.Second)
		require.True(t, stopped.Load())
	})
}

func TestCopyStaysRefusedWhileTheOriginalRestarts(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := startPair(t, nil)
		p.fabric.Cut(2, 0) // so that the copy does not stop by itself
		clone := p.another(t, 2, "", nil)
		testenv.Sleep(5 * time.Second)
		p.a.Close()
		testenv.Sleep(2 * copyMemory)
		require.False(t, clone.Up(2) || p.b.Up(1))
		restarted := p.another(t, 0, "", nil)
		testenv.Sleep(time.Second)
		require.True(t, restarted.Up(2) && p.b.Up(1))
		require.False(t, clone.Up(2))
	})
}

func TestCopyIsRefusedWhileTheOriginalCanOnlyDialOut(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := startPair(t, func(a, _ *Options, members []meta.Node) { a.Addr, members[0].Peer = "127.0.0.1:1", "127.0.0.1:1" })
		clone := p.another(t, 2, "", nil)
		testenv.Sleep(10 * time.Second)
		require.ErrorContains(t, clone.Why(2), "another process of member")
		require.Zero(t, p.a.Stats().Downs)
	})
}

func TestSeedThatIsACopyIsNotDialed(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const seed = "127.0.0.1:2"
		var target atomic.Value
		target.Store(seed)
		p := startPair(t, func(_, b *Options, _ []meta.Node) {
			dial := b.Dial
			b.Seeds, b.Dial = []string{seed}, func(ctx context.Context, addr string) (net.Conn, error) {
				if addr == seed {
					addr = target.Load().(string)
				}
				return dial(ctx, addr)
			}
		})
		p.fabric.Cut(2, 0)
		target.Store(p.another(t, 2, "", nil).options.Addr)
		testenv.Sleep(5 * time.Second)
		require.Equal(t, []string{p.members[0].Peer}, p.b.link(1).addrs())
	})
}

func TestMovedNodeIsFound(t *testing.T) {
	for name, powerCut := range map[string]bool{"after kill": false, "with half-open connections": true} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				p := startPair(t, nil)
				if powerCut {
					for _, host := range []int{1, 2} {
						p.fabric.Cut(0, host)
						p.fabric.Cut(host, 0)
					}
				}
				p.a.Close()
				moved := p.another(t, 2, p.members[0].Peer, func(o *Options) { o.OnCopy = func(string) { t.Error("taken for a copy") } })
				testenv.Sleep(2*searchTimeout + time.Second/2)
				require.True(t, moved.Up(2) && p.b.Up(1))
			})
		})
	}
}

func TestSilentAddressDoesNotDelayTheNext(t *testing.T) {
	const silent = "127.0.0.1:2"
	hang := func(o *Options) {
		dial := o.Dial
		o.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			if addr == silent {
				<-ctx.Done()
			}
			return dial(ctx, addr)
		}
	}
	testenv.Run(t, func(t *testing.T) {
		p := startPair(t, func(a, b *Options, _ []meta.Node) { b.Addr = silent; hang(a) })
		p.fabric.Drop(1)
		testenv.Sleep(time.Second)
		require.Equal(t, silent, p.a.link(2).addrs()[0])
		require.True(t, p.a.Up(2))

		began := time.Now()
		_, err := join(t, Options{Self: 9, Dial: p.a.options.Dial, Secrets: p.a.options.Secrets}, silent, p.members[1].Peer)
		require.NoError(t, err)
		require.Less(t, time.Since(began), time.Second)
	})
}

func TestEveryStepOfASecretRotationConnects(t *testing.T) {
	steps := [][2]string{{"old", ""}, {"old", "new"}, {"new", "old"}, {"new", ""}}
	for i, x := range steps {
		for j, y := range steps {
			testenv.Run(t, func(t *testing.T) {
				var mu sync.Mutex
				current := y
				p := startPair(t, func(a, b *Options, _ []meta.Node) {
					a.Secrets, b.Secrets = secrets(x[0], x[1]), func() Secrets {
						mu.Lock()
						defer mu.Unlock()
						return secrets(current[0], current[1])()
					}
				})
				shared := i+j != 3 || i*j != 0
				require.Equal(t, shared, p.a.Up(2) && p.b.Up(1), "%v and %v", x, y)
				o := Options{Self: 9, Dial: p.a.options.Dial, Secrets: p.a.options.Secrets}
				_, err := join(t, o, p.members[1].Peer)
				require.Equal(t, shared, err == nil)

				mu.Lock()
				current = [2]string{"other", ""}
				mu.Unlock()
				_, err = join(t, o, p.members[1].Peer)
				require.ErrorIs(t, err, protocol.Unauthenticated, "two nodes without a second secret share none")
			})
		}
	}
}
