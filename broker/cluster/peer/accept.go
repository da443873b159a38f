package peer

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/nodeop"
)

const (
	// maxHandshakes bounds the unauthenticated connections. A further one replaces the oldest.
	maxHandshakes = 1024
	// maxHandshakeWait bounds the wait for a turn, so that a handshake that starts can end within handshakeTimeout.
	maxHandshakeWait = 3 * time.Second
)

// accept serves the peer listener until the Net is closed. Each new connection counts against maxHandshakes until it is
// authenticated.
func (n *Net) accept(l net.Listener) {
	closed := make(chan struct{})
	defer func() { <-closed }()
	context.AfterFunc(n.life, func() {
		_ = l.Close() // it is not used again
		close(closed)
	})
	for n.life.Err() == nil {
		nc, err := l.Accept()
		switch {
		case errors.Is(err, net.ErrClosed):
			return
		case err != nil: // such as too many open files
			n.logRefusal("cannot accept a connection from a node", l.Addr().String(), err)
			time.Sleep(10 * time.Millisecond)
		default:
			n.handshakes.AwaitRoom(n.life)
			ticket := n.handshakes.Enter(nc, func() { hangUp(nc) })
			n.joined.Go(func() { n.serve(nc, ticket) })
		}
	}
}

// serve authenticates an accepted connection, and then uses it for the purpose that the dialer named. A join, an
// introduction or a probe is answered and closed at once. The connections of a member's session are read until they
// end, and a stream is handed to the OnStream function. ticket is the connection's place among the unauthenticated
// ones, and is given up after the handshake.
func (n *Net) serve(socket net.Conn, ticket *netutil.HandshakeTicket) {
	ctx, cancel := context.WithTimeout(n.life, handshakeTimeout)
	defer cancel()
	stop := context.AfterFunc(ctx, func() { hangUp(socket) })
	nc, remote, err := n.authenticate(ticket.Context(ctx), socket)
	// A member learns addresses only from processes that it has admitted, below, so a copy cannot hide its original.
	joining := n.options.Cluster == 0
	if err == nil && joining {
		n.options.Recent.learn(remote, socket)
	}
	// Answer a join or an introduction. An error is ignored, because the joining node reports it, and an introduction is
	// repeated.
	if err == nil && remote.Purpose == forJoin && n.onJoin != nil {
		_ = answer(nc, nodeop.Join, func(request []byte) ([]byte, error) { return n.onJoin(ctx, remote.Node, request) }) // the joining node reports it
	}
	if err == nil && remote.Purpose == forIntroduction && n.onIntroduction != nil {
		_ = answer(nc, nodeop.Join, func(request []byte) ([]byte, error) { return n.onIntroduction(ctx, remote.Node, request) }) // it is repeated
	}
	ticket.Leave()
	// Log a failed handshake, unless it is harmless, as when a TCP probe connects and leaves.
	dialerLeft := errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
	tooEarly := joining && remote.Cluster != 0 && errors.Is(err, protocol.Denied) // see errNotJoined
	harmless := dialerLeft || tooEarly || errors.Is(err, netutil.ErrHandshakeAbandoned) || errors.Is(err, errUseTLS)
	if err != nil && !harmless && n.life.Err() == nil {
		n.counts.refused.Add(1)
		n.logRefusal("connection to listen.peer refused", nc.RemoteAddr().String(), err)
	}
	k := n.link(remote.Node)
	finished := remote.Purpose == forJoin || remote.Purpose == forIntroduction || remote.Purpose == forProbe
	// Close the connection if the handshake has timed out or failed, the dialer is no member, or its request is done.
	if !stop() || err != nil || k == nil || finished {
		hangUp(nc)
		return
	}
	k.setAddr(&k.announced, remote.Addr)
	switch remote.Purpose {
	case forControl:
		if n.options.Recent.learn(remote, socket) {
			k.abortAttempt()
		}
		k.dialNow()           // the node is alive, so this side need not wait to dial it back
		nc = heardConn{nc, k} // its pings show that the node lives, even if it cannot be dialed
		fallthrough
	case forData, forCalls:
		k.receive(nc, remote.Purpose)
	case forTunnel:
		n.tunnel(remote.Node, nc)
	case forEcho:
		if !n.options.NoTunnel {
			k.echo(nc)
		}
	case forStream:
		k.probeDue.Store(true) // the stream may replace a stalled one, so the session is tested with a large ping
		if n.onStream != nil {
			n.onStream(remote.Node, nc)
			return
		}
	}
	hangUp(nc)
}

