package server

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/leadercall"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/diagnosis/monitor"
	"github.com/millrace-mq/millrace/broker/server/forward"
	"github.com/millrace-mq/millrace/broker/server/service"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/nodeop"
)

// Cluster is what a server and its parts need from the cluster.
type Cluster interface {
	monitor.Cluster
	service.Cluster
	clusterapi.RosterStore
}

// A run is the batch of messages in one publish, and a handle is a partition that a connection has opened. The reader
// is the goroutine that serves a connection, and the watchdog is the one that checks all connections periodically.

// This file handles the loss of a partition's leadership. forwarding.go sends requests to other nodes, and forwarded.go
// serves the requests that other nodes forward to this one.

// clusterConn is the additional state of a connection to a cluster node.
type clusterConn struct {
	// immutable
	*forward.Session
	forwarded bool          // the peer is another node, so requests are never forwarded again
	writeTurn chan struct{} // capacity 1; hands the write side to a waiting forwarder

	// owned by the reader
	opening    []*handle // handles whose OPEN is answered by another goroutine
	sweepAt    int       // number of handles at which sweepHandles next removes the stale ones
	appended   bool      // runs were appended on this node since the last fence
	refreshed  bool      // the metadata was refreshed since the last read
	staleLogin bool      // the metadata could not be refreshed at HELLO
	aliveAt    int64     // Server.tick when the leaders were last told that the client is alive

	reviewSoon bool // owned by the watchdog; the result of the last Review

	waitingForwarders int // guarded by sendBuffer.mu; forwarders that wait for the write side

	lostLeader atomic.Bool                    // a queue subscription ended because this node lost the partition's leadership
	consumer   atomic.Pointer[legacyConsumer] // set for a forwarded HermitMQ consumer

	backup *auditedBackup // owned by the reader; nil before the first
}

// joinCluster prepares the server to be a cluster node. It creates the router, which forwards clients' requests to
// other nodes, and registers the handlers for the calls that those nodes make here. Users and rules can now change
// through any node, so each new access table is applied to the open connections.
func (s *Server) joinCluster(c forward.Cluster) {
	s.router = forward.New(forward.Options{Cluster: c, Serve: s.ServeForwarded, Buffers: s.buffers, Log: s.log,
		DependsOnKeys: s.broker.DependsOnKeys,
		Topic: func(name string) (forward.Topic, error) {
			t, err := s.broker.Topic(name)
			if err != nil {
				return forward.Topic{}, code.Of(err)
			}
			return topicRef(t), nil
		}})
	s.logins.Backlog = s.router.Backlog
	c.Handle(nodeop.Execute, s.serveExecution)
	c.Handle(nodeop.Follower, leadercall.Handler(s.serveLogQuery))
	c.Handle(nodeop.Legacy, leadercall.Handler(s.serveLegacyCall))
	if g := s.options.Guard; g != nil {
		g.OnInstall(s.applyRights)
	}
}

// ClusterAdmin returns the administration of the server's cluster, or nil on a standalone broker.
func (s *Server) ClusterAdmin() adminwire.Admin { return s.service.Cluster }

// topicRef returns the description of a topic that the router needs to forward requests for it.
func topicRef(t *broker.Topic) forward.Topic {
	return forward.Topic{Name: t.Name(), ID: t.ID(), Partitions: uint32(len(t.Partitions()))}
}

// mayForward reports whether this is a client's connection to a cluster node, whose requests may be forwarded.
func (c *conn) mayForward() bool { return c.cluster != nil && !c.cluster.forwarded }

// lostLeadership reports whether err says that this node does not lead a partition, or no longer does.
func lostLeadership(err error) bool {
	if err == nil {
		return false
	}
	code := code.Of(err).Code
	return code == protocol.NotLeader || code == protocol.UnknownOutcome
}

// notLeader reports whether err refuses a partition that another node may lead.
func notLeader(err error) bool { return err != nil && code.Of(err).Code == protocol.NotLeader }

var (
	// errStaleHandle makes clients open the partition again. After NOT_LEADER they would keep the handle.
	errStaleHandle = &protocol.Error{Code: protocol.UnknownHandle, Detail: "the partition has another leader", Hint: "open it again"}
	// errLeaderChanged ends a subscription, or refuses a request that is safe to retry.
	errLeaderChanged = &protocol.Error{Code: protocol.NotLeader, Detail: "the partition has another leader"}
)

// barrier confirms that this node still leads p, so that an answer from memory is not stale. It does nothing on a
// standalone server.
//
// Errors: errLeaderChanged.
func (c *conn) barrier(p *broker.Partition) error {
	if c.cluster == nil {
		return nil
	}
	ctx, done := c.waitContext(&request{})
	defer done()
	return barrier(ctx, p)
}

