package peer

import (
	"bytes"
	"context"
	"io"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/nodeop"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// rerouted is the virtual time after which every node has chosen its route.
const rerouted = 6 * time.Second

// mesh is nodes 1 and up, on the hosts with those numbers. They echo calls and streams.
type mesh struct {
	memnet.Fabric
	nodes map[meta.NodeID]*Net

	rejects, smallMTU atomic.Bool // faults of what node 1 dials to node 2
	leaked            atomic.Bool // node 3 has written the word "private" to a connection that it dialed
	late              atomic.Bool // a call or a stream has delivered the word "abandoned"
}

// Write takes what calls and streams have delivered.
func (m *mesh) Write(b []byte) (int, error) {
	if bytes.Contains(b, []byte("abandoned")) {
		m.late.Store(true)
	}
	return len(b), nil
}

// watchedConn loses the writes that pass refuses.
type watchedConn struct {
	*memnet.Conn
	pass func([]byte) bool
}

func (c watchedConn) Write(b []byte) (int, error) {
	if !c.pass(b) {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func startMesh(t *testing.T, count int, edit func(*Options)) *mesh {
	m := &mesh{nodes: map[meta.NodeID]*Net{}}
	var members []meta.Node
	var listeners []net.Listener
	for host := 1; host <= count; host++ {
		l, err := m.Listen(host, "127.0.0.1:0")
		require.NoError(t, err)
		listeners, members = append(listeners, l), append(members, meta.Node{ID: meta.NodeID(host), Peer: l.Addr().String()})
	}
	for i, self := range members {
		o := Options{Cluster: 7, Self: self.ID, Addr: self.Peer, Secrets: secrets("secret", "")}
		o.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			faulty := self.ID == 1 && addr == members[1].Peer
			if faulty && m.rejects.Load() {
				return nil, syscall.ECONNREFUSED
			}
			nc, err := m.Dial(ctx, i+1, addr)
			if err != nil {
				return nil, err
			}
			return watchedConn{nc.(*memnet.Conn), func(b []byte) bool {
				if self.ID == 3 && bytes.Contains(b, []byte("private")) {
					m.leaked.Store(true)
				}
				return !faulty || !m.smallMTU.Load() || len(b) < 1500
			}}, nil
		}
		if edit != nil {
			edit(&o)
		}
		n := New(o)
		n.Handle(opEcho, func(_ context.Context, from meta.NodeID, request []byte) ([]byte, error) {
			m.Write(request)
			return append(request, byte(from)), nil
		})
		n.OnStream(func(_ meta.NodeID, nc net.Conn) {
			io.Copy(nc, io.TeeReader(nc, m))
			nc.Close()
		})
		n.SetMembers(members)
		n.Start(listeners[i])
		t.Cleanup(n.Close)
		m.nodes[self.ID] = n
	}
	testenv.Sleep(time.Second)
	return m
}

// tunnelOf returns the tunnel from node 1 to node 2, after a call that node 2 has attributed to node 1.
func (m *mesh) tunnelOf(t *testing.T) meta.NodeID {
	t.Helper()
	reply, err := m.nodes[1].Call(t.Context(), 2, opEcho, []byte("private"))
	require.NoError(t, err)
	require.Equal(t, "private\x01", string(reply))
	tunnel, _ := m.nodes[1].Via(2)
	return tunnel
}

func TestThirdNodeTunnelsUntilTheLinkIsBack(t *testing.T) {
	for name, fault := range map[string]struct {
		inject func(*mesh)
		cause  string
	}{
		"dropped requests": {func(m *mesh) { m.Cut(1, 2) }, "no answer from"},
		"dropped replies":  {func(m *mesh) { m.Cut(2, 1) }, "no answer from"},
		"rejected": {func(m *mesh) {
			m.rejects.Store(true)
			m.Drop(1)
		}, "refused"},
		"small MTU": {func(m *mesh) {
			m.smallMTU.Store(true)
			m.Drop(1)
		}, "check the MTU"},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				m := startMesh(t, 3, nil)
				a := m.nodes[1]
				fault.inject(m)
				testenv.Sleep(2 * time.Second)
				require.EqualValues(t, 3, m.tunnelOf(t))
				_, cause := a.Via(2)
				require.ErrorContains(t, cause, fault.cause)
				stream, err := a.Stream(t.Context(), 2)
				require.NoError(t, err)
				defer stream.Close()
				testenv.Sleep(3 * rerouted)
				_, err = stream.Write([]byte("x"))
				require.NoError(t, err)
				_, err = stream.Read(make([]byte, 1))
				require.NoError(t, err, "the route stays while the fault does")

				m.Heal()
				m.rejects.Store(false)
				m.smallMTU.Store(false)
				testenv.Sleep(rerouted)
				require.Zero(t, m.tunnelOf(t))
				require.Zero(t, m.nodes[3].tunnels.Load(), "the stream has ended too")
			})
		})
	}
}

