package kafka

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/internal/platform"
	"github.com/millrace-mq/millrace/protocol"
)

// Defaults of Config.
const (
	DefaultMaxConnections = 10_000
	DefaultMemory         = 256 << 20
)

// Config configures a Server. Only Broker is required.
type Config struct {
	Broker *upstream.Broker

	// Advertise is the HOST:PORT at which clients reach this gateway. Empty = the address that each client connected to.
	Advertise string

	// Gateways lists the advertised addresses of all gateways of a cluster, including Advertise. Every gateway gets the
	// same list, in any order. Empty = only this one.
	Gateways []string

	// Discover replaces Gateways with a list that may change, and need not include Advertise. It must not block.
	Discover func() []string

	// Node is the ID of the node in this process, whose partitions this gateway should serve. 0 = there is none.
	Node uint64

	// DialGateway connects to another gateway to see whether it is up. The connection must have CloseWrite. Nil = TCP.
	DialGateway func(ctx context.Context, addr string) (net.Conn, error)

	// FetchByID advertises Fetch by topic ID also to clients that are not known to need it.
	FetchByID bool

	// CertificateToken returns the token with which the gateway logs in clients by their certificates. Nil = it does not.
	CertificateToken func() (string, error)

	MaxConnections int          // 0 = DefaultMaxConnections
	Memory         int64        // bytes of all requests and responses; 0 = DefaultMemory
	Log            *slog.Logger // nil = no log
}

// Server is a Kafka listener.
type Server struct {
	suspension platform.PauseDetector

	config      Config
	log         *slog.Logger
	apis        map[int16]api
	gateways    *gateways
	members     members
	memory      budget
	counters    counters
	limiter     guard.LoginLimiter
	handshakes  netutil.HandshakeQueue
	authOff     atomic.Bool // the broker asked for no login at the last connection
	cannotServe atomic.Bool // the last checkBroker has failed
	diskFailed  atomic.Bool // a segment could not be read during a response; see sendsFromSegments

	maxSubscribed int // subscriptions of a consumer; the broker's default limit

	unreachable   native.Table[string, atomic.Int64]      // by a node's address: when to try it again, in Unix ns
	searched      native.Table[timeSearch, atomic.Uint64] // the offset up to which a search has found nothing
	timeIndexes   native.Table[logName, atomic.Pointer[timeIndex]]
	warnings      native.Table[warning, atomic.Int64] // when each may be logged again, in Unix ns
	topicNames    topicNames
	closedWriters closedWriters
	pools         pools

	topicChanges atomic.Uint64 // counts the requests that have created, deleted or reconfigured a topic

	converting  chan struct{} // one element for each batch that is being decompressed
	overdrawing chan struct{} // capacity 1: full while a batch exceeds the memory budget; see sendLate
	turnedAway  slots         // one for each refused connection that is still open; see closeAfter

	ctx      context.Context // ends when Shutdown stops waiting for clients
	cancel   context.CancelFunc
	draining context.Context // ends when Shutdown begins
	drain    context.CancelFunc
	running  sync.WaitGroup // every goroutine; those that are not connections end with ctx
	serving  sync.WaitGroup // connections

	mu      sync.Mutex
	conns   int
	origins map[netip.Addr]*origin // those with connections

	inService    context.Context // ends when the gateway withdraws, and is replaced when it returns
	leaveService context.CancelFunc
}

