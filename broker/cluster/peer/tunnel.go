package peer

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"sync"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/nodeop"
)

// In a tunnel, a third node copies bytes between two members that cannot reach each other. They run TLS and the
// handshake through it, as on a direct connection. route.go decides when to use one. Logs and metrics call the third
// node a relay.

const (
	maxTunnels   = 4096     // connections that one node tunnels at a time
	tunnelBuffer = 16 << 10 // bytes for each direction of each
)

// directSession returns the session to a node that is up without a tunnel, so that tunnels never form a chain.
func (n *Net) directSession(node meta.NodeID) (*session, error) {
	if s := n.session(node); s != nil && s.route.via == 0 {
		return s, nil
	}
	return nil, unreachable(node)
}

// tunnelRequest encodes the request for a tunnel to the node target. It names the target by its ID, because an address
// would let a member use the tunnel to reach any host.
func tunnelRequest(target meta.NodeID) []byte {
	return binary.BigEndian.AppendUint64(nil, uint64(target))
}

// tunnelTarget returns the session to the node that a tunnelRequest names.
func (n *Net) tunnelTarget(request []byte) (*session, error) {
	if len(request) != 8 {
		return nil, denied("malformed request for a relay")
	}
	return n.directSession(meta.NodeID(binary.BigEndian.Uint64(request)))
}

// offerTunnel answers another node's question whether this node could carry a tunnel to a target, which it can if it
// reaches the target directly. The question is repeated for as long as the target is dead, so it is a call and not a
// new connection. If this node does reach the target, the members disagree about it, and all sessions are tested with a
// large ping.
func (n *Net) offerTunnel(_ context.Context, _ meta.NodeID, request []byte) ([]byte, error) {
	_, err := n.tunnelTarget(request)
	if err == nil {
		n.probeSessions() // the target may run a release that does not probe its own
	}
	return nil, err
}

// tunnel carries a connection from one member to another that it cannot reach directly. It reads the request that names
// the target, dials the target, and copies bytes in both directions. It ends with either connection, or when this node
// loses its own session to either member.
func (n *Net) tunnel(from meta.NodeID, in net.Conn) {
	source := n.session(from)
	if source == nil {
		return
	}
	count := n.tunnels.Add(1)
	defer n.tunnels.Add(-1)

	ctx, cancel := context.WithTimeout(source.life, handshakeTimeout)
	defer cancel()
	stop := context.AfterFunc(ctx, func() { hangUp(in) })
	var target *session
	var out net.Conn
	err := answer(in, nodeop.Tunnel, func(request []byte) (_ []byte, err error) {
		if count > maxTunnels {
			return nil, &protocol.Error{Code: protocol.Throttled, Detail: fmt.Sprintf("node %s is relaying %d connections", n.options.Self, maxTunnels)}
		}
		if target, err = n.tunnelTarget(request); err != nil {
			return nil, err
		}
		nc, err := n.options.Dial(ctx, target.route.addr)
		if err == nil {
			out = nc
		}
		return nil, err
	})
	stop()
	if out == nil {
		return
	}
	defer hangUp(out)
	if err != nil {
		return
	}
	abort := func() { // bytes that are not sent yet are discarded, so they cannot reach the target late
		netutil.ResetOnClose(out)
		hangUp(out)
		hangUp(in)
	}
	defer context.AfterFunc(source.life, abort)()
	defer context.AfterFunc(target.life, abort)()
	var upstream sync.WaitGroup
	upstream.Go(func() { pipe(out, in, abort) })
	pipe(in, out, abort)
	upstream.Wait()
}

// pipe copies one direction of a tunnel. When from ends, it closes only the writing half of to, so that the other
// direction can finish. If the copy or that half-close fails, it calls abort, which closes both connections.
func pipe(to, from net.Conn, abort func()) {
	// The wrappers prevent splice, which would hold two more file descriptors while the connection is idle.
	_, err := io.CopyBuffer(struct{ io.Writer }{to}, struct{ io.Reader }{from}, make([]byte, tunnelBuffer))
	half, ok := to.(interface{ CloseWrite() error })
	if err != nil || !ok || half.CloseWrite() != nil {
		abort()
	}
}

// dialThrough returns a connection to the target's listener, by way of a route's tunnel.
func (n *Net) dialThrough(ctx context.Context, r route, target meta.NodeID) (net.Conn, error) {
	s, err := n.directSession(r.via)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	defer context.AfterFunc(s.life, cancel)()
	nc, _, err := n.options.connect(ctx, s.route.addr, forTunnel, r.via)
	if err != nil {
		return nil, err
	}
	defer context.AfterFunc(ctx, func() { hangUp(nc) })()
	if _, err := exchange(nc, nodeop.Tunnel, tunnelRequest(target), maxHandshake); err != nil {
		hangUp(nc)
		return nil, err
	}
	return tunneledConn{nc, context.AfterFunc(r.life, func() { hangUp(nc) })}, nil
}

// tunneledConn is closed with its route, so that no stream depends on a tunnel whose failure nobody watches any more.
type tunneledConn struct {
	net.Conn
	release func() bool
}

// SetLinger lets netutil.ResetOnClose reach the connection to the third node. Only 0 is used.
func (c tunneledConn) SetLinger(int) error {
	netutil.ResetOnClose(c.Conn)
	return nil
}

// Close does not wait to write a TLS alert to the third node.
func (c tunneledConn) Close() error {
	c.release()
	hangUp(c.Conn)
	return nil
}
