package server

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/group/coordinator"
	"github.com/millrace-mq/millrace/broker/memory/clientmem"
	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/broker/server/buffer"
	"github.com/millrace-mq/millrace/broker/server/forward"
	"github.com/millrace-mq/millrace/broker/server/inproc"
	"github.com/millrace-mq/millrace/broker/server/service"
	"github.com/millrace-mq/millrace/broker/server/socket"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/memlimit"
	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/internal/platform"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
)

// Options configure a server. Zero values select the defaults.
type Options struct {
	Name    string       // as sent in HELLO; default millrace
	Version string       // as sent in HELLO
	Log     *slog.Logger // default: discard

	Process service.Process // handles operator requests for the process; nil = they are refused

	Meters *metrics.Meters // observe requests and connections; may be nil

	// Cluster makes the server a member of a cluster, whose other nodes it then serves and forwards to. Call New before
	// the cluster starts. nil = standalone.
	Cluster Cluster

	// Auth requires every client to authenticate, and authorizes every request. It needs a Guard.
	Auth    bool
	Guard   *guard.Guard   // users, rules, the audit log; nil = nothing is audited
	TLS     *tls.Config    // nil = plaintext
	Proxies []netip.Prefix // peers that start each connection with a PROXY protocol version 2 header

	PrincipalMapping string // as the configuration key tls.principal_mapping; empty = off

	Connections         int   // open at one time; default 10,000
	Strangers           int   // connections that have not completed HELLO and any required AUTH; default 1,000 with TLS or Auth, otherwise no separate limit
	InflightBytes       int64 // read but not yet appended, over all connections; default 256 MiB or a quarter of the memory limit, of which an eighth is reserved for deliveries
	ConnInflightBytes   int64 // the same per connection, exceeded only for a single larger frame; default 8 MiB
	Handles, AllHandles int   // per connection and in total; default 10,000 and as many as fit in memory
	Subscriptions       int   // per connection; default 1,000

	// Legacy serves HermitMQ's protocol on the same port: "auto" (the default), "on" or "off". It is never served with
	// Auth, because it has no authentication.
	Legacy string

	// Refuse is called before each request with the name of its opcode, and before each run with PRODUCE. An error
	// refuses it. It is for tests, runs on the goroutine that reads the connection, and may be nil.
	Refuse func(verb string) error

	// Leasing is locked around each lease call, possibly by several connections at a time. It is for tests that advance
	// the broker's clock, and may be nil.
	Leasing sync.Locker

	Handshake time.Duration // from connect to HELLO, without the wait for a turn; default 5 s
	Ping      time.Duration // a peer that is silent for this long is pinged, and disconnected after 2.5 times as long; default 10 s
	Write     time.Duration // a write that makes no progress for this long ends the connection; default 30 s
}

// setDefaults fills in the options that are zero.
func (o *Options) setDefaults() {
	o.Name = orDefault(o.Name, "millrace")
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	o.Connections = orDefault(o.Connections, 10_000)
	// Strangers limits the connections that have not completed their handshake. That is costly with auth or TLS, so
	// fewer are allowed.
	if o.Strangers == 0 && (o.Auth || o.TLS != nil) {
		o.Strangers = min(1000, o.Connections)
	}
	o.Strangers = orDefault(o.Strangers, o.Connections)
	o.InflightBytes = orDefault(o.InflightBytes, memlimit.ForBuffers(protocol.MaxInflight, memlimit.Current()))
	o.ConnInflightBytes = orDefault(o.ConnInflightBytes, protocol.MaxConnInflight)
	o.Handles = orDefault(o.Handles, protocol.MaxHandles)
	o.AllHandles = orDefault(o.AllHandles, unlessMemoryIsKnown(defaultAllHandles))
	o.Subscriptions = orDefault(o.Subscriptions, protocol.MaxSubscriptions)
	o.Legacy = orDefault(o.Legacy, "auto")
	o.Handshake = orDefault(o.Handshake, 5*time.Second)
	o.Ping = orDefault(o.Ping, 10*time.Second)
	o.Write = orDefault(o.Write, 30*time.Second)
}

