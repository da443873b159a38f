package sqs

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/api/httplimit"
	"github.com/millrace-mq/millrace/api/lease"
	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/memory/clientmem"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/internal/platform"
)

// The defaults of Config.
const (
	DefaultMemory         = 256 << 20
	DefaultMaxConnections = 10_000
)

const (
	requestTimeout = 30 * time.Second // for the broker to answer
	sweepInterval  = 10 * time.Second
	reloadInterval = 2 * time.Second // of the access keys
)

// Config configures a Server. Only Broker is required.
type Config struct {
	Broker *upstream.Broker
	Keys   *Keys    // nil = any signature is accepted, and the gateway does not log in
	Hosts  []string // names accepted in Host, besides IP addresses and localhost
	Log    *slog.Logger

	EncryptedDisks bool // the operator says so, and queues may have SqsManagedSseEnabled

	Memory         int64 // bytes of request and response bodies
	MaxConnections int
}

// Server is an SQS endpoint.
type Server struct {
	options  Config
	http     *http.Server
	stopping context.Context // ends when waiting requests have to return
	stop     context.CancelFunc
	running  sync.WaitGroup

	connections httplimit.Connections
	budget      httplimit.Budget
	sessions    *native.Sessions[sessionKey]
	receiver    lease.Receiver
	queues      native.Table[cacheKey, atomic.Pointer[queue]]
	changes     atomic.Uint64 // of queues, through this gateway
	moves       atomic.Int32  // move tasks that this gateway runs
	refusals    refusals
	counters    counters
	suspension  platform.PauseDetector
	limiter     guard.LoginLimiter  // of signatures
	unverified  clientmem.FairShare // bytes of bodies from connections without a right signature so far, by host
}

// sessionKey selects the session, a set of connections to the broker, that a request uses. Administrative actions get
// their own, because the broker answers the requests of a connection one at a time and they would delay sends and
// receives.
type sessionKey struct {
	token string
	addr  netip.Addr
	admin bool

	certificate certs.Certificate // its revocation ends the session's links
}

// New returns a server, which its owner ends with Shutdown.
func New(c Config) *Server {
	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))
	c.MaxConnections = cmp.Or(c.MaxConnections, DefaultMaxConnections)
	s := &Server{options: c, sessions: native.NewSessions[sessionKey](c.Broker.SessionOptions())}
	s.stopping, s.stop = context.WithCancel(context.Background())
	s.limiter.MaxWaiting = (c.MaxConnections + 1) / 2
	s.counters = newCounters()
	s.receiver.Log = c.Log
	s.connections = httplimit.Connections{Limit: c.MaxConnections, Strangers: c.MaxConnections, Setting: "--sqs-connections", Memory: c.Broker.Clients()}
	s.budget = httplimit.Budget{Limit: cmp.Or(c.Memory, DefaultMemory), Setting: "--sqs-memory", Stop: s.stopping.Done(), Clients: c.Broker.Clients()}
	s.budget.Open()
	s.http = httplimit.NewServer(http.HandlerFunc(s.serve), &s.connections, c.Log)
	s.http.ConnContext = withPeer
	s.running.Go(s.maintain)
	s.running.Go(s.searchTasks)
	s.running.Go(func() { s.suspension.Run(s.stopping.Done()) })
	return s
}

// Serve answers requests until Shutdown, and then returns http.ErrServerClosed.
func (s *Server) Serve(l net.Listener) error { return s.http.Serve(l) }

// Shutdown stops accepting, ends long polls, and lets the other requests finish until ctx ends.
func (s *Server) Shutdown(ctx context.Context) error {
	s.stop()
	err := errors.Join(s.http.Shutdown(ctx), s.http.Close())
	s.sessions.Drain(ctx)
	s.sessions.Close()
	s.running.Wait()
	s.connections.Wait()
	return err
}

// maintain closes idle connections to the broker and reloads the access keys, until the server stops. An error in the
// file of keys is logged only when it changes.
func (s *Server) maintain() {
	sweep, reload := time.NewTicker(sweepInterval), time.NewTicker(reloadInterval)
	defer sweep.Stop()
	defer reload.Stop()
	for reported := ""; ; {
		select {
		case <-s.stopping.Done():
			return
		case <-sweep.C:
			s.sessions.Sweep()
		case <-reload.C:
			if s.options.Keys == nil {
				continue
			}
			switch changed, err := s.options.Keys.reload(); {
			case err == nil:
				reported = ""
				if changed {
					s.options.Log.Info("the SQS access keys have changed")
				}
			case err.Error() != reported:
				reported = err.Error()
				s.options.Log.Error("cannot read the SQS access keys; the previous ones stay in use", "error", err)
			}
		}
	}
}

// peer is the state of one HTTP connection.
type peer struct {
	conn     net.Conn
	addr     netip.AddrPort
	proven   *accessKey       // of its last signature, if that was right
	admitted bool             // it has sent an authenticated request, and counts toward the limit of client
	client   httplimit.Client // the access key or the address of that request

	certificate certs.Certificate // from its first request on
}

type peerKey struct{}

// withPeer attaches the state of a new HTTP connection to its context, where each of its requests finds it. The context
// also gets the client's address, for the connections that are made to the broker on the client's behalf.
func withPeer(ctx context.Context, c net.Conn) context.Context {
	p := &peer{conn: c}
	if tcp, ok := c.RemoteAddr().(*net.TCPAddr); ok {
		p.addr = netip.AddrPortFrom(tcp.AddrPort().Addr().Unmap(), tcp.AddrPort().Port())
	}
	return context.WithValue(upstream.ForClient(ctx, p.addr.String()), peerKey{}, p)
}
