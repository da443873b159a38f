package monitoring

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	nethttp "net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/diagnosis/monitor"
	"github.com/millrace-mq/millrace/broker/group/coordinator"
	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	maxConnections = 64              // at a time; one more is closed
	maxHeader      = 16 << 10        // bytes of request line and header
	headerTime     = 5 * time.Second // to send them
	idleTime       = 60 * time.Second
	answerTime     = 30 * time.Second // for the client to read a response
	closeTime      = time.Second      // for responses in progress to finish during Close
)

// Clients is the server that handles a broker's clients, normally a *server.Server.
type Clients interface {
	Stats() []protocol.Stat      // numbers of process, broker and server
	Beat() time.Duration         // time since the server's periodic check last ran
	Groups() *coordinator.Groups // consumer groups
	Monitor() *monitor.Monitor   // may be nil
}

// Options configure a Server. Zero values select the defaults.
type Options struct {
	Log    *slog.Logger    // default: discard
	Meters *metrics.Meters // what the broker and its server observe; nil = nothing

	Version, Revision, GoVersion string // of the program

	Detail    bool // series per topic, group and subscription, unless a scrape overrides it
	MaxSeries int  // maximum number of such series in one response; default 20,000
}

// phase is the broker's stage between start and stop.
type phase uint32

const (
	starting phase = iota
	serving
	draining
	stopped
)

func (p phase) String() string { return [...]string{"starting", "ok", "draining", "stopped"}[p] }

// Server serves the endpoints on one listener.
//
// Ownership: safe for concurrent use. Bounds: 64 connections; a header of 16 KiB within 5 s; no request body; a
// response must be read within 30 s, and a profile within 30 s after its longest duration.
type Server struct {
	// immutable
	options Options
	log     *slog.Logger
	http    *nethttp.Server
	addr    string
	began   time.Time
	life    context.Context // ends with Close
	cancel  context.CancelFunc
	scrapes chan struct{} // a semaphore for the responses of /metrics that are being built
	spare   sync.Pool     // *scrape

	phase   atomic.Uint32
	misread atomic.Bool   // the configuration had problems when it was last read
	read    atomic.Int64  // when it was last read without problems, ns since 1970
	open    atomic.Int64  // connections
	refused atomic.Uint64 // connections beyond maxConnections

	abandoned atomic.Int32 // collections of scrapes that still wait for the disk

	restartCheck atomic.Pointer[func(context.Context) error] // nil = none

	using   sync.RWMutex // read-held while a handler uses the broker; never over I/O to a peer
	broker  *broker.Broker
	clients Clients

	served  chan error // why Serve of the listener returned
	handled sync.WaitGroup
}

// Start serves l, which it closes at the end. Until Attach the broker is starting.
func Start(l net.Listener, o Options) *Server {
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	o.MaxSeries = cmp.Or(o.MaxSeries, 20_000)
	s := &Server{options: o, log: o.Log, addr: l.Addr().String(), began: time.Now(), scrapes: make(chan struct{}, 2), served: make(chan error, 1)}
	s.read.Store(s.began.UnixNano())
	s.life, s.cancel = context.WithCancel(context.Background())
	s.spare.New = func() any { return newScrape() }
	s.http = &nethttp.Server{
		Handler: s.handler(), ReadHeaderTimeout: headerTime, IdleTimeout: idleTime, MaxHeaderBytes: maxHeader,
		ErrorLog:    slog.NewLogLogger(o.Log.Handler(), slog.LevelDebug),
		BaseContext: func(net.Listener) context.Context { return s.life },
		ConnState:   s.connState,
	}
	go func() { s.served <- s.http.Serve(&boundedListener{l, s}) }()
	return s
}

// Addr is where it listens, host:port.
func (s *Server) Addr() string { return s.addr }

// Attach marks the broker as ready: b is recovered and c serves its clients.
func (s *Server) Attach(b *broker.Broker, c Clients) {
	s.using.Lock()
	s.broker, s.clients = b, c
	s.using.Unlock()
	s.phase.CompareAndSwap(uint32(starting), uint32(serving))
}

// SetRestartCheck makes /restartz fail while check does. It is called only after Attach, and its error is shown to anyone.
func (s *Server) SetRestartCheck(check func(context.Context) error) { s.restartCheck.Store(&check) }

// Reloaded records a configuration reload, and whether it succeeded.
func (s *Server) Reloaded(ok bool) {
	s.misread.Store(!ok)
	if ok {
		s.read.Store(time.Now().UnixNano())
	}
}

// Drain marks the broker as stopping and no longer ready.
func (s *Server) Drain() { s.phase.Store(uint32(draining)) }

// Detach is called before the broker is closed. When it returns, no request uses the broker, though a read of the disk
// that a scrape has abandoned may still be running.
func (s *Server) Detach() {
	s.phase.Store(uint32(stopped))
	s.using.Lock()
	s.broker, s.clients = nil, nil
	s.using.Unlock()
}

// Close stops the server. Responses in progress get one second to finish.
//
// Errors: the error with which the listener failed earlier, if any.
func (s *Server) Close() error {
	ctx, done := context.WithTimeout(s.life, closeTime)
	defer done()
	err := s.http.Shutdown(ctx)
	s.cancel()
	if err != nil { // it is over all the same
		s.log.Debug("http: responses were interrupted", "error", err)
		err = s.http.Close()
	}
	if why := <-s.served; !errors.Is(why, nethttp.ErrServerClosed) {
		err = errors.Join(err, why)
	}
	s.handled.Wait()
	return err
}

// connState tracks the goroutines that net/http starts for connections, so that Close can wait for them.
func (s *Server) connState(_ net.Conn, state nethttp.ConnState) {
	switch state {
	case nethttp.StateNew:
		s.handled.Add(1)
	case nethttp.StateClosed, nethttp.StateHijacked:
		s.handled.Done()
	}
}

// now returns the broker's phase.
func (s *Server) now() phase { return phase(s.phase.Load()) }

// withBroker calls f with the broker, which cannot be detached meanwhile. It returns false if none is attached.
func (s *Server) withBroker(f func(b *broker.Broker, c Clients)) bool {
	s.using.RLock()
	defer s.using.RUnlock()
	if s.broker == nil {
		return false
	}
	f(s.broker, s.clients)
	return true
}

// boundedListener closes new connections beyond maxConnections.
type boundedListener struct {
	net.Listener
	server *Server
}

// Accept returns the next connection that there is room for.
func (l *boundedListener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if l.server.open.Add(1) <= maxConnections {
			return &countedConn{Conn: c, server: l.server}, nil
		}
		l.server.open.Add(-1)
		l.server.refused.Add(1)
		if err := c.Close(); err != nil {
			l.server.log.Debug("http: cannot close a connection over the limit", "error", err)
		}
	}
}

// countedConn decrements the count of open connections when it is closed.
type countedConn struct {
	net.Conn
	server *Server
	closed atomic.Bool
}

// CloseWrite lets net/http half-close the connection, so that the client gets the response even if its request was not
// read completely.
func (c *countedConn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return nil
}

func (c *countedConn) Close() error {
	if c.closed.CompareAndSwap(false, true) {
		c.server.open.Add(-1)
	}
	return c.Conn.Close()
}
