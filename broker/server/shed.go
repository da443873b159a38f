package server

import (
	"time"

	"github.com/millrace-mq/millrace/broker/server/forward"
	"github.com/millrace-mq/millrace/broker/server/service"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
)

// A node that is cut off from the cluster, or whose disk hangs, is unfit and sheds its clients. It closes their
// connections once, and delays its reply to HELLO so that a client's parallel attempt at another address wins. It
// refuses no client, because there may be no better node: in that case clients reconnect and stay.

const (
	// helloDelay is the delay of the reply to HELLO. It is below the 500 ms that clients wait for an address that they
	// have not used before.
	helloDelay = netutil.DialStagger + 150*time.Millisecond
	// stuckTime is how long a reader may be busy on a node whose disk hangs.
	stuckTime = time.Second
)

// clientShedder is the watchdog's record of the node's fitness.
type clientShedder struct {
	state forward.Fitness
	since int64 // tick of the last change of state, ns
}

// assess asks the router whether this node is fit to serve clients. It records the time of a change, because only
// connections from before it are closed, and logs when the node becomes unfit.
func (d *clientShedder) assess(s *Server, now int64) {
	if state := s.router.Assess(s.start.Add(time.Duration(now))); state != d.state {
		d.state, d.since = state, now
		if state != forward.Fit {
			s.log.Warn("sending clients to other nodes", "reason", protocol.AsError(state.Err()).Detail)
		}
	}
}

// check closes the connections that an unfit node should not keep, so that their clients move to another node.
func (d *clientShedder) check(s *Server, list []*conn, now int64) {
	if d.state == forward.Fit || s.draining.Load() {
		return
	}
	for _, c := range list {
		if c.native.Load() { // HermitMQ's client never reconnects
			d.shed(c, now)
		}
	}
}

// shed decides what an unfit node does with one connection. If the disk hangs, it closes the connection if that is
// older than the problem or its reader is stuck. If the node is cut off, it closes older connections, with the
// exceptions below, whose waiting requests are only made to give up sooner (Hurry).
func (d *clientShedder) shed(c *conn, now int64) {
	earlier, busy := c.createdAt < d.since, c.busy()
	switch {
	case d.state == forward.Stalled:
		if earlier || busy && c.sock.Stalled() == 0 && time.Duration(now-c.lastReadAt.Load()) > stuckTime {
			c.abort(d.state.Err())
		}
	// The HTTP API cannot switch nodes, so its connection stays. Its callers can, once their requests fail.
	case c.origin() != nil:
		c.cluster.Hurry()
	// The client has connected after the problem began. Keeping it stops it from cycling through the nodes.
	case !earlier:
	// An administrative request is running, and closing would leave its outcome unknown.
	case busy && service.Serves(protocol.Opcode(c.lastOpcode.Load())) && time.Duration(now-d.since) <= forward.Patience:
		c.cluster.Hurry()
	default:
		c.abort(d.state.Err())
	}
}

// delayHello delays the reply to HELLO on an unfit node, so that a client that dials several nodes at once chooses
// another. HTTP requests and forwarded connections have no such choice, and are not delayed.
func (c *conn) delayHello(r *request) {
	if !c.mayForward() || c.origin() != nil || c.server.router.Fitness() == forward.Fit {
		return
	}
	ctx, done := c.waitContext(r)
	defer done()
	_ = concurrent.Sleep(ctx, helloDelay) // cancellation only shortens the wait
}

// stopHTTPRetries tells the HTTP API to return a refusal to its caller instead of retrying. That applies in two cases.
// After NO_QUORUM from an unfit node, the caller should try another node. After ErrResumed, the request may have waited
// in a socket for a long time, and only the caller knows whether it is still wanted.
func (c *conn) stopHTTPRetries(refused *protocol.Error) {
	unfit := refused.Code == protocol.NoQuorum && c.mayForward() && c.server.router.Fitness() != forward.Fit
	if !unfit && refused != binding.ErrResumed {
		return
	}
	if o := c.origin(); o != nil && o.GiveUp != nil {
		o.GiveUp(refused)
	}
}