// New returns a server, which the caller ends with Shutdown.
func New(config Config) (*Server, error) {
	config.MaxConnections = cmp.Or(config.MaxConnections, DefaultMaxConnections)
	s := &Server{config: config, log: cmp.Or(config.Log, slog.New(slog.DiscardHandler)), apis: map[int16]api{}, converting: make(chan struct{}, 4)}
	s.maxSubscribed = protocol.MaxSubscriptions
	s.limiter.MaxWaiting = maxWaitingLogins
	s.overdrawing = make(chan struct{}, 1)
	s.handshakes.Limit = config.MaxConnections
	s.turnedAway = make(slots, maxTurnedAway)
	s.inService, s.leaveService = context.WithCancel(context.Background())
	s.origins = map[netip.Addr]*origin{}
	s.counters.errors = map[errorKind]uint64{}
	s.memory.limit = int(cmp.Or(config.Memory, DefaultMemory))
	s.memory.share(s.clients())
	for _, a := range apis() {
		s.apis[a.key] = a
	}
	var err error
	if s.gateways, err = newGateways(config, s.log); err != nil {
		return nil, err
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.draining, s.drain = context.WithCancel(s.ctx)
	s.running.Go(func() { s.suspension.Run(s.draining.Done()) })
	s.gateways.watch(s.ctx, &s.running)
	if len(s.gateways.all()) > 1 || config.Discover != nil {
		s.running.Go(s.watchBroker)
	}
	return s, nil
}

// Serve accepts clients until Shutdown, and then returns nil. It closes the listener. For TLS, pass a listener from
// NewTLSListener.
func (s *Server) Serve(listener net.Listener) error {
	defer listener.Close()
	defer context.AfterFunc(s.draining, func() { _ = listener.Close() })() // Accept reports it
	for {
		nc, err := listener.Accept()
		switch {
		case err == nil:
			s.admit(nc)
		case s.draining.Err() != nil:
			return nil
		case errors.Is(err, net.ErrClosed):
			return err
		default: // out of descriptors, for example
			s.log.Warn("cannot accept a Kafka connection", "error", err)
			_ = concurrent.Sleep(s.draining, 100*time.Millisecond) // the next Accept fails if it was cut short
		}
	}
}

// hasRoom reports whether a host may open another connection; mu is held. A host may have only a multiple of the
// connections that are still free, so that it cannot lock out all other hosts.
func (s *Server) hasRoom(from *origin) bool {
	return from.conns < heldPerFree*(s.config.MaxConnections-s.conns)
}

// admit starts serving a new connection. It refuses the connection if the gateway has withdrawn or is draining, or if
// the client's host has used up its share of the connections or of the memory.
func (s *Server) admit(nc net.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	inService := s.inService
	// The gateway has withdrawn because it cannot serve and another one can. A reset sends the client there.
	if inService.Err() != nil {
		s.resetSoon(nc)
		return
	}
	host := netutil.HostOf(addrOf(nc))
	from := s.origins[host]
	if from == nil {
		from = newOrigin(host)
	}
	if s.draining.Err() != nil || !s.hasRoom(from) {
		s.log.Warn("refused a Kafka connection", "client", nc.RemoteAddr().String(), "connections", s.conns, "of_this_host", from.conns, "limit", s.config.MaxConnections)
		s.counters.failed.Add(1)
		s.turnAway(nc)
		return
	}
	if err := s.admitMemory(nc, from); err != nil {
		s.log.Warn("refused a Kafka connection", "client", nc.RemoteAddr().String(), "of_this_host", from.conns, "error", err)
		s.counters.failed.Add(1)
		s.turnAway(nc)
		return
	}
	// Count the connection while it is served, in total and for its host.
	s.clients().Add(connectionBytes(nc))
	s.conns++
	from.conns++
	s.origins[host] = from
	s.serving.Go(func() {
		s.serve(inService, nc, from)
		s.mu.Lock()
		defer s.mu.Unlock()
		s.clients().Add(-connectionBytes(nc))
		s.conns--
		from.conns--
		if from.conns == 0 {
			delete(s.origins, host)
		}
	})
}

// Shutdown stops accepting, answers the requests that were read, and closes the connections. When ctx ends first, it
// closes them at once and returns the error of ctx.
func (s *Server) Shutdown(ctx context.Context) error {
	s.mu.Lock()
	s.drain()
	s.mu.Unlock()
	inTime := context.AfterFunc(ctx, s.cancel)
	s.serving.Wait()
	s.cancel()
	s.running.Wait()
	if !inTime() {
		return ctx.Err()
	}
	return nil
}
