package wire

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/millrace-mq/millrace/internal/message/clusterinfo"
	"github.com/millrace-mq/millrace/protocol"
)

// How a client learns the nodes of its cluster, and connects to their advertised addresses.

var errNoAddress = errors.New("the node has no usable address")

// askMembers is the last step of a handshake with a member of a cluster. After a refusal the connection does not route.
func (c *Conn) askMembers() error {
	if !c.peer.Routing || c.Hello.Features&protocol.FeatureRoutes == 0 {
		return nil
	}
	reply, err := c.ask(protocol.OpRoutes, nil)
	if _, refused := errors.AsType[*protocol.Error](err); refused && !errors.Is(err, protocol.ShuttingDown) {
		return nil
	}
	var routes clusterinfo.Routes
	if err == nil {
		err = routes.Decode(reply)
	}
	c.node, c.members = routes.Self, routes.Nodes
	return err
}

// learn takes the list of nodes that came over c.
func (c *Conn) learn(list []clusterinfo.RouteNode) {
	remote, tcp := c.nc.RemoteAddr().(*net.TCPAddr)
	c.peer.nodes.learn(list, !tcp || remote.IP.IsLoopback())
}

// routesOf decodes the answer to ROUTES and learns its nodes.
func (c *Conn) routesOf(payload []byte, err error) (*clusterinfo.Routes, error) {
	routes := new(clusterinfo.Routes)
	if err == nil {
		err = routes.Decode(payload)
	}
	if err != nil {
		return nil, err
	}
	c.learn(routes.Nodes)
	return routes, nil
}

// askRoutes sends ROUTES. then is called as Call.Then is.
func (c *Conn) askRoutes(topic string, then func(*clusterinfo.Routes, error)) {
	c.Start(&Call{Then: func(k *Call) { then(c.routesOf(k.Payload, k.Err)) }}, protocol.OpRoutes, 0, topic, nil)
}

// reach does the handshake with a node at its advertised address, and records the result unless ctx was cancelled.
func (p *Peer) reach(ctx context.Context, node uint64, in *Inbox) (*Conn, error) {
	m, ok := p.nodes.member(node)
	if !ok {
		return nil, errNoAddress
	}
	c, err := p.handshake(ctx, m.Client, in, true)
	if err == nil && c.node != node { // a load balancer, or an address that every node advertises
		err = errors.Join(fmt.Errorf("client: %s leads to node %016x instead of %016x", m.Client, c.node, node), c.nc.Close())
	}
	if err == nil {
		p.nodes.reached(node, c.took)
		return c, nil
	}
	if !errors.Is(ctx.Err(), context.Canceled) {
		p.unreachable(m, err)
	}
	return nil, err
}

// unreachable records a failed attempt to reach a member. That is no error of the client, so no hook is called.
func (p *Peer) unreachable(m member, err error) {
	timeout, ok := errors.AsType[net.Error](err)
	if p.nodes.failed(m.ID, ok && timeout.Timeout(), p.Now()) {
		p.Log.Info("node is unreachable at its advertised address; another node forwards to it", "addr", m.Client, "err", err)
	}
}

// patience is how long a caller waits for a handshake with a member before it does without. It grows with the handshakes
// that were measured, so that a distant cluster is not taken for an unreachable one.
func (p *Peer) patience(m member, least time.Duration) time.Duration {
	return max(least, 3*max(m.took, time.Duration(p.took.Load())))
}

// fallBack is an attempt of Connect at an advertised address. Its error never ends Connect unless the cluster itself has
// refused the credentials.
func (p *Peer) fallBack(ctx context.Context, m member, in *Inbox) (*Conn, error) {
	if !m.proven { // the given addresses are not tried again before this attempt ends
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, p.patience(m, fallbackPatience))
		defer cancel()
	}
	c, err := p.reach(ctx, m.ID, in)
	if err != nil && !errors.Is(err, protocol.Unauthenticated) {
		err = errors.New(err.Error())
	}
	return c, err
}

// fallbackPatience is the least patience of Connect with an address that has never worked.
const fallbackPatience = 500 * time.Millisecond

// reachAside calls reach on a goroutine that ends within DialTimeout, and passes the connection, or nil, to then. It
// returns false, and does nothing, after Close.
func (p *Peer) reachAside(node uint64, in *Inbox, then func(*Conn)) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return false
	}
	p.reaching.Add(1)
	go func() {
		defer p.reaching.Done()
		c, _ := p.reach(p.Life, node, in) // reach has recorded the error
		then(c)
	}()
	return true
}

// discard closes a connection whose goroutines were never started. c may be nil.
func discard(c *Conn) {
	if c != nil {
		c.nc.Close()
	}
}

// usable reports whether it is worth waiting for a connection to a node. If not, it may test the address in the
// background.
func (p *Peer) usable(node uint64) bool {
	m, ok := p.nodes.member(node)
	now := p.Now()
	switch {
	case !ok:
		return false
	case m.failures == 0, m.proven && !m.hangs && now >= m.retryAt:
		return true
	case p.nodes.reserveProbe(node, now, now+int64(p.DialTimeout)):
		p.reachAside(node, nil, discard)
	}
	return false
}