// barrier is conn.barrier for a caller that has a context and no connection.
func barrier(ctx context.Context, p *broker.Partition) error {
	if p.PartLog().Barrier(ctx) != nil {
		return errLeaderChanged
	}
	return nil
}

// readBarrier confirms that this node's copy of p is current, before the node answers from the visible log. It does
// nothing on a standalone server. See partition.ReadBarrier for blocked.
func (c *conn) readBarrier(p *broker.Partition) (blocked bool, err error) {
	if c.cluster == nil {
		return false, nil
	}
	ctx, done := c.waitContext(&request{})
	defer done()
	return readBarrier(ctx, p)
}

// readBarrier is conn.readBarrier for a caller that has a context and no connection.
func readBarrier(ctx context.Context, p *broker.Partition) (blocked bool, err error) {
	if blocked, err = p.PartLog().ReadBarrier(ctx); err != nil {
		err = errLeaderChanged
	}
	return blocked, err
}

// needsBarrier reports whether err makes a client change its position or its sequence numbers. A former leader may lack
// the newest records and give such an error wrongly, so the leadership must be confirmed first.
func needsBarrier(err error) bool {
	switch code.Of(err).Code {
	case protocol.OutOfSequence, protocol.Fenced, protocol.OffsetOutOfRange, protocol.LostSuffix:
		return true
	}
	return false
}

// reviewOutcomes checks the errors of a written batch for a change of leader. A run that was refused because this node
// no longer leads gets errStaleHandle. A run that may still be committed by the next leader sets unknown, and a refusal
// that a former leader could get wrong sets unconfirmed. confirmRuns acts on both.
func (b *runBatch) reviewOutcomes() {
	// The leadership was lost during the write. The runs are in the log and may still commit, so they cannot be refused.
	if lostLeadership(b.writeErr) {
		b.unknown = b.writeErr
	}
	for i := range b.outcomes {
		switch done := &b.outcomes[i]; {
		case done.Err == nil:
		case notLeader(done.Err):
			done.Err = errStaleHandle
		case lostLeadership(done.Err):
			b.unknown = done.Err
		default:
			b.unconfirmed = b.unconfirmed || needsBarrier(done.Err)
		}
	}
	b.acksBeforeCommit = b.part.LeaderAcks().AcksAhead()
}

// confirmRuns is called before the acks of the current read are queued. An ack can only say that a run was stored or
// refused. If a leader change leaves that uncertain, the connection is closed instead. It waits for other nodes only if
// a batch is unconfirmed.
func (c *conn) confirmRuns() {
	var confirmed []*runBatch
	for i := range c.runs {
		r := &c.runs[i]
		b := r.batch
		if b == nil {
			continue
		}
		// The next fence must wait for the acks of these runs.
		c.cluster.appended = true
		if b.outcomes[r.entry].Err == nil {
			continue
		}
		err := b.unknown
		if err == nil && b.unconfirmed && !slices.Contains(confirmed, b) {
			confirmed = append(confirmed, b)
			err = c.barrier(b.part)
		}
		if err != nil {
			c.abort(err)
		}
	}
}

// confirmRefusal returns the error to send after a request on a local handle failed with err. If this node has lost the
// leadership, that is errStaleHandle, so that the client opens the partition again.
func (c *conn) confirmRefusal(d *handle, err error) error {
	if needsBarrier(err) {
		err = errors.Join(c.barrier(d.part), err)
	}
	if lostLeadership(err) {
		return errStaleHandle
	}
	return err
}

// fence makes the next request take effect only after the connection's earlier publishes are safe. In a cluster, they
// could otherwise be lost with their leader while the request survives. It appends the runs that were read, and waits
// until both other nodes and this one have acknowledged theirs. It returns an error if the connection is closing.
func (c *conn) fence() error {
	m := c.cluster
	// Nothing was forwarded (Dirty), appended here or read since the last fence.
	if !m.Dirty() && !m.appended && len(c.runs) == 0 {
		return nil
	}
	c.applyBatches()
	c.flush()
	if err := m.Fence(); err != nil {
		return err
	}
	if m.appended {
		m.appended = false
		c.awaitReplies()
	}
	if c.isClosing() {
		return c.exitReader()
	}
	return nil
}

// refreshRights is called before a request is denied, because this node may not have seen a right that was just
// granted. It fetches the cluster's metadata, at most once per read, and reports whether the access table changed.
func (c *conn) refreshRights() bool {
	m := c.cluster
	if m == nil || m.refreshed {
		return false
	}
	m.refreshed = true
	forward.Refresh(c.server.lifetime, c.server.options.Cluster)
	return c.server.options.Guard.Table() != c.gate.Table() && c.reviewRights() == nil
}

