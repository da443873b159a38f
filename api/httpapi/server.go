// Package httpapi serves the HTTP API.
//
// It is a client of the server of the TCP protocol, connected inside the process (package inproc). Rights, quotas,
// durability, audit and cluster forwarding are therefore those of the TCP protocol, and nothing here touches the
// broker.
//
//	request ─▶ origin check ─▶ route ─▶ credential ─┬▶ session ─▶ link ─────▶ server   publish, read, receive, settle
//	                                                └▶ client.Client ───────▶ server   administration
//
// A link is one connection that all requests of a user and address share, so concurrent publishes are appended
// together and a waiting request costs a subscription instead of a connection. An administrative request has a
// connection of its own, because the server answers a connection's requests one at a time and some of them scan a log.
//
// An event stream reports a temporary error with status 200, because EventSource reconnects after a closed connection,
// but never after another status. The partitions take turns in the pages of a read, because each costs a seek.
package httpapi

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/api/httplimit"
	"github.com/millrace-mq/millrace/api/lease"
	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/memory/clientmem"
	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/broker/server/inproc"
	"github.com/millrace-mq/millrace/internal/memlimit"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	requestTimeout = 30 * time.Second // for the broker to answer
	sweepInterval  = 10 * time.Second
)

// Options configure the API. Only Serve is required.
type Options struct {
	Serve func(net.Listener) error // the Serve method of the broker's server
	Guard *guard.Guard             // that server's users; nil with auth = off
	TLS   *tls.Config              // nil = plain HTTP
	Hosts []string                 // names accepted in Host, besides IP addresses and localhost

	Console http.Handler // serves every path outside /v1/; nil = none
	Now     func() int64 // the broker's clock, for delays, relative positions and the expiry of tokens; default: the machine's
	Version string
	Log     *slog.Logger
	Meters  *metrics.Meters                        // for the flush latency in /v1/stats
	Space   func() (free, total uint64, err error) // of the data directory

	InMemory bool // the broker keeps its data in memory

	Notices func() []string   // those of /healthz; may be nil
	Logins  clusterapi.Logins // nil = standalone

	Clients *clientmem.Budget // that of the broker; default: unlimited

	Connections   int   // HTTP connections at a time; default 10,000
	Strangers     int   // of those, without an authenticated request; default Connections
	InflightBytes int64 // request and response bodies in memory; default 256 MiB or a quarter of the memory limit
	Handles       int   // the server's limit per connection; default protocol.MaxHandles
	Subscriptions int   // the server's limit per connection; default protocol.MaxSubscriptions
}

// Server is a running API.
type Server struct {
	options  Options
	http     *http.Server
	addr     string
	broker   *inproc.Listener
	mux      *http.ServeMux
	document func() ([]byte, error) // OpenAPI

	maxLetters int // that a page of dead letters examines
	maxNames   int // of topics or groups that a page examines

	keyCounts atomic.Int32 // running requests for the busiest keys

	stopping context.Context // ends when waiting requests have to return
	stop     context.CancelFunc

	leasing     context.Context // ends before stopping, when receives have to return
	stopLeasing context.CancelFunc
	jobs        runningJobs

	connections httplimit.Connections
	credentials credentials
	logouts     pendingLogouts
	attempts    attempts
	limiter     guard.LoginLimiter
	sessions    *native.Sessions[sessionKey]
	receiver    lease.Receiver
	budget      httplimit.Budget

	anonymous atomic.Int64 // bytes that requests without a credential have reserved
	waits     atomic.Int64 // jobs of the running requests to /v1/jobs/wait

	deadline atomic.Pointer[sharedDeadline]

	running sync.WaitGroup // the accept loops and the sweeper
}

// now is the broker's time. On a member it may differ from the machine's.
func (s *Server) now() time.Time { return time.Unix(0, s.options.Now()) }