// legacy reports whether the legacy protocol is served.
func (o *Options) legacy() bool { return o.Legacy != "off" && !o.Auth }

func orDefault[T comparable](v, otherwise T) T {
	var zero T
	if v == zero {
		return otherwise
	}
	return v
}

// Server serves clients of one broker on any number of listeners.
//
// Ownership: safe for concurrent use. The caller owns the broker and closes it after the server.
type Server struct {
	suspension platform.PauseDetector

	// immutable
	broker   *broker.Broker
	inMemory int64 // Broker.InMemory
	groups   *coordinator.Groups
	service  service.Service
	router   *forward.Router // nil = standalone
	options  Options
	log      *slog.Logger
	buffers  *buffer.Pool
	maxRead  int             // bytes; the limit of a read buffer, unless one frame needs more
	lifetime context.Context // cancelled when the server closes
	cancel   context.CancelFunc
	start    time.Time
	loops    map[loopKind][]*publishLoop
	logins   *netutil.HandshakeQueue
	limiter  guard.LoginLimiter
	tls      *tls.Config // Options.TLS, with handshakes that wait in logins

	mapping *certs.Mapping // of Options.PrincipalMapping

	clients          *clientmem.Budget
	memory           *clientmem.Account // of txnBytes
	allSubscriptions int64              // the limit of all connections together
	allTransactions  int64              // the limit of txnBytes

	limits        atomic.Pointer[Limits] // replaced by Reconfigure
	spares        spares
	counts        counts
	tick          atomic.Int64  // coarse clock: ns since start at the watchdog's last check; never 0
	draining      atomic.Bool   // new runs are refused
	drainStart    atomic.Int64  // tick at which the drain began, ns
	drainDeadline atomic.Int64  // tick at which the remaining connections are closed, ns; 0 = no deadline
	numConns      atomic.Int64  // len(conns)
	handshaking   atomic.Int64  // connections that have not completed the handshake
	operators     atomic.Int64  // connections that were admitted beyond the memory for clients
	observers     atomic.Int64  // connections that follow the drain's progress
	drainStarted  chan struct{} // makes the watchdog switch to drainCheckInterval
	overBudgetMu  sync.Mutex    // held by the one legacy producer that may exceed the memory budget, until it has appended

	txnBytes atomic.Int64 // bytes charged for the transactions of all connections

	mu         sync.Mutex
	conns      map[uint64]*conn
	active     map[uint64]*conn // those of conns that are not quiet
	listeners  map[net.Listener]struct{}
	lastConnID uint64
	forwarded  int           // number of conns that other nodes or the HTTP API opened
	refusing   int           // number of conns that have a refusal
	closing    bool          // new connections are refused
	empty      chan struct{} // closed when closing and the last connection ended

	background sync.WaitGroup // accept loops, publish loops, the watchdog and the monitor
	readers    sync.WaitGroup // one per connection

	groupPartsBytes clientmem.FairShare // held by the groupParts of all connections
}