// sweepHandles removes handles that failed to open or whose leader has changed. Clients open the partition again
// without closing them, so they would otherwise fill the connection's limit. The search for stale ones runs only when
// the number of handles has doubled or reached that limit.
func (c *conn) sweepHandles() {
	m := c.cluster
	// opening has the handles whose OPEN went to another node. awaitRoute completes or drops those that have their
	// answer.
	pending := m.opening[:0]
	for _, d := range m.opening {
		if d.route != nil && !d.route.finished() {
			pending = append(pending, d)
		} else {
			c.awaitRoute(d)
		}
	}
	clear(m.opening[len(pending):])
	m.opening = pending
	limit := c.server.limits.Load().Handles
	if len(c.handles) < min(m.sweepAt, limit) {
		return
	}
	for _, d := range c.handles {
		if d.stale() {
			c.retire(d)
		}
	}
	m.sweepAt = max(2*len(c.handles), 64)
}

// stale reports whether a handle can be removed because its partition has another leader now. The handle may be open on
// another node (route is set) or on this one. It is kept while acks are outstanding, since the client still waits for
// them.
func (d *handle) stale() bool {
	if d.route != nil {
		return d.route.finished() && d.route.remote != nil && d.route.remote.Retired() && !d.conn.cluster.Dirty()
	}
	d.conn.out.mu.Lock()
	defer d.conn.out.mu.Unlock()
	return d.acks.n == 0 && notLeader(d.part.PartLog().Gone())
}

// retire removes a handle whose partition has another leader now. Its subscriptions end with NOT_LEADER, so that the
// client subscribes again. lostLeader is set so that SETTLEs that are still in flight get the same error; see
// refuseSettle.
func (c *conn) retire(d *handle) {
	var ended []*subscription
	c.out.mu.Lock()
	for _, s := range c.out.subs {
		if s.handle == d {
			ended = append(ended, s)
		}
	}
	c.out.mu.Unlock()
	c.cluster.lostLeader.Store(true)
	for _, s := range ended {
		s.endWith(errLeaderChanged)
	}
	c.endUnsubscribed(func(s *subscription) bool { return s.handle == d })
	c.dropHandle(d)
}

// clusterWatch is the watchdog's state on a cluster node.
type clusterWatch struct {
	leaders <-chan struct{}
	changed bool // observe found a change of leaders
	shedder clientShedder
}

// observe runs at each tick of the watchdog. It reassesses whether this node is fit to serve clients, and notes whether
// any leader has changed; the first call counts as a change. It reports whether either event requires check to visit
// all connections, including the quiet ones.
func (w *clusterWatch) observe(s *Server, now int64) bool {
	w.shedder.assess(s, now)
	select {
	case <-w.leaders:
		w.changed = true
	default:
		w.changed = w.leaders == nil
	}
	if w.changed {
		w.leaders = s.options.Cluster.Changed()
	}
	return w.changed || w.shedder.state != forward.Fit
}

// check applies the findings of observe to the connections in list. An unfit node closes them, so that their clients
// move elsewhere, and forwarded work is reviewed after a change of leaders.
func (w *clusterWatch) check(s *Server, list []*conn, now int64) {
	w.shedder.check(s, list, now)
	for _, c := range list {
		c.checkInCluster(now, w.changed)
	}
}

// busyPing is how long the reader may be busy before the watchdog pings the client on its behalf. Clients with several
// addresses, and forwarding nodes, treat about a second of silence as a failure.
const busyPing = 200 * time.Millisecond

// checkInCluster is the watchdog's additional check of a connection on a cluster node. It has the forwarding session
// react to leader changes. If the reader is busy with a slow request, it pings the client, which would otherwise take
// the node for dead.
func (c *conn) checkInCluster(now int64, leadersChanged bool) {
	if !c.established.Load() {
		return
	}
	// A connection from another node forwards nothing itself.
	if !c.cluster.forwarded {
		c.cluster.reviewSoon = c.cluster.Review(c.server.start.Add(time.Duration(now)), leadersChanged)
	}
	busy := time.Duration(now - c.lastReadAt.Load())
	// The pings stop once the reader has been busy for longer than any request may take, so that the client leaves a
	// stuck node.
	if c.native.Load() && c.busy() && c.sock.Stalled() == 0 && busy > busyPing && busy < maxWait+forward.Patience {
		c.ping(now, 0)
	}
}