// Start serves the API on l until Shutdown.
func Start(l net.Listener, o Options) *Server {
	// Fill in the defaults of the options.
	o.Log = cmp.Or(o.Log, slog.New(slog.DiscardHandler))
	if o.Now == nil {
		o.Now = func() int64 { return time.Now().UnixNano() }
	}
	o.Connections = cmp.Or(o.Connections, 10_000)
	o.Strangers = cmp.Or(o.Strangers, o.Connections)
	o.InflightBytes = cmp.Or(o.InflightBytes, memlimit.ForBuffers(protocol.MaxInflight, memlimit.Current()))
	o.Clients = cmp.Or(o.Clients, clientmem.Unlimited())
	o.Handles = cmp.Or(o.Handles, protocol.MaxHandles)
	o.Subscriptions = cmp.Or(o.Subscriptions, protocol.MaxSubscriptions)
	s := &Server{options: o, maxLetters: maxCountedLetters, maxNames: maxExamined, addr: l.Addr().String(), broker: inproc.Listen()}
	s.stopping, s.stop = context.WithCancel(context.Background())
	s.leasing, s.stopLeasing = context.WithCancel(s.stopping)
	s.receiver.Log = o.Log
	s.sessions = native.NewSessions[sessionKey](native.Options{Client: clientName, Handles: o.Handles, Subscriptions: o.Subscriptions, Clients: o.Clients, Host: s.broker.Host})
	s.credentials.init()
	s.limiter.MaxWaiting = (min(o.Strangers, o.Connections) + 1) / 2
	table := routes()
	s.mux = s.newMux(table)
	s.document = sync.OnceValues(func() ([]byte, error) { return openAPI(table, o.Version) })
	s.connections = httplimit.Connections{Limit: o.Connections, Strangers: o.Strangers, Setting: "limits.connections", Memory: o.Clients}
	s.budget = httplimit.Budget{Limit: o.InflightBytes, Setting: "limits.inflight_bytes", Stop: s.stopping.Done(), Clients: o.Clients}
	s.budget.Open()
	s.http = httplimit.NewServer(s, &s.connections, o.Log)
	s.http.ConnContext = withPeer
	if o.TLS != nil {
		l = httplimit.NewTLSListener(l, o.TLS, o.Strangers, o.Clients)
	}
	s.running.Go(func() { s.report(o.Serve(s.broker)) })
	s.running.Go(func() { s.report(s.http.Serve(l)) })
	s.running.Go(s.sweep)
	return s
}

// SetLimits replaces the options Connections, Handles and Subscriptions. None may be 0.
func (s *Server) SetLimits(connections, handles, subscriptions int) {
	s.connections.SetLimit(connections)
	s.sessions.SetLimits(handles, subscriptions)
}

// report logs why an accept loop ended, unless it was closed.
func (s *Server) report(err error) {
	if !errors.Is(err, net.ErrClosed) && !errors.Is(err, http.ErrServerClosed) {
		s.options.Log.Error("the HTTP API stopped accepting connections", "error", err)
	}
}

// Addr is the address of the listener.
func (s *Server) Addr() string { return s.addr }

// Shutdown waits for the jobs of HTTP workers.
// It then stops accepting, ends long polls and event streams, and lets the other requests finish. When ctx ends it
// closes their connections and returns ctx's error. Call it before the broker's server stops.
func (s *Server) Shutdown(ctx context.Context) error {
	s.awaitWorkers(ctx)
	s.stop()
	err := s.http.Shutdown(ctx)
	s.sessions.Drain(ctx)
	err = errors.Join(err, s.http.Close(), s.broker.Close())
	s.sessions.Close()
	s.running.Wait()
	s.connections.Wait()
	return err
}

// sweep closes idle links, forgets expired credentials and repeats failed logouts.
func (s *Server) sweep() {
	tick := time.NewTicker(sweepInterval)
	defer tick.Stop()
	for {
		select {
		case <-s.stopping.Done():
			return
		case now := <-tick.C:
			s.sessions.Sweep()
			s.credentials.sweep(now)
			s.attempts.sweep(now)
			s.jobs.sweep(now)
			s.logouts.repeat(s.stopping, s.options.Logins)
		}
	}
}

// sharedDeadline is the context of the publishes that start within one second.
type sharedDeadline struct {
	ctx    context.Context
	cancel context.CancelFunc // never called, because ctx ends by itself; go vet refuses to discard it
	made   time.Time
}

// publishContext returns a context that ends after about requestTimeout. A timer for each publish would take 5% of
// its CPU time. A publish whose client leaves runs to its end, which is no less defined than stopping it halfway.
func (s *Server) publishContext() context.Context {
	d := s.deadline.Load()
	if d == nil || time.Since(d.made) > time.Second {
		d = &sharedDeadline{made: time.Now()}
		d.ctx, d.cancel = context.WithTimeout(context.Background(), requestTimeout+time.Second)
		s.deadline.Store(d)
	}
	return d.ctx
}

