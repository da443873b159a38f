package wire

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/protocol"
)

// A busy connection that is left after NO_QUORUM has drainTime to get its answers.
const (
	drainTime     = time.Second
	drainInterval = time.Minute
)

var errNodeSilent = errors.New("the node did not answer a ping")

// Connect connects to the first node that answers, and starts the connection's goroutines. in receives the data of
// subscriptions; it is nil if there will be none. After a refusal for overload it pauses first, and makes the next
// attempt start at another node.
//
// Errors: the dial error, refusal or invalid response of each address, joined.
func (p *Peer) Connect(ctx context.Context, in *Inbox) (*Conn, error) {
	if d := p.load.pause(time.Now()); d > 0 && !p.Pause(ctx, d) {
		return nil, fmt.Errorf("%w (last: %w)", cmp.Or(ctx.Err(), ErrClosed), errOverloaded)
	}
	addrs, advertised := p.nodes.candidates(p.Now())
	c, err := p.race(ctx, addrs, advertised, in)
	p.load.finished(err, time.Now())
	if errors.Is(err, errOverloaded) {
		p.nodes.avoid(addrs[0], p.Now())
	}
	if err != nil {
		return nil, err
	}
	p.nodes.chosen(c.addr, c.Hello.NodeID)
	if c.node != 0 { // a cluster with routing: remember the handshake's duration, and the other nodes
		p.took.Store(int64(c.took))
		c.learn(c.members)
	}
	c.launch()
	return c, nil
}

// race tries addrs in order, with overlapping attempts, and returns the first connection that completes its handshake.
// advertised holds the addresses that came from the cluster. A permanent refusal ends the race. In a cluster that is
// known to be overloaded, so does a refusal for overload, because further attempts would add to the load.
func (p *Peer) race(ctx context.Context, addrs []string, advertised map[string]clusterNode, in *Inbox) (*Conn, error) {
	attempts := make([]attempt, len(addrs))
	overloaded := p.load.overloaded(time.Now())
	c, _, err := netutil.Race[*Conn]{
		Addrs: addrs, Discard: discard,
		Final:       func(err error) bool { return IsPermanent(err) || overloaded && errors.Is(err, errOverloaded) },
		Progressing: func() bool { return p.load.progressing(attempts, time.Now()) },
		Connect: func(ctx context.Context, addr string) (*Conn, error) {
			a := &attempts[slices.Index(addrs, addr)]
			if m, ok := advertised[addr]; ok {
				return p.fallBack(ctx, m, in, a)
			}
			return p.handshake(ctx, addr, in, false, a)
		},
	}.Run(ctx)
	if err != nil && len(addrs) > 1 && !IsPermanent(err) {
		err = fmt.Errorf("client: %w", &netutil.ConnectError{Addr: p.Addr, Err: err})
	}
	return c, err
}

// launch starts the goroutines of a connection after its handshake.
func (c *Conn) launch() {
	c.wg.Add(3)
	go c.readLoop()
	go c.writeLoop()
	go c.keepAlive()
}

// replaceable reports whether the client could fail over from this connection's node to another.
func (c *Conn) replaceable() bool { return c.advertised || c.peer.nodes.alternative(c.node) }

// noQuorum moves on from a node that answered NO_QUORUM, because that node may be the one that is cut off. An idle
// shared connection ends at once. One with runs in flight gets drainTime for their ACKs, at most once in drainInterval:
// the refused partition may have no leader at all, and changing nodes would not help. The read goroutine calls it.
func (c *Conn) noQuorum(cause error) {
	if !c.replaceable() {
		return
	}
	c.peer.nodes.avoid(c.addr, c.peer.Now())
	c.mu.Lock()
	idle := c.sent.runs == 0
	c.mu.Unlock()
	switch {
	case c.inbox != nil: // its consumer connects again
	case idle:
		c.Fail(cause)
	case c.peer.nodes.reserveDrain(c.addr, c.peer.Now()):
		c.startDrain(cause, drainTime)
	}
}

// avoidFailedNode makes the next connection start at another node if err shows that this one is silent or stopping.
func (c *Conn) avoidFailedNode(err error) {
	_, silent := errors.AsType[*SilenceError](err)
	if silent || errors.Is(err, errNodeSilent) || errors.Is(err, protocol.ShuttingDown) {
		c.peer.nodes.avoid(c.addr, c.peer.Now())
	}
}

// failIdleConns closes the idle connections to the node of c, if c ended because that node was silent while an answer
// was due. Otherwise the sources of c would move to one of them and wait for the same node again. Silence on an idle
// connection is weaker evidence, because a NAT may have dropped it. Call it after Join.
func (l *Link) failIdleConns(c *Conn) {
	if c.node == 0 || !c.overdue {
		return
	}
	l.mu.Lock()
	// The candidates are the shared connection and the direct connection to that node.
	candidates := [2]*Conn{l.conn}
	if d := l.directs[c.node]; d != nil {
		candidates[1] = d.conn
	}
	l.mu.Unlock()
	for _, other := range candidates {
		if other != nil && other.node == c.node && other.idle() {
			other.Fail(errNodeSilent)
		}
	}
}