// deafConn receives nothing from its first large packet on, while lossy is set.
type deafConn struct {
	net.Conn
	lossy *atomic.Bool
}

func (c deafConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 1500 && c.lossy.Load() {
		io.Copy(io.Discard, c.Conn)
		return 0, io.EOF
	}
	return n, err
}

func TestLossOfLargeRepliesIsFoundWhenAStreamOpens(t *testing.T) {
	for _, from := range []meta.NodeID{1, 2} {
		testenv.Run(t, func(t *testing.T) {
			var lossy atomic.Bool
			var second atomic.Value // the address of node 2
			m := startMesh(t, 3, func(o *Options) {
				dial := o.Dial
				switch o.Self {
				case 1:
					o.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
						nc, err := dial(ctx, addr)
						if second.Load() == addr {
							nc = deafConn{nc, &lossy}
						}
						return nc, err
					}
				case 2:
					second.Store(o.Addr)
				}
			})
			m.Drop(1) // it may have dialed before the address was stored
			testenv.Sleep(time.Second)
			lossy.Store(true)
			stream, err := m.nodes[from].Stream(t.Context(), 3-from)
			require.NoError(t, err)
			defer stream.Close()
			testenv.Sleep(rerouted)
			require.EqualValues(t, 3, m.tunnelOf(t))
		})
	}
}

// Node 1 exchanges large packets only with node 2. If it stayed up for the others, it could lead a partition with them
// that node 2 cannot reach.
func TestNodeThatLosesLargePacketsGoesDownForAll(t *testing.T) {
	for name, test := range map[string]struct {
		hosts  meta.NodeID
		caller meta.NodeID
		old    bool // node 1 does not probe its links
	}{
		"it calls":                   {hosts: 7, caller: 1},
		"it is called":               {hosts: 7, caller: 2},
		"it runs an earlier release": {hosts: 3, caller: 2, old: true},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				m := startMesh(t, int(test.hosts), func(o *Options) { o.NoTunnel = test.old && o.Self == 1 })
				for other := 2; other <= int(test.hosts); other++ {
					m.DropLargePackets(1, other, 1400)
					m.DropLargePackets(other, 1, 1400)
				}
				_, err := m.nodes[test.caller].Call(t.Context(), 3-test.caller, opEcho, padding[:])
				require.Error(t, err)
				testenv.Sleep(rerouted)
				for other := meta.NodeID(2); other <= test.hosts; other++ {
					require.False(t, m.nodes[other].Up(1), "for node %d", other)
				}
				require.True(t, m.nodes[2].Up(3))

				m.Heal()
				testenv.Sleep(rerouted)
				require.Zero(t, m.tunnelOf(t))
			})
		})
	}
}

func TestTunnelCannotReadTLS(t *testing.T) {
	for _, encrypted := range []bool{false, true} {
		testenv.Run(t, func(t *testing.T) {
			config := MutualTLS(newTLS(t))
			m := startMesh(t, 3, func(o *Options) {
				if encrypted {
					o.TLS = config
				}
			})
			m.Cut(1, 2)
			testenv.Sleep(rerouted)
			require.EqualValues(t, 3, m.tunnelOf(t))
			require.Equal(t, !encrypted, m.leaked.Load())
		})
	}
}