// peer is the state of one HTTP connection.
type peer struct {
	conn          net.Conn
	addr          netip.AddrPort
	authorization string           // the last header that authenticated on this connection
	forwarded     string           // for whom a proxy sent it
	credential    *credential      // what it proved
	failed        bool             // a request did not authenticate. Behind a proxy that may be a guess, so authorization is not used again.
	admitted      bool             // it no longer counts as unauthenticated
	client        httplimit.Client // for whom it counts, once it is admitted
	scratch       [128]byte        // for a short response

	certificate certs.Certificate // once a request has logged in with it
}

type peerKey struct{}

// withPeer is the server's ConnContext hook. It attaches the state of a new connection to its context, so that the
// connection's requests share their last authentication. An IPv4 address in IPv6 form is unmapped, so that a client has
// one address.
func withPeer(ctx context.Context, c net.Conn) context.Context {
	p := &peer{conn: c}
	if tcp, ok := c.RemoteAddr().(*net.TCPAddr); ok {
		p.addr = netip.AddrPortFrom(tcp.AddrPort().Addr().Unmap(), tcp.AddrPort().Port())
	}
	return context.WithValue(ctx, peerKey{}, p)
}

// Shared header values; net/http does not modify them.
var (
	noSniff    = []string{"nosniff"}
	noStore    = []string{"no-store"}
	typeJSON   = []string{"application/json"}
	typeLines  = []string{mediaLines}
	typeEvents = []string{mediaEvents}
)

const (
	mediaLines   = "application/x-ndjson"
	mediaEvents  = "text/event-stream"
	mediaProblem = "application/problem+json"
)

// ServeHTTP answers a request of the server's own listener.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header()["X-Content-Type-Options"] = noSniff
	if err := s.checkTarget(r); err != nil {
		s.newExchange(w, r).fail(err)
		return
	}
	s.mux.ServeHTTP(w, r)
}

// checkTarget checks the host, the origin and the path of a request.
func (s *Server) checkTarget(r *http.Request) error {
	origin := httplimit.Origin{Hosts: s.options.Hosts, Setting: "listen.api_hosts"}
	return cmp.Or(origin.Check(r, r.Method == http.MethodGet && !isAPI(r)), checkPath(r))
}

// checkPath refuses what the mux would redirect. A client that follows the redirect of DELETE /v1/topics/t/queues/..
// would delete the topic, and any redirect would lose a proxy's path prefix.
func checkPath(r *http.Request) error {
	if p := r.URL.EscapedPath(); p != "/" && path.Clean(p) != strings.TrimSuffix(p, "/") {
		return badRequest(`path %.200q has an empty, "." or ".." segment; write the dots of such a name as %%2E`, p)
	}
	return nil
}

// unmarkDots restores the name of a queue or group that is "." or "..". Browsers resolve such a segment even if it is
// escaped, so the console appends a control character, which no name can have.
func unmarkDots(r *http.Request) {
	for _, wildcard := range [...]string{"queue", "group"} {
		name, marked := strings.CutSuffix(r.PathValue(wildcard), "\x7f")
		if marked && (name == "." || name == "..") {
			r.SetPathValue(wildcard, name)
		}
	}
}

// newMux routes the table, and answers unknown methods and paths with a problem.
func (s *Server) newMux(table []*route) *http.ServeMux {
	mux, allowed := http.NewServeMux(), map[string][]string{}
	for _, rt := range table {
		mux.HandleFunc(rt.method+" "+rt.path, func(w http.ResponseWriter, r *http.Request) {
			unmarkDots(r)
			s.exchange(rt, w, r)
		})
		allowed[rt.path] = append(allowed[rt.path], rt.method)
	}
	for pattern, methods := range allowed {
		allow := strings.Join(methods, ", ")
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Allow", allow)
			s.newExchange(w, r).fail(refuse(http.StatusMethodNotAllowed, protocol.BadRequest, "%s takes %s, not %.20s", pattern, allow, r.Method))
		})
	}
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		x := s.newExchange(w, r)
		if s.options.Console == nil || isAPI(r) {
			x.fail(refuse(http.StatusNotFound, protocol.BadRequest, "no route for %.200q; GET /v1/openapi.json lists the routes", r.URL.Path))
			return
		}
		x.quota.AllowWrite(0)
		s.options.Console.ServeHTTP(w, r)
	})
	return mux
}

func isAPI(r *http.Request) bool { return r.URL.Path == "/v1" || strings.HasPrefix(r.URL.Path, "/v1/") }