// New returns a server for b. The caller must close it, even if Serve is never called.
func New(b *broker.Broker, o Options) *Server {
	o.setDefaults()
	s := &Server{broker: b, options: o, log: o.Log, buffers: buffer.New(o.InflightBytes, minDeliveryBudget), start: time.Now(),
		conns: make(map[uint64]*conn), active: make(map[uint64]*conn), listeners: make(map[net.Listener]struct{}), empty: make(chan struct{}), drainStarted: make(chan struct{}, 1)}
	// Set the limits on clients and logins, and prepare TLS.
	s.clients = b.Clients()
	s.allSubscriptions = int64(unlessMemoryIsKnown(defaultAllSubscriptions))
	s.allTransactions = max(maxConnTransactions, memlimit.ForBuffers(maxAllTransactions, memlimit.Current()))
	s.logins = &netutil.HandshakeQueue{Limit: o.Strangers, MaxWait: maxLoginWait}
	s.limiter.MaxWaiting = (min(o.Strangers, o.Connections) + 1) / 2
	s.monitorCertificates()
	if o.TLS != nil {
		s.tls = netutil.HandshakeTLS(s.TLS())
	}
	// Set up the group coordinator and, on a cluster node, the forwarding to other nodes.
	if o.Cluster == nil {
		s.groups = coordinator.New(b, o.Log)
	} else {
		s.groups = coordinator.NewMember(b, o.Log, o.Cluster, o.Cluster)
		s.joinCluster(o.Cluster)
	}
	s.clients.Measure(s.clientBytes)
	s.shareBuffers()
	b.Runtime().Validation.SetBudget(s.buffers)
	s.loops = newLoops(s)
	s.inMemory = b.InMemory()
	// Build the service, which executes the requests that need no connection.
	s.service = service.Service{Broker: b, Groups: s.groups, Guard: o.Guard, Process: o.Process, Health: s.health, Stats: s.Stats, AccessChanged: s.applyRights}
	s.service.Attempts = new(binding.Gate)
	s.service.Cluster = o.Cluster
	s.Reconfigure(Limits{Connections: o.Connections, Handles: o.Handles, Subscriptions: o.Subscriptions})
	s.maxRead = max(buffer.Busy, buffer.LargestWithin(min(maxReadBuffer, o.ConnInflightBytes)))
	s.lifetime, s.cancel = context.WithCancel(context.Background())
	s.service.Restores = service.NewRestoreTable(s.lifetime, b, &s.background)
	// Start the background work.
	s.setTick()
	s.watchOrigins()
	s.service.StartCron(o.Auth)
	if o.Auth {
		s.service.RestrictReaders()
	}
	s.startMonitor()
	s.background.Add(1)
	go s.watchdog()
	s.background.Go(func() { s.suspension.Run(s.lifetime.Done()) })
	return s
}

// Serve accepts connections from l until the server closes. It closes l.
//
// Errors: net.ErrClosed after Shutdown or Close; otherwise the error that ended the listener.
func (s *Server) Serve(l net.Listener) error {
	s.mu.Lock()
	if s.closing {
		s.mu.Unlock()
		return errors.Join(net.ErrClosed, l.Close())
	}
	s.listeners[l] = struct{}{}
	s.background.Add(1)
	s.mu.Unlock()
	defer s.background.Done()
	defer func() {
		s.mu.Lock()
		delete(s.listeners, l)
		s.mu.Unlock()
	}()
	if local, ok := l.(interface{ Attach(inproc.Host) }); ok {
		local.Attach(localHost{s})
	}
	return s.accept(l)
}

// Bounds of the exponential backoff after a failed accept.
const (
	minAcceptPause = 5 * time.Millisecond
	maxAcceptPause = time.Second
)

// accept is the accept loop. It retries errors such as EMFILE, because descriptors are freed when clients disconnect.
func (s *Server) accept(l net.Listener) error {
	pause := minAcceptPause
	for {
		nc, err := socket.Accept(l)
		if err == nil {
			pause = minAcceptPause
			// While the queue of logins is full, further connections wait in the kernel's backlog.
			if s.queuesLogin(nc) {
				s.logins.AwaitRoom(s.lifetime)
			}
			s.admit(nc)
			continue
		}
		if s.lifetime.Err() != nil || s.draining.Load() || errors.Is(err, net.ErrClosed) {
			return net.ErrClosed
		}
		s.counts.acceptErrors.Add(1)
		s.log.Warn("accept failed", "error", err, "pause", pause)
		if concurrent.Sleep(s.lifetime, pause) != nil {
			return net.ErrClosed
		}
		pause = min(2*pause, maxAcceptPause)
	}
}

// admit starts a connection's reader, or refuses the connection if there are too many. A TLS client could not read a
// plaintext refusal, so it may be admitted with c.refusal set, and is then refused after the handshake. The HTTP API
// limits its own connections.
func (s *Server) admit(nc net.Conn) {
	local := httpOrigin(nc) != nil
	s.mu.Lock()
	if s.closing {
		s.mu.Unlock()
		s.reject(nc, &protocol.Error{Code: protocol.ShuttingDown})
		return
	}
	refusal := s.tooManyConnections(nc)
	if refusal != nil && !s.mayRefuseAfterHandshake(nc) {
		s.mu.Unlock()
		s.reject(nc, refusal)
		return
	}
	// forwarded counts the connections that other nodes or the HTTP API have opened.
	if local {
		s.forwarded++
	}
	s.handshaking.Add(1)
	s.lastConnID++
	c := newConn(s, s.wrapTLS(nc), s.lastConnID)
	if refusal != nil {
		c.refusal = refusal
		s.refusing++
	}
	if s.queuesLogin(nc) {
		c.login = s.logins.Enter(nc, c.evictUnauthenticated)
	}
	s.conns[c.id], s.active[c.id] = c, c
	s.numConns.Add(1)
	s.readers.Add(1)
	s.mu.Unlock()
	s.counts.accepted.Add(1)
	go s.serveConn(c)
}

