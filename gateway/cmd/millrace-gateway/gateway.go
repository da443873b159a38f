package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/broker/guard"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/systemd"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/internal/base/pemfile"
	"github.com/millrace-mq/millrace/internal/base/portfile"
	"github.com/millrace-mq/millrace/internal/base/sleep"
)

// off is the address of a listener that is not wanted.
const off = "off"

// gateway is the process: its flags, and what serve makes of them.
type gateway struct {
	upstream                        upstream.Config
	ca, cert, key                   string // toward the broker
	listenCert, listenKey, listenCA string // toward clients
	httpAddr, portFile              string
	insecure                        bool
	wait, drainGrace, drainTimeout  time.Duration

	log       *slog.Logger
	broker    *upstream.Broker
	listeners []*listener
	budget    int64             // the largest memory budget of a listener, in bytes
	ports     map[string]string // the content of the port file
	ready     func()            // called once clients are served; may be nil
}

// listener is a protocol at an address.
type listener struct {
	protocol
	addr      string
	newServer newServer
	server    server
	metrics   measured // nil if the server has none; unlike server, it stays set during the drain
	counts    connectionCounts
}

// newGateway declares the flags that dev has too.
func newGateway(fs *flag.FlagSet, dev bool) *gateway {
	g := &gateway{upstream: upstream.Config{Version: version}, ports: map[string]string{}}
	for _, p := range protocols {
		l := &listener{protocol: p, addr: off, newServer: p.flags(fs)}
		if dev {
			l.addr = p.devAddr
		}
		fs.StringVar(&l.addr, p.name, l.addr, "serve "+p.clients+" clients at `ADDRESS`; port 0 = any free one")
		g.listeners = append(g.listeners, l)
	}
	fs.StringVar(&g.httpAddr, "http", off, "serve /livez, /readyz and /metrics at `ADDRESS`")
	fs.StringVar(&g.portFile, "port-file", "", "when ready, write the addresses to `FILE` as JSON")
	fs.StringVar(&g.listenCert, "listen-cert", "", "serve clients over TLS with the certificate in the PEM `FILE`; requires --listen-key")
	fs.StringVar(&g.listenKey, "listen-key", "", "PEM `FILE` of its private key")
	fs.StringVar(&g.listenCA, "listen-client-ca", "", "admit only clients with a certificate from an authority in the PEM `FILE`; they still log in")
	fs.BoolVar(&g.insecure, "insecure", false, "listen beyond loopback without authentication, which gives everyone full access")
	cli.DurationVar(fs, &g.drainGrace, "drain-grace", 0, "after SIGTERM, keep serving for `DURATION` while /readyz fails")
	cli.DurationVar(fs, &g.drainTimeout, "drain-timeout", 30*time.Second, "then give requests in progress `DURATION` to finish")
	return g
}

// brokerFlags declares the connection flags of the command line, except those of a login.
func (g *gateway) brokerFlags(fs *flag.FlagSet) {
	text := func(p *string, name, env, otherwise, usage string) {
		fs.StringVar(p, name, cmp.Or(os.Getenv(env), otherwise), usage+" (environment: "+env+")")
	}
	text(&g.upstream.Addr, "addr", "MILLRACE_ADDR", client.DefaultAddr, "`HOST:PORT` of the broker, or a comma-separated list of cluster nodes")
	text(&g.ca, "tls-ca", "MILLRACE_TLS_CA", "", "use TLS to the broker, and trust the authorities in the PEM `FILE`; "+pemfile.SystemCA+" = those of the host")
	text(&g.cert, "tls-cert", "MILLRACE_CLIENT_CERT", "", "PEM `FILE` of a client certificate for the broker, which must not name a user")
	text(&g.key, "tls-key", "MILLRACE_CLIENT_KEY", "", "PEM `FILE` of its private key")
	fs.BoolVar(&g.upstream.NoRouting, "no-routing", false, "connect only to --addr, and not to the addresses that nodes advertise")
	fs.BoolVar(&g.upstream.Proxy, "proxy-protocol", false, "tell the broker each client's address; its listen.proxies must list this gateway")
	cli.DurationVar(fs, &g.upstream.Timeout, "timeout", 10*time.Second, "wait at most `DURATION` for a connection to the broker")
	cli.DurationVar(fs, &g.wait, "wait", 10*time.Second, "at the start, wait at most `DURATION` for the broker; 0 = no limit")
}

// configure checks the flags and reads their files. It returns the TLS configuration for clients, or nil.
func (g *gateway) configure() (clients *tls.Config, err error) {
	g.listeners = slices.DeleteFunc(g.listeners, func(l *listener) bool { return l.addr == off || l.addr == "" })
	if len(g.listeners) == 0 {
		return nil, errors.New("nothing to serve: name an address, such as --kafka 127.0.0.1:9092, or run millrace-gateway dev")
	}
	for _, l := range g.listeners {
		if _, _, err := net.SplitHostPort(l.addr); err != nil {
			return nil, fmt.Errorf("--%s: %q is not HOST:PORT, such as %s", l.name, l.addr, l.devAddr)
		}
		g.upstream.RequireAuth = g.upstream.RequireAuth || !g.insecure && !config.Loopback(l.addr)
	}
	g.upstream.Addr = cli.WithDefaultPort(g.upstream.Addr)
	if g.ca != "" || g.cert != "" || g.key != "" {
		g.upstream.TLS = func() (*tls.Config, error) { return pemfile.Client(g.ca, g.cert, g.key) } // sees changed files
		if _, err := g.upstream.TLS(); err != nil {
			return nil, err
		}
	}
	g.broker = upstream.New(g.upstream)

	if g.listenCert == "" && g.listenKey == "" && g.listenCA == "" {
		return nil, nil
	}
	if g.listenCert == "" || g.listenKey == "" {
		return nil, errors.New("TLS for clients needs both --listen-cert and --listen-key")
	}
	certificate, err := guard.OpenCertificate(g.listenCert, g.listenKey, g.listenCA, func(err error) {
		g.log.Warn("cannot read the changed certificate; the previous one stays in use", "error", err)
	})
	if err != nil {
		return nil, err
	}
	return certificate.Config(), nil
}