// inbound is a connection that another node dialed.
type inbound struct {
	end  context.CancelFunc
	turn chan struct{} // capacity 1, shared with its predecessors: held while a connection's receivers run
}

// receive handles the pings, messages and calls on a connection that the other node dialed, until it ends. It replaces
// that node's previous connection of the same purpose, and first waits until the previous one's last message is
// handled, so that messages stay in order.
func (k *nodeLink) receive(nc net.Conn, p purpose) {
	n := k.net
	ctx, cancel := context.WithCancel(k.life)
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	context.AfterFunc(ctx, func() { hangUp(nc) })
	// End the previous connection of this purpose, and wait for its turn to be released.
	in := &inbound{end: cancel, turn: make(chan struct{}, 1)}
	k.mu.Lock()
	if previous := k.inbound[p]; previous != nil {
		previous.end()
		in.turn = previous.turn
	}
	k.inbound[p] = in
	k.mu.Unlock()
	select {
	case in.turn <- struct{}{}:
		defer func() { <-in.turn }()
	// This connection was itself replaced while the previous one's receiver waited for a stalled disk.
	case <-ctx.Done():
		return
	}

	// Start the sender for replies, and then handle frames until the connection ends.
	out := newSender(nc, &n.counts, n.options.Log)
	running.Go(func() {
		_ = out.run(ctx) // the dialer notices and reports it
		cancel()
	})
	reply := func(op Op, id uint64, reply []byte, err error) {
		if h, payload := responseHeader(op, id, reply, err); !out.put(h, Message{Body: payload}) {
			cancel() // a dropped reply would leave the caller waiting
		}
	}
	pings := &ponger{from: nc, interval: n.options.Timeout / 2, send: func() { k.answers.pong(out, p) }}
	slots := make(chan struct{}, maxCalls)
	r := reader{from: pings, limit: MaxMessage}
	for {
		f, err := r.next()
		if err != nil {
			return
		}
		switch op := f.Opcode(); f.Magic() {
		case protocol.MagicPing:
			// A large ping tests the path for the loss of large packets. A large answer tests the way back.
			if p == forCalls && len(f.payload) > 0 {
				out.padded(protocol.MagicPong, padding[:])
			}
			pings.pong()
		case protocol.MagicPeer:
			if receive := n.receivers[op]; receive != nil {
				receive(k.node, f.key, f.payload)
			}
		case protocol.MagicRequest:
			id, timeout, request := f.Correlation(), time.Duration(f.TimeoutMillis())*time.Millisecond, bytes.Clone(f.payload)
			select {
			case slots <- struct{}{}:
				running.Go(func() {
					b, err := n.handleWithin(ctx, timeout, k.node, op, request)
					<-slots
					reply(op, id, b, err)
				})
			default:
				reply(op, id, nil, &protocol.Error{Code: protocol.Throttled, Detail: fmt.Sprintf("node %s is handling %d calls of this node", n.options.Self, maxCalls)})
			}
		default:
			return
		}
	}
}

// handleWithin runs the handler of another node's call, within the caller's timeout; 0 means none. The errors of a
// context have no protocol code, so an expired timeout is returned as protocol.Timeout, and a cancellation as ErrLost.
func (n *Net) handleWithin(ctx context.Context, timeout time.Duration, from meta.NodeID, op Op, request []byte) ([]byte, error) {
	if timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	reply, err := n.handle(ctx, from, op, request)
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		err = &protocol.Error{Code: protocol.Timeout, Detail: err.Error()}
	case errors.Is(err, context.Canceled):
		err = ErrLost
	}
	return reply, err
}