func TestTunnelDoesNotVouchForANode(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		m := startMesh(t, 3, func(o *Options) {
			o.Secrets = map[meta.NodeID]func() Secrets{1: secrets("old", ""), 2: secrets("new", ""), 3: secrets("old", "new")}[o.Self]
		})
		testenv.Sleep(rerouted)
		require.True(t, m.nodes[3].Up(1) && m.nodes[3].Up(2))
		require.ErrorIs(t, m.nodes[1].Why(2), protocol.Unauthenticated)
	})
}

func TestTunnelRefusals(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		m := startMesh(t, 3, nil)
		ask := func(o Options, request []byte) error {
			nc, _, err := o.connect(t.Context(), m.nodes[3].options.Addr, forTunnel, 3)
			if err != nil {
				return err
			}
			defer nc.Close()
			_, err = exchange(nc, nodeop.Tunnel, request, maxHandshake)
			return err
		}
		member, stranger := m.nodes[1].options, m.nodes[1].options
		stranger.Self = 9
		require.NoError(t, ask(member, tunnelRequest(2)))
		require.ErrorContains(t, ask(stranger, tunnelRequest(2)), "not another member")
		require.ErrorIs(t, ask(member, tunnelRequest(9)), protocol.NoQuorum)
		require.ErrorIs(t, ask(member, tunnelRequest(3)), protocol.NoQuorum)
		require.ErrorIs(t, ask(member, []byte(m.nodes[2].options.Addr)), protocol.Denied)
		m.nodes[3].tunnels.Add(maxTunnels)
		require.ErrorIs(t, ask(member, tunnelRequest(2)), protocol.Throttled)
		m.nodes[3].tunnels.Add(-maxTunnels)
		m.Cut(3, 2)
		testenv.Sleep(rerouted)
		require.True(t, m.nodes[3].Up(2))
		require.ErrorIs(t, ask(member, tunnelRequest(2)), protocol.NoQuorum, "relays form no chain")
	})
}

func TestFailedTunnelIsReplaced(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		m := startMesh(t, 4, nil)
		m.Cut(1, 2)
		testenv.Sleep(rerouted)
		first := m.tunnelOf(t)
		m.Cut(int(first), 2)
		testenv.Sleep(rerouted)
		require.ElementsMatch(t, []meta.NodeID{3, 4}, []meta.NodeID{first, m.tunnelOf(t)})
	})
}

func TestLinkThatComesAndGoesKeepsItsTunnel(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		m := startMesh(t, 3, nil)
		m.Cut(1, 2)
		testenv.Sleep(rerouted)
		tunneled := m.nodes[1].session(2)
		for range 5 {
			m.Heal()
			testenv.Sleep(2 * time.Second)
			m.Cut(1, 2)
			testenv.Sleep(time.Second)
		}
		require.NoError(t, tunneled.life.Err())
	})
}

func TestLinkStaysDownIfANodeCannotTunnel(t *testing.T) {
	for _, old := range []meta.NodeID{2, 3} {
		testenv.Run(t, func(t *testing.T) {
			m := startMesh(t, 3, func(o *Options) { o.NoTunnel = o.Self == old })
			m.Cut(1, 2)
			testenv.Sleep(rerouted)
			require.False(t, m.nodes[1].Up(2) || m.nodes[2].Up(1))
			require.Zero(t, m.nodes[3].Stats().Downs)
			m.Heal()
			testenv.Sleep(time.Second)
			require.Zero(t, m.tunnelOf(t))
		})
	}
}

// Node 2 hears nothing from node 1, and its reports of that still arrive there.
func TestReportsOfALostSessionDoNotKeepADeadPathInUse(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		m := startMesh(t, 2, nil)
		dead := m.nodes[1].session(2)
		m.Cut(1, 2)
		testenv.Sleep(350 * time.Millisecond)
		m.nodes[2].session(1).end(io.EOF)
		testenv.Sleep(300 * time.Millisecond)
		require.ErrorContains(t, context.Cause(dead.life), "no answer")
	})
}
