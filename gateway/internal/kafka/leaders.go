package kafka

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/broker/memory/clientmem"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

const (
	routesAge      = 100 * time.Millisecond // the partitions of one request share an answer to ROUTES
	leaderTimeout  = time.Second            // for a connection to a leader
	unreachableFor = 10 * time.Second       // how long no client tries an address that has failed
)

// leaders has the connections of one client to the other nodes of a cluster. A route is only a preference: the client's
// first node forwards whenever a leader is unknown or cannot be reached.
type leaders struct {
	server *Server
	client string // its address

	lock   chan struct{} // capacity 1; guards the fields below
	as     *upstream.Credentials
	links  map[uint64]*native.Conn // by node
	routes adminwire.Routes
	topic  string
	asked  time.Time
}

// route allows direct connections to the leaders of partitions, which log in with these credentials. It is not called
// after a SCRAM login, of which the gateway only forwards the messages.
func (b *broker) route(as upstream.Credentials) {
	b.leaders.lock <- struct{}{}
	b.leaders.as = &as
	<-b.leaders.lock
}

// credentials returns what was passed to route, or nil.
func (b *broker) credentials() *upstream.Credentials {
	b.leaders.lock <- struct{}{}
	defer func() { <-b.leaders.lock }()
	return b.leaders.as
}

func (b *broker) clustered() bool { return b.Hello().Features&protocol.FeatureRoutes != 0 }

// open opens a partition, at its leader if possible. The caller closes it.
func (b *broker) open(ctx context.Context, name partitionName) (*native.Partition, error) {
	p, _, err := b.openWithLink(ctx, name)
	return p, err
}

// openWithLink is open, and also returns the connection on which the partition is open. It tries the leader, and then
// the client's own node, which forwards. That node also waits for an election, after which the new leader is tried.
func (b *broker) openWithLink(ctx context.Context, name partitionName) (*native.Partition, *native.Conn, error) {
	link, known := b.leader(ctx, name, routesAge)
	if link != b.Conn {
		if p, err := link.Open(ctx, name.topic, uint32(name.partition)); !leaderless(err) {
			return p, link, err
		}
	}
	p, err := b.Open(ctx, name.topic, uint32(name.partition))
	if err != nil || known {
		return p, b.Conn, err
	}
	// No leader was known before, and the node has now waited for an election. Switch to the new leader if possible.
	if link, _ = b.leader(ctx, name, 0); link != b.Conn {
		if direct, err := link.Open(ctx, name.topic, uint32(name.partition)); err == nil {
			p.Close()
			return direct, link, nil
		}
	}
	return p, b.Conn, nil
}

// leader returns the connection on which to open a partition: one to its leader if possible, and otherwise the client's
// own. It uses routes of at most the given age. known is false if there is no leader or connecting to it has just
// failed, so that asking again may give a better answer.
func (b *broker) leader(ctx context.Context, name partitionName, age time.Duration) (link *native.Conn, known bool) {
	l := &b.leaders
	if !b.clustered() || !l.server.config.Broker.Routing() {
		return b.Conn, true
	}
	l.lock <- struct{}{}
	defer func() { <-l.lock }()
	// Without the client's credentials, as after a SCRAM login, the gateway cannot log in at another node.
	if l.as == nil {
		return b.Conn, true
	}
	b.renewRoutes(ctx, name.topic, age)
	node := l.routes.Node(l.routes.Leader(uint32(name.partition)))
	// Use the client's own connection if the leader is not up, is the connected node, or has no address for clients.
	if known = nodeUp(&l.routes, node.ID); !known || node.ID == l.routes.Self || node.Client == "" {
		return b.Conn, known
	}
	// Reuse an earlier connection to the leader, unless it has ended.
	if link = l.links[node.ID]; link != nil {
		select {
		case <-link.Ended():
			link.Close()
			delete(l.links, node.ID)
		default:
			return link, true
		}
	}
	// avoidUntil is the time until which no client dials this node, after an attempt has found it unreachable.
	avoidUntil := l.server.unreachable.Get(node.Client, func(*atomic.Int64, uint32) {})
	if time.Now().UnixNano() < avoidUntil.Load() {
		return b.Conn, true
	}
	// The gateway has no memory for another connection, so the client's own node forwards the requests.
	if l.server.clients().Room(clientmem.Connected) == 0 {
		return b.Conn, true
	}
	link, err := l.dial(ctx, node.Client, b.Hello().Cluster)
	if err != nil {
		// The leader has refused the credentials. They are not tried again, because more failures would delay other logins
		// from the gateway's address.
		if errors.Is(err, protocol.Unauthenticated) {
			l.as = nil
		} else if errors.Is(err, upstream.ErrUnreachable) && ctx.Err() == nil {
			avoidUntil.Store(time.Now().Add(unreachableFor).UnixNano())
			l.server.log.Info("cannot reach a leader, so another node forwards", "node", node.Client, "error", err)
		}
		return b.Conn, false
	}
	l.links[node.ID] = link
	return link, true
}

// routes returns the leaders of a topic's partitions and the addresses of the nodes, from an answer that is at most
// routesAge old. The result is empty after an error or if ctx ends, which callers treat as unknown leaders.
func (b *broker) routes(ctx context.Context, topic string) adminwire.Routes {
	select {
	case b.leaders.lock <- struct{}{}:
		defer func() { <-b.leaders.lock }()
	case <-ctx.Done():
		return adminwire.Routes{}
	}
	b.renewRoutes(ctx, topic, routesAge)
	return b.leaders.routes
}

// renewRoutes asks the broker for the routes of a topic, unless leaders.routes has them and is younger than age. The
// lock is held.
func (b *broker) renewRoutes(ctx context.Context, topic string, age time.Duration) {
	l := &b.leaders
	if l.topic == topic && time.Since(l.asked) < age {
		return
	}
	if b.ask(ctx, protocol.OpRoutes, 0, topic, nil, &l.routes) != nil {
		l.routes = adminwire.Routes{} // OPEN reports the error
	}
	l.topic, l.asked = topic, time.Now()
}

// nodeUp reports whether the routes show a node as reachable. The node that has answered is always up. The ID 0 stands
// for no node, as for a partition without a leader.
func nodeUp(routes *adminwire.Routes, id uint64) bool {
	return id == routes.Self && id != 0 || routes.Node(id).Up
}

// dial opens a direct connection to the node at addr, and logs in as the client's user. It first checks that the node
// belongs to the given cluster, so that an outdated address does not receive the user's credentials.
func (l *leaders) dial(ctx context.Context, addr, cluster string) (*native.Conn, error) {
	ctx, cancel := context.WithTimeout(upstream.ForClient(ctx, l.client), leaderTimeout)
	defer cancel()
	nc, err := l.server.config.Broker.Connect(ctx, addr)
	if err != nil {
		return nil, err
	}
	if nc.Hello().Cluster != cluster {
		err = fmt.Errorf("%w: the address belongs to another cluster", upstream.ErrUnreachable)
	} else {
		err = nc.Login(ctx, *l.as)
	}
	if err != nil {
		nc.Close()
		return nil, err
	}
	return native.Connect(ctx, nc, clientName)
}

// close ends the connections. No request of the client is in progress.
func (l *leaders) close() {
	for _, link := range l.links {
		link.Close()
	}
	clear(l.links)
}
