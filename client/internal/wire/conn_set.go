package wire

import (
	"context"
	"errors"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

const (
	minSpreadWait = 100 * time.Millisecond // the shortest time that Spread waits for other nodes
	maxSpreadWait = time.Second            // the longest for silent ones, because a consumer's leases wait meanwhile
)

var errSibling = errors.New("another connection of the consumer ended")

// ConnSet is the connections of one reader or consumer: the first, which Peer.Stream made, and one to each other node that
// leads some of its partitions. They share one Inbox and end together, so the consumer handles them as one connection.
// A partition whose leader is unknown or unreachable uses the first, whose node forwards.
//
// Ownership: the consumer's goroutine.
type ConnSet struct {
	// immutable after Spread and Omit
	omits  bool
	topic  string
	conns  []*Conn // by Piece.Via
	routes *adminwire.Routes

	steps []step // oldest first

	// shared with the callbacks of Watch
	watch     atomic.Uint32 // number of the last Watch
	detours   atomic.Uint32 // consecutive checks that found a forwarded partition, including on earlier sets
	moves     atomic.Uint32 // consecutive sets that were given up to find a node that knows the omitted leaders
	misrouted atomic.Bool
}

// ConnSet returns a set that contains only c, a connection from Peer.Stream. previous is the consumer's last set, or nil.
func (c *Conn) ConnSet(topic string, previous *ConnSet) *ConnSet {
	f := &ConnSet{topic: topic, conns: []*Conn{c}}
	if previous != nil {
		f.detours.Store(previous.detours.Load())
		f.moves.Store(previous.moves.Load())
	}
	return f
}

// Spread connects directly to the leaders of partitions, before those are opened. It does nothing without routing, or
// when called again. It returns no error: after a failure, the first node forwards the partition or its OPEN fails.
func (f *ConnSet) Spread(ctx context.Context, partitions []uint32) {
	first := f.conns[0]
	if first.node == 0 || f.routes != nil {
		return
	}
	f.routes = f.ask(ctx)
	f.connectToLeaders(ctx, partitions)
}

// SpreadAll is Spread for all partitions, before their number is known. It saves the node a forwarding connection for
// the OPEN that finds that number. If the topic does not exist yet, it leaves the work to Spread.
func (f *ConnSet) SpreadAll(ctx context.Context) {
	if f.conns[0].node == 0 || f.routes != nil { // no routing, or the routes are already known
		return
	}
	routes := f.ask(ctx)
	var partitions []uint32
	for n, p := range routes.Partitions {
		if p.Leader == 0 { // that OPEN may outlast the election
			return
		}
		partitions = append(partitions, uint32(n))
	}
	if len(partitions) > 0 {
		f.routes = routes
		f.connectToLeaders(ctx, partitions)
	}
}

// connectToLeaders connects to each usable node that leads one of the partitions, except the node of the first
// connection.
func (f *ConnSet) connectToLeaders(ctx context.Context, partitions []uint32) {
	first := f.conns[0]
	var nodes []uint64
	for _, n := range partitions {
		if node := f.routes.Leader(n); node != first.node && !slices.Contains(nodes, node) {
			nodes = append(nodes, node)
		}
	}
	f.connectTo(ctx, slices.DeleteFunc(nodes, func(node uint64) bool { return !first.peer.usable(node) }))
}

// ask requests the leaders of the topic's partitions on the first connection, and waits for the answer. The result is
// empty for a standalone broker or after an error, so that all partitions then use the first connection.
func (f *ConnSet) ask(ctx context.Context) *adminwire.Routes {
	if first := f.conns[0]; first.Hello.Features&protocol.FeatureRoutes != 0 {
		payload, _, err := first.Start(NewCall(), protocol.OpRoutes, 0, f.topic, nil).Wait(ctx)
		if routes, err := first.routesOf(payload, err); err == nil {
			return routes
		}
	}
	return new(adminwire.Routes)
}

// connectTo connects to nodes concurrently, and adds the connections that succeed in time. A slow node must not delay
// the consumer, because the first node can forward to it. So the wait is short, and attempts that outlast it continue
// only to record their result.
func (f *ConnSet) connectTo(ctx context.Context, nodes []uint64) {
	type result struct {
		node uint64
		conn *Conn
	}
	p, in := f.conns[0].peer, f.conns[0].inbox
	results, over := make(chan result), make(chan struct{})
	defer close(over)
	var wait time.Duration
	pending := make(map[uint64]clusterNode)
	attempts := make([]attempt, len(nodes))
	// Start all attempts, and wait for as long as the slowest node usually needs.
	for i, node := range nodes {
		p.connecting.take()
		defer p.connecting.release()
		m, _ := p.nodes.lookup(node)
		// A very distant node must not lengthen the wait.
		if m.took > maxSpreadWait {
			m.took = 0
		}
		wait = max(wait, p.handshakeWait(m, minSpreadWait))
		if p.dialNodeAsync(node, in, &attempts[i], func(c *Conn) {
			select {
			case results <- result{node, c}:
			case <-over:
				discard(c)
			}
		}) {
			pending[node] = m
		}
	}
	// Collect the connections until all attempts have ended or the wait is over.
	timer := time.NewTimer(min(wait, maxSpreadWait))
	defer timer.Stop()
	for len(pending) > 0 {
		select {
		case r := <-results:
			delete(pending, r.node)
			if r.conn != nil {
				r.conn.via = len(f.conns)
				f.conns = append(f.conns, r.conn)
				r.conn.launch()
				in.addConn(f.conns[0], r.conn)
			}
		case <-timer.C:
			// Keep waiting while the handshakes make progress, because forwarding would cost the same node another
			// handshake.
			if p.load.progressing(attempts, time.Now()) {
				timer.Reset(netutil.ProgressCheck)
				continue
			}
			for _, m := range pending {
				p.unreachable(m, os.ErrDeadlineExceeded)
			}
			return
		case <-ctx.Done():
			return
		}
	}
}

// Nearest chooses the partition to open when any one will do, as for learning the number of partitions. It prefers a
// partition whose leader the set is connected to, and then any that has a leader, because OPEN waits during an
// election. Before Spread it costs a request.
func (f *ConnSet) Nearest(ctx context.Context) uint32 {
	routes := f.routes
	if routes == nil {
		routes = f.ask(ctx)
	}
	led := adminwire.LedIn(routes)
	for _, n := range led {
		if f.Conn(n).node == routes.Leader(n) {
			return n
		}
	}
	return led.First()
}

// Omit leaves out the partitions that had no leader at Spread, so that the consumer can start on the others. If none
// had a leader, it leaves out none. When an omitted partition gets a leader, Watch reports Misrouted.
func (f *ConnSet) Omit(ctx context.Context, partitions []uint32) {
	if f.routes == nil { // without routing, Spread has not asked
		f.routes = f.ask(ctx)
	}
	led := func(n uint32) bool { return f.routes.Leader(n) != 0 }
	f.omits = slices.ContainsFunc(partitions, led) && slices.ContainsFunc(partitions, func(n uint32) bool { return !led(n) })
}

// Omitted reports whether Omit excluded a partition.
func (f *ConnSet) Omitted(partition uint32) bool {
	return f.omits && int(partition) < len(f.routes.Partitions) && f.routes.Leader(partition) == 0
}

// Conn returns the connection to a partition's leader. If the set has none, it returns the first connection, whose node
// forwards.
func (f *ConnSet) Conn(partition uint32) *Conn {
	for _, c := range f.conns[1:] {
		if c.node == f.routes.Leader(partition) {
			return c
		}
	}
	return f.conns[0]
}

// Conns returns all connections. The caller must not change the list.
func (f *ConnSet) Conns() []*Conn { return f.conns }

// Watch starts a background check that the partitions, which were just subscribed, use a direct connection to their
// leaders. While one is forwarded through another node, the check is repeated at growing intervals, and sets Misrouted
// once connecting again would help. After that no check is needed, because a change of leader ends the subscription
// anyway.
func (f *ConnSet) Watch(partitions []uint32) {
	if f.routes != nil {
		f.checkLater(partitions, f.watch.Add(1))
	}
}

// checkLater asks for the routes after a pause, and passes them to check. The pause doubles with each check that found
// a detour. watch identifies the call of Watch; a later call ends this series.
func (f *ConnSet) checkLater(partitions []uint32, watch uint32) {
	var pause time.Duration
	if n := f.detours.Load(); n > 0 {
		pause = min(retryNodeLow<<min(n-1, maxDoublings), retryUnproven)
	}
	if f.omits { // the consumer's leases last only a few seconds at a new leader
		pause = min(pause, maxSpreadWait)
	}
	time.AfterFunc(pause, func() {
		if f.watch.Load() != watch {
			return
		}
		f.conns[0].askRoutes(f.topic, func(routes *adminwire.Routes, err error) {
			if err == nil && f.check(partitions, routes) {
				f.checkLater(partitions, watch)
			}
		})
	})
}

// check compares the connections of partitions with their current leaders, and reports whether to check again. If
// connecting again would be better, it sets misrouted and wakes the consumer.
func (f *ConnSet) check(partitions []uint32, routes *adminwire.Routes) (again bool) {
	first := f.conns[0]
	detour := false     // a partition is forwarded or omitted
	leaderless := false // a forwarded partition has no leader
	better := false     // a forwarded partition's leader could be reached directly
	returned := false   // an omitted partition has a leader again
	for _, n := range partitions {
		switch node := routes.Leader(n); {
		case f.Omitted(n):
			detour, returned = true, returned || node != 0
		case first.node != 0 && node != f.Conn(n).node:
			detour, leaderless = true, leaderless || node == 0
			better = better || node == first.node || first.peer.usable(node) && first.peer.connectsQuickly(node)
		}
	}
	if !detour {
		f.detours.Store(0)
		f.moves.Store(0)
		return false
	}
	f.detours.Add(1)
	better = better && !first.peer.load.overloaded(time.Now())
	// Keep the connections unless an omitted partition has returned, a direct route exists, or another node is worth a
	// try. A direct route does not count while a partition has no leader, because subscribing again would wait for that
	// leader.
	if !returned && (!better || leaderless) && !f.tryNextNode(routes) {
		return true
	}
	f.misrouted.Store(true)
	concurrent.Wake(first.inbox.Wake)
	return false
}

// tryNextNode reports whether the consumer should connect again, starting at another node. Partitions may look
// leaderless only because this node cannot reach their leaders. Each node is tried once, or twice while the current one
// is cut off from the majority.
func (f *ConnSet) tryNextNode(routes *adminwire.Routes) bool {
	first := f.conns[0]
	down := 0
	for _, n := range routes.Nodes {
		if !n.Up {
			down++
		}
	}
	maxMoves := len(routes.Nodes) - 1
	if 2*down > len(routes.Nodes) {
		maxMoves *= 2
	}
	if !f.omits || down == 0 || int(f.moves.Load()) >= maxMoves || !first.replaceable() {
		return false
	}
	f.moves.Add(1)
	first.peer.nodes.avoid(first.addr, first.peer.Now())
	return true
}

// connectsQuickly reports whether a node's last handshake was fast enough for Spread to expect the next one in time.
func (p *Peer) connectsQuickly(node uint64) bool {
	m, _ := p.nodes.lookup(node)
	return m.took < maxSpreadWait/2
}

// Misrouted reports whether a new set would connect directly to a leader that this one reaches by forwarding, or not
// at all. Inbox.Wake is signaled when it becomes true.
func (f *ConnSet) Misrouted() bool { return f.misrouted.Load() }

// Leaving reports whether any connection is draining; see Conn.Leaving.
func (f *ConnSet) Leaving() bool { return slices.ContainsFunc(f.conns, (*Conn).Leaving) }

// AskToMove finds out whether the consumer can leave a stopping node at once, and settle its deliveries through
// others. If so it calls then, which must not block.
func (f *ConnSet) AskToMove(then func()) {
	first := f.conns[0]
	if first.Hello.Features&protocol.FeatureRoutes == 0 || !first.replaceable() {
		return
	}
	first.askRoutes(f.topic, func(routes *adminwire.Routes, err error) {
		if err == nil && survivesAStop(routes) {
			then()
		}
	})
}

// survivesAStop reports whether every partition keeps a majority of its replicas if any one node stops.
func survivesAStop(routes *adminwire.Routes) bool {
	for _, p := range routes.Partitions {
		up := 0
		for _, node := range p.Replicas {
			if routes.Node(node).Up {
				up++
			}
		}
		if up-1 <= len(p.Replicas)/2 {
			return false
		}
	}
	return true
}

// Keep sets whether the connections stay open after a broker has announced that it is stopping. A consumer turns this
// on while it has deliveries to settle or commit; see Conn.Keep.
func (f *ConnSet) Keep(on bool) {
	for _, c := range f.conns {
		c.Keep(on)
	}
}

// Changed reports whether the topic was deleted and created again since t last saw it. It asks on every connection,
// because each node checks handles against its own copy of the metadata.
func (f *ConnSet) Changed(ctx context.Context, t *Identity) (bool, error) {
	for _, c := range f.conns {
		if changed, err := t.Changed(ctx, c, f.topic); changed || err != nil {
			return changed, err
		}
	}
	return false, nil
}