// serve runs the gateway until ctx ends or a listener fails.
func (g *gateway) serve(ctx context.Context) (err error) {
	clients, err := g.configure()
	if err != nil {
		return cli.WithCode(cli.ExitConfig, err)
	}
	if err := portfile.Check(g.portFile); err != nil {
		return err
	}
	defer g.shutdown()
	for _, l := range g.listeners {
		s, err := l.newServer(g, l.addr)
		if err != nil {
			return cli.WithCode(cli.ExitConfig, fmt.Errorf("--%s: %w", l.name, err))
		}
		l.server = s
		l.metrics, _ = s.(measured)
	}
	go manageMemory(ctx, g.budget)
	status, failed := &status{gateway: g}, make(chan error, len(g.listeners)+1)
	if g.httpAddr != off {
		socket, err := g.listen("http", g.httpAddr)
		if err != nil {
			return err
		}
		web := &http.Server{Handler: status.handler(), ReadTimeout: 10 * time.Second, WriteTimeout: 10 * time.Second}
		defer func() { g.shutdown(); web.Close() }() // probes are answered during the drain
		go func() { failed <- fmt.Errorf("--http: %w", web.Serve(socket)) }()
	}
	if err := g.awaitBroker(ctx); err != nil || ctx.Err() != nil {
		return err
	}
	for _, l := range g.listeners {
		tcp, err := g.listen(l.name, l.addr)
		if err != nil {
			return err
		}
		socket, server := l.counts.of(tcp), l.server
		if clients != nil {
			socket = tls.NewListener(socket, clients)
		}
		go func() { failed <- fmt.Errorf("--%s: %w", l.name, server.Serve(socket)) }()
	}

	status.serving.Store(true)
	if err := portfile.Write(g.portFile, g.ports); err != nil {
		return fmt.Errorf("port file: %w", err)
	}
	g.announce()
	select {
	case err = <-failed:
	case <-ctx.Done():
		status.serving.Store(false)
		g.log.Info("stopping", "drain_grace", g.drainGrace.String(), "drain_timeout", g.drainTimeout.String())
		time.Sleep(g.drainGrace)
	}
	if g.portFile != "" {
		err = errors.Join(err, os.Remove(g.portFile))
	}
	return err
}

// listen opens the socket of a flag, and notes its address for the port file.
func (g *gateway) listen(flag, addr string) (*net.TCPListener, error) {
	socket, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("%w; name another address with --%s", err, flag)
	}
	g.ports[flag] = socket.Addr().String()
	return socket.(*net.TCPListener), nil
}

// awaitBroker returns once a node has answered, or ctx has ended.
func (g *gateway) awaitBroker(ctx context.Context) error {
	began := time.Now()
	for pause := 100 * time.Millisecond; ; pause = min(2*pause, 2*time.Second) {
		err := g.probe(ctx)
		switch {
		case err == nil || ctx.Err() != nil:
			return nil
		case !errors.Is(err, upstream.ErrUnreachable):
			return cli.WithCode(cli.ExitConfig, err)
		case g.wait > 0 && time.Since(began) >= g.wait:
			return cli.WithCode(cli.ExitUnreachable, fmt.Errorf("%w; check --addr %s and --tls-ca", err, g.upstream.Addr))
		}
		g.log.Warn("waiting for the broker", "addr", g.upstream.Addr, "error", err)
		_ = sleep.For(ctx, pause) // the next probe fails if it was cut short
	}
}

// probe connects to the broker and disconnects.
func (g *gateway) probe(ctx context.Context) error {
	c, err := g.broker.Connect(ctx, upstream.AnyNode)
	if err == nil {
		c.Close()
	}
	return err
}

// announce tells the log and the service manager that clients are served.
func (g *gateway) announce() {
	g.log.Info("ready", "version", version, "broker", g.upstream.Addr, "listen", g.ports, "tls", g.listenCert != "")
	manager, err := systemd.Dial(func(name, otherwise string) string { return cmp.Or(os.Getenv(name), otherwise) }, os.Getpid())
	if manager != nil {
		err = errors.Join(manager.Ready("serving clients"), manager.Close())
	}
	if err != nil {
		g.log.Warn("cannot notify the service manager", "error", err)
	}
	if g.ready != nil {
		g.ready()
	}
}

// shutdown drains the servers that are running.
func (g *gateway) shutdown() {
	ctx, cancel := context.WithTimeout(context.Background(), g.drainTimeout)
	defer cancel()
	var all sync.WaitGroup
	for _, l := range g.listeners {
		if server := l.server; server != nil {
			l.server = nil
			all.Go(func() {
				if err := server.Shutdown(ctx); err != nil {
					g.log.Warn("disconnected clients whose requests had not finished", "protocol", l.name, "error", err)
				}
			})
		}
	}
	all.Wait()
}
