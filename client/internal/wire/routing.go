package wire

import (
	"context"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/operation"
)

// This file routes a Link's sources to the leaders of their partitions. Routes only save a hop: a source works on any
// connection, and uses the shared one whenever there is no better one.

// routingState is guarded by the Link's mu. Entries that no source has asked for during two sweeps are removed.
type routingState struct {
	started bool          // the other fields are set, which happens only for a link to a cluster
	changed chan struct{} // capacity 1: sources should ask for their connection again
	topics  map[string]*topicRoutes
	directs map[uint64]*directConn // by node
}

// unusedSweeps is the number of sweeps after which an entry that no source asks for is removed.
const unusedSweeps = 2

// topicRoutes are the last known leaders of a topic.
type topicRoutes struct {
	id      uint64
	leaders []leader // by partition
	unused  int      // sweeps since the last use

	asking bool  // a ROUTES request is unanswered
	stale  bool  // ROUTES must be sent again
	via    *Conn // the connection to send it on; nil = the shared one
}

type leader struct {
	node uint64 // 0 = unknown
	term uint32
}

// merge applies a response to ROUTES, and reports whether a leader changed. The responding node may lag or be cut off,
// so neither an older term nor a missing leader replaces a leader that is still a member.
func (t *topicRoutes) merge(routes *adminwire.Routes) (changed bool) {
	if t.id != routes.Topic { // a new topic of that name, whose terms start again
		t.id, t.leaders, changed = routes.Topic, nil, true
	}
	for i, p := range routes.Partitions {
		if i == len(t.leaders) {
			t.leaders = append(t.leaders, leader{})
		}
		// Take the reported leader if its term is at least as new, or if the known leader is no longer a member.
		if old := t.leaders[i]; p.Leader != 0 && p.Term >= old.term || routes.Node(old.node).ID == 0 {
			t.leaders[i] = leader{p.Leader, p.Term}
			changed = changed || p.Leader != old.node
		}
	}
	return changed
}

// directConn is the connection to a node other than that of the shared connection.
type directConn struct {
	conn   *Conn // nil = not connected
	end    context.CancelFunc
	unused int // sweeps since the last use
}

// startRouting is called for each new shared connection. Leaders may have changed while the client was disconnected, so
// it marks all routes as stale. The first connection to a cluster starts routingLoop; without routing, the routes are
// dropped. The caller holds mu.
func (l *Link) startRouting(c *Conn) {
	for _, t := range l.topics {
		t.stale = true
		for i := range t.leaders { // a restored cluster restarts its terms
			t.leaders[i].term = 0
		}
	}
	if c.node == 0 {
		clear(l.topics)
		return
	}
	if !l.started {
		l.routingState = routingState{started: true, changed: make(chan struct{}, 1), topics: map[string]*topicRoutes{}, directs: map[uint64]*directConn{}}
		l.wg.Add(1)
		go l.routingLoop()
	}
	concurrent.Wake(l.changed)
}

// Route returns the best connection for a partition, or nil if there is none. If the leader's node has no connection
// yet, one is opened in the background, and Source.Rerouted follows.
//
// A source calls it with its own lock held, so that Source.Lost cannot come between Route and the use of its result.
func (l *Link) Route(topic string, partition uint32) *Conn {
	l.mu.Lock()
	defer l.mu.Unlock()
	t := l.topics[topic]
	if t == nil {
		return l.conn
	}
	t.unused = 0 // keeps sweep from forgetting the topic's routes
	if int(partition) >= len(t.leaders) {
		return l.conn
	}
	node := t.leaders[partition].node
	// No known leader, the shared connection already reaches it, or the client is closed.
	if node == 0 || l.conn != nil && l.conn.node == node || l.peer.Life.Err() != nil {
		return l.conn
	}
	d := l.directs[node]
	if d == nil {
		ctx, end := context.WithCancel(l.peer.Life)
		d = &directConn{end: end}
		l.directs[node] = d
		l.wg.Add(1)
		go l.keepDirect(ctx, node, d)
	}
	d.unused = 0 // keeps sweep from closing the connection
	if d.conn != nil {
		return d.conn
	}
	return l.conn
}

// Refresh asks for the leaders of a topic without waiting. via is the connection to ask; nil = the shared one. It does
// nothing while the link has no routes to keep current.
//
// A change of leader ends the partition's handles on every node, and their owners then send OPEN again. So a caller
// that refreshes after each OPEN learns of every change of leader.
func (l *Link) Refresh(topic string, via *Conn) {
	l.mu.Lock()
	if !l.started {
		l.mu.Unlock()
		return
	}
	t := l.topics[topic]
	if t == nil {
		t = new(topicRoutes)
		l.topics[topic] = t
	}
	t.stale, t.via = true, via
	l.mu.Unlock()
	l.ask(topic, t)
}

