package queue

import (
	"errors"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// Limits on the connections that a consumer keeps open while it resubscribes.
const (
	parkFor   = 5 * time.Second
	maxParked = 4
)

var errParked = errors.New("the consumer has moved to other connections")

// Before a consumer switches to new leaders, it waits for the responses to its settles. If a response were lost, the
// repeated settle would be refused, and its outcome would stay unknown.

// noteLeaderChange stops sending on the current connection, because the leader of a partition has changed. The caller
// holds mu.
func (c *consumer) noteLeaderChange(cause error) {
	if conn := c.sendConn; conn != nil {
		c.leaderTimer = time.AfterFunc(leaderChangeWait, func() { conn.Fail(cause) })
	}
	c.sendConn, c.leaderErr = nil, cause
}

// move stops sending on conn, whose node is stopping, so that reroute connects to another node. A consumer that is
// stopping too keeps the connection.
func (c *consumer) move(conn *wire.Conn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.sendConn == conn && !c.stopping {
		c.sendConn, c.moving = nil, true
		concurrent.Wake(c.wake)
	}
}

// reroute drops the consumer's connections so that it connects to the right nodes: after a change of leader, a GOAWAY,
// or when direct connections would save forwarding. It first stops sending, and waits until no SETTLE is unanswered. It
// reports whether it has disconnected. away says that a broker is stopping.
func (c *consumer) reroute(away bool) bool {
	c.mu.Lock()
	leaderErr := c.leaderErr
	// A consumer that stops gains nothing from better routes, but it must still reach the partitions that it left out.
	stranded := func(p *queuePart) bool { return p.sub == 0 && p.pending.Len() > 0 }
	// Clearing sendConn stops new requests, so that those in flight can drain.
	if c.connSet.Misrouted() && !away && (!c.stopping || slices.ContainsFunc(c.parts, stranded)) {
		c.sendConn = nil
	}
	due := c.sendConn == nil && c.settleRequests == 0 && (leaderErr != nil || c.moving || c.connSet.Misrouted())
	c.mu.Unlock()
	switch {
	case due && leaderErr != nil:
		c.dropAndWait(leaderErr) // backs off, because the new leader may not be ready
	case due:
		c.park() // leaves the old connection open, so that its leases survive the move
		c.disconnect()
	}
	return due
}

// leaderChanged reports whether err comes from a working connection, for a partition that has moved or is moving.
func leaderChanged(err error) bool {
	return !errors.Is(err, wire.ErrDisconnected) &&
		(errors.Is(err, protocol.NotLeader) || errors.Is(err, protocol.UnknownHandle) || errors.Is(err, protocol.NoQuorum))
}

// park makes the next disconnect leave the connection open and unread. A broker ends leases one second after their
// connection closes, so one slow leader change would otherwise cost the leases of all partitions. The next
// POOL_SUBSCRIBE replaces the parked subscription, and releases what was delivered to it.
func (c *consumer) park() {
	c.mu.Lock()
	holds := c.pool.on && slices.ContainsFunc(c.parts, func(p *queuePart) bool { return p.sub != 0 })
	c.mu.Unlock()
	if cn := c.conn; cn != nil && holds && cn.Hello.Cluster != "" {
		c.unpark(maxParked - 1)
		c.parked = append(c.parked, cn)
		time.AfterFunc(parkFor, func() { cn.Fail(errParked) })
	}
}

// unpark closes the oldest of the earlier connections that were left open to preserve leases (see park), until at most
// keep remain.
func (c *consumer) unpark(keep int) {
	for len(c.parked) > keep {
		c.peer.EndStream(c.parked[0])
		c.parked = slices.Delete(c.parked, 0, 1)
	}
}