// serveConn is a connection's reader goroutine. When the connection ends, it removes it from the server's tables and
// from every count that included it. If that was the last connection of a closing server, it lets Shutdown continue.
func (s *Server) serveConn(c *conn) {
	// After the handshake the reader moves to a new goroutine, which drops the stack that the handshake grew.
	if c.runReader() {
		go s.serveConn(c)
		return
	}
	defer s.readers.Done()
	if !c.established.Load() {
		s.handshaking.Add(-1)
		c.login.Leave()
	}
	s.options.Meters.Close(metrics.Closing(c.closeReason.Load()))
	s.mu.Lock()
	delete(s.conns, c.id)
	delete(s.active, c.id)
	s.numConns.Add(-1)
	if c.InProcess() || c.cluster != nil && c.cluster.forwarded {
		s.forwarded--
	}
	if c.refusal != nil {
		s.refusing--
	}
	if c.observesDrain.Load() {
		s.observers.Add(-1)
	}
	if s.closing && len(s.conns) == 0 {
		close(s.empty)
	}
	s.mu.Unlock()
}

// reject refuses a new connection before it is served: it sends a GOAWAY with the reason e, and closes nc. The frame
// fits any socket buffer, so the write does not block the accept loop.
func (s *Server) reject(nc net.Conn, e *protocol.Error) {
	s.counts.refusedConns.Add(1)
	if s.encrypts(nc) { // a TLS client cannot read a plaintext GOAWAY
		if err := nc.Close(); err != nil {
			s.log.Debug("connection rejected", "error", err)
		}
		return
	}
	detail := e.AppendTo(nil)
	var h protocol.Header
	h.PutGoAway(e.Code, 0, 0, len(detail))
	err := nc.SetWriteDeadline(time.Now().Add(minAcceptPause))
	if err == nil {
		_, err = nc.Write(append(h[:], detail...))
	}
	if err = errors.Join(err, nc.Close()); err != nil {
		s.log.Debug("connection rejected", "error", err)
	}
}

// Close closes every connection and waits for all goroutines. Appended data is kept, and pending requests get no
// response.
func (s *Server) Close() error {
	for _, c := range s.stopAccepting() {
		c.abort(nil)
	}
	s.cancel()
	s.buffers.Wake()
	s.readers.Wait()
	for _, l := range slices.Concat(slices.Collect(maps.Values(s.loops))...) {
		l.close()
	}
	s.background.Wait()
	s.groups.Close()
	return nil
}

// stopAccepting marks the server as closing, closes the listeners, and returns the open connections. If there are none,
// it signals s.empty, for which Shutdown waits. It may be called more than once.
func (s *Server) stopAccepting() []*conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.closing {
		s.closing = true
		if len(s.conns) == 0 {
			close(s.empty)
		}
	}
	for l := range s.listeners {
		if err := l.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
			s.log.Warn("cannot close a listener", "error", err)
		}
	}
	list := make([]*conn, 0, len(s.conns))
	for _, c := range s.conns {
		list = append(list, c)
	}
	return list
}

// Groups returns the coordinators of the consumer groups.
func (s *Server) Groups() *coordinator.Groups { return s.groups }

// Beat returns the time since the periodic check of the connections last ran. The check runs several times a second.
func (s *Server) Beat() time.Duration { return time.Since(s.start) - time.Duration(s.tick.Load()) }

// isClosing reports whether the server has stopped accepting connections, so that a client cannot reconnect.
func (s *Server) isClosing() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.closing
}

func (s *Server) connections() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.conns)
}