// ask requests the leaders of a topic if the known ones are stale, and wakes routingLoop if the answer changes them.
// Only one request for a topic is in flight. If the routes become stale again meanwhile, another request follows the
// answer.
func (l *Link) ask(topic string, t *topicRoutes) {
	l.mu.Lock()
	c := t.via
	if c == nil {
		c = l.conn
	}
	// Do not ask if a request is in flight, the routes are current, or there is no connection to a node of a cluster.
	if t.asking || !t.stale || c == nil || c.node == 0 {
		l.mu.Unlock()
		return
	}
	t.asking, t.stale, t.via = true, false, nil
	l.mu.Unlock()
	c.askRoutes(topic, func(routes *adminwire.Routes, err error) {
		l.mu.Lock()
		staleAgain := t.stale
		t.asking = false
		if err != nil {
			// After a retriable error the routes stay stale, so that they are requested again after the next sweep.
			t.stale = t.stale || Retriable(err)
		} else if t.merge(routes) {
			concurrent.Wake(l.changed)
		}
		l.mu.Unlock()
		if staleAgain {
			l.ask(topic, t)
		}
	})
}

// routingLoop notifies the sources of new routes, and sweeps periodically, until Close.
func (l *Link) routingLoop() {
	defer l.wg.Done()
	tick := time.NewTicker(PollInterval)
	defer tick.Stop()
	for {
		select {
		case <-l.changed:
		case <-tick.C:
			l.sweep()
		case <-l.peer.Life.Done():
			return
		}
		l.mu.Lock()
		sources, stale := l.allSources(), map[string]*topicRoutes{}
		for name, t := range l.topics {
			if t.stale {
				stale[name] = t
			}
		}
		l.mu.Unlock()
		for _, source := range sources {
			source.Rerouted()
		}
		for name, t := range stale {
			l.ask(name, t)
		}
	}
}

// sweep removes unused routes and connections. It also requests the list of nodes, so that even an idle client knows
// where to fail over.
func (l *Link) sweep() {
	l.mu.Lock()
	for name, t := range l.topics {
		if t.unused++; t.unused > unusedSweeps {
			delete(l.topics, name)
		}
	}
	for node, d := range l.directs {
		if d.unused++; d.unused > unusedSweeps && (d.conn == nil || d.conn.idle()) {
			delete(l.directs, node)
			d.end()
		}
	}
	c := l.conn
	l.mu.Unlock()
	if c != nil && c.node != 0 {
		c.askRoutes("", func(*adminwire.Routes, error) {})
	}
}

// keepDirect keeps a direct connection to a node that leads some of the producers' partitions, and reconnects until ctx
// ends. It tells the sources when the connection comes and goes. The shared connection can forward instead, so no
// attempt is made while the cluster is overloaded or the address is in its backoff.
func (l *Link) keepDirect(ctx context.Context, node uint64, d *directConn) {
	defer l.wg.Done()
	p := l.peer
	// Each iteration makes one attempt, and a pause follows it.
	for ok := true; ok; ok = p.Pause(ctx, retryNodeLow) {
		if m, known := p.nodes.lookup(node); !known || p.Now() < m.retryAt || p.load.overloaded(time.Now()) {
			continue
		}
		c, err := p.dialNode(ctx, node, nil, new(attempt))
		if err != nil {
			continue
		}
		c.launch()
		stop := context.AfterFunc(ctx, func() { c.Fail(ErrClosed) })
		p.Log.Debug("connected to a leader", "addr", c.addr)
		l.mu.Lock()
		d.conn = c
		l.mu.Unlock()
		concurrent.Wake(l.changed)

		err = c.Join()
		stop()
		l.failIdleConns(c)
		l.mu.Lock()
		d.conn = nil
		sources := l.allSources()
		l.mu.Unlock()
		p.Log.Debug("disconnected from a leader", "addr", c.addr, "err", err)
		for _, source := range sources {
			source.Lost(c, err)
		}
	}
}

// idle reports whether all runs and requests are answered.
func (c *Conn) idle() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.sent.runs == 0 && len(c.calls) == 0
}

// connFor returns the connection for a request, and a function to call after the answer. A request that concerns one node
// goes only to an address that the program gave, even after the shared connection has moved to an advertised one.
//
// Errors: those of Conn and Connect.
func (l *Link) connFor(ctx context.Context, op protocol.Opcode) (c *Conn, done func(), err error) {
	p := l.peer
	// The shared connection serves, unless the request concerns one node and the connection goes to an advertised
	// address.
	if c, err = l.Conn(ctx); err != nil || operation.Of(op).Route != operation.ThisNode || slices.Contains(p.nodes.given, c.addr) {
		return c, func() {}, err
	}
	// Open a temporary connection to one of the given addresses.
	for pause := p.NewBackoff(); ; {
		if c, err = p.race(ctx, p.nodes.given, nil, nil); err == nil {
			c.launch()
			return c, func() { p.EndStream(c) }, nil
		}
		if IsPermanent(err) {
			return nil, nil, err
		}
		if !p.Pause(ctx, pause.Next()) {
			if p.Life.Err() != nil {
				return nil, nil, ErrClosed
			}
			return nil, nil, contextError(ctx, err)
		}
	}
}
