package wire

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// This file learns the nodes of a cluster, and connects to their advertised addresses.

var errNoAddress = errors.New("the node has no usable address")

// askMembers is the last step of a handshake with a node of a cluster: it asks for the node's ID and the list of all
// nodes. If the node refuses, the connection is still used, but without routing.
func (c *Conn) askMembers() error {
	if !c.peer.Routing || c.Hello.Features&protocol.FeatureRoutes == 0 {
		return nil
	}
	reply, err := c.ask(protocol.OpRoutes, nil)
	if _, refused := errors.AsType[*protocol.Error](err); refused && !errors.Is(err, protocol.ShuttingDown) {
		return nil
	}
	var routes adminwire.Routes
	if err == nil {
		err = routes.Decode(reply)
	}
	c.node, c.members = routes.Self, routes.Nodes
	return err
}

// learn records a list of the cluster's nodes that was received on c. A loopback address in the list is usable only if
// c itself leads to this machine, because otherwise that address means another machine.
func (c *Conn) learn(list []adminwire.RouteNode) {
	remote, tcp := c.nc.RemoteAddr().(*net.TCPAddr)
	c.peer.nodes.learn(list, !tcp || remote.IP.IsLoopback())
}

// routesOf decodes the response to a ROUTES request, and passes on err if the request failed. If the client routes to
// leaders, it also updates the client's list of nodes from the response.
func (c *Conn) routesOf(payload []byte, err error) (*adminwire.Routes, error) {
	routes := new(adminwire.Routes)
	if err == nil {
		err = routes.Decode(payload)
	}
	if err != nil {
		return nil, err
	}
	if c.node != 0 {
		c.learn(routes.Nodes)
	}
	return routes, nil
}

// askRoutes asks the node for the cluster's nodes and the leaders of a topic's partitions, without waiting. then
// receives the result, usually on the connection's read goroutine, and must not block.
func (c *Conn) askRoutes(topic string, then func(*adminwire.Routes, error)) {
	c.Start(&Call{Then: func(k *Call) { then(c.routesOf(k.Payload, k.Err)) }}, protocol.OpRoutes, 0, topic, nil)
}

// dialNode connects to a node at the address that the cluster advertises for it, and checks that the expected node
// answers there. It records success or failure, which decides when the address is tried again. A cancelled attempt says
// nothing about the address, so it is not recorded.
func (p *Peer) dialNode(ctx context.Context, node uint64, in *Inbox, a *attempt) (*Conn, error) {
	m, ok := p.nodes.lookup(node)
	if !ok {
		return nil, errNoAddress
	}
	c, err := p.handshake(ctx, m.Client, in, true, a)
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

// unreachable records a failed attempt to reach a node, and logs the first failure in a row. The client still works
// through other nodes, so the application's Disconnected hook is not called.
func (p *Peer) unreachable(m clusterNode, err error) {
	timeout, ok := errors.AsType[net.Error](err)
	if p.nodes.failed(m.ID, ok && timeout.Timeout(), p.Now()) {
		p.Log.Info("node is unreachable at its advertised address; another node forwards to it", "addr", m.Client, "err", err)
	}
}

// handshakeWait returns how long to wait for a handshake with a node before continuing without it. It grows with the
// measured handshake times, so that a distant cluster is not mistaken for an unreachable one.
func (p *Peer) handshakeWait(m clusterNode, least time.Duration) time.Duration {
	return max(least, 3*max(m.took, time.Duration(p.took.Load())))
}

// fallBack tries a node's advertised address for Connect, as an alternative to the addresses that the application gave.
// Something other than the cluster may answer there, so its error is reduced to text and cannot count as permanent. The
// exceptions are refused credentials and overload.
func (p *Peer) fallBack(ctx context.Context, m clusterNode, in *Inbox, a *attempt) (*Conn, error) {
	// An address that has never worked gets little time, because the given addresses are not tried again before this
	// attempt ends.
	if !m.proven && !p.load.overloaded(time.Now()) {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, p.handshakeWait(m, minFallbackWait))
		defer cancel()
	}
	c, err := p.dialNode(ctx, m.ID, in, a)
	if err != nil && !errors.Is(err, protocol.Unauthenticated) && !errors.Is(err, errOverloaded) {
		err = errors.New(err.Error())
	}
	return c, err
}

// minFallbackWait is the shortest time that Connect waits for an address that has never worked.
const minFallbackWait = 500 * time.Millisecond

// dialNodeAsync calls dialNode on a goroutine that ends within twice DialTimeout, and passes the connection, or nil, to
// then. After Close it does nothing and returns false.
func (p *Peer) dialNodeAsync(node uint64, in *Inbox, a *attempt, then func(*Conn)) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return false
	}
	p.dialing.Go(func() {
		c, _ := p.dialNode(p.Life, node, in, a) // dialNode has recorded the error
		then(c)
	})
	return true
}

// discard closes a connection whose goroutines were never started. c may be nil.
func discard(c *Conn) {
	if c != nil {
		c.nc.Close()
	}
}

// usable reports whether it is worth waiting for a connection to a node: its last attempt has not failed, or its
// address has worked before and is due for a retry. Otherwise usable may test the address in the background, so that a
// later call knows better.
func (p *Peer) usable(node uint64) bool {
	m, ok := p.nodes.lookup(node)
	now := p.Now()
	switch {
	case !ok:
		return false
	case m.failures == 0, m.proven && !m.timedOut && now >= m.retryAt:
		return true
	case p.load.overloaded(time.Now()): // a test would add to the load
	case p.nodes.reserveProbe(node, now, now+int64(p.DialTimeout)):
		p.dialNodeAsync(node, nil, new(attempt), discard)
	}
	return false
}
