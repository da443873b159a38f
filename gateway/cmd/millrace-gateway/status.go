package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/internal/logqueue"
	"github.com/millrace-mq/millrace/internal/memlimit"
)

// probeAge is how long a probe of the broker may take, and how long its result is used.
const probeAge = time.Second

// status serves the health checks and the metrics.
type status struct {
	gateway *gateway
	serving atomic.Bool

	mu       sync.Mutex
	probed   time.Time
	probeErr error
}

func (s *status) handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /livez", livez)
	mux.HandleFunc("GET /readyz", s.readyz)
	mux.HandleFunc("GET /healthz", s.healthz)
	mux.HandleFunc("GET /metrics", s.metrics)
	return mux
}

func livez(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "ok") }

// brokerErr returns why the broker cannot serve, or nil. Each check opens a connection to the broker, so its result is
// reused for probeAge, however often the health checks and metrics are requested.
func (s *status) brokerErr() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.probed) >= probeAge {
		ctx, cancel := context.WithTimeout(context.Background(), probeAge)
		defer cancel()
		s.probeErr = s.gateway.broker.Check(ctx)
		s.probed = time.Now()
	}
	return s.probeErr
}

// unready returns why clients should use another gateway, or nil.
func (s *status) unready() error {
	if !s.serving.Load() {
		return errors.New("starting or stopping")
	}
	return s.brokerErr()
}

func (s *status) readyz(w http.ResponseWriter, _ *http.Request) {
	if err := s.unready(); err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	} else {
		fmt.Fprintln(w, "ok")
	}
}

func (s *status) metrics(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", metrics.ContentType)
	out := metrics.NewWriter(w, nil)
	begin := func(name string, kind metrics.Kind, help string, labels ...string) {
		out.Begin(&metrics.Family{Name: "millrace_gateway_" + name, Kind: kind, Help: help, Labels: labels})
	}
	number := map[bool]uint64{true: 1}
	begin("build_info", metrics.KindGauge, "Always 1; the labels identify the build.", "version", "revision", "goversion")
	out.Uint(1, version, revision, runtime.Version())
	begin("serving", metrics.KindGauge, "1 unless the gateway is starting or stopping.")
	out.Uint(number[s.serving.Load()])
	begin("broker_up", metrics.KindGauge, "1 if a node of the broker accepts a connection and can serve it.")
	out.Uint(number[s.brokerErr() == nil])
	begin("connections", metrics.KindGauge, "Open client connections.", "protocol")
	for _, l := range s.gateway.listeners {
		out.Uint(uint64(l.counts.open.Load()), l.name)
	}
	begin("connections_opened_total", metrics.KindCounter, "Client connections accepted.", "protocol")
	for _, l := range s.gateway.listeners {
		out.Uint(l.counts.accepted.Load(), l.name)
	}
	for _, l := range s.gateway.listeners {
		if l.metrics != nil {
			l.metrics.WriteMetrics(out)
		}
	}
	clients := s.gateway.upstream.Clients
	begin("client_memory_bytes", metrics.KindGauge, "Memory that connected clients hold, without requests in flight.")
	out.Uint(uint64(clients.Used()))
	begin("client_memory_limit_bytes", metrics.KindGauge, "Memory for clients, beyond which new ones are refused.")
	out.Uint(uint64(clients.Limit()))
	begin("client_memory_refusals_total", metrics.KindCounter, "Connections and requests that were refused because the memory for clients was full.")
	out.Uint(clients.Refusals())
	begin("buffer_memory_bytes", metrics.KindGauge, "Memory of the requests and responses of all listeners.")
	out.Uint(uint64(clients.InFlight()))
	begin("buffer_memory_limit_bytes", metrics.KindGauge, "The part of the memory limit that is left for requests and responses.")
	out.Uint(uint64(clients.InFlightLimit()))
	begin("buffer_memory_refusals_total", metrics.KindCounter, "Requests that were refused because that memory was full.")
	out.Uint(clients.BufferRefusals())
	var memory runtime.MemStats
	runtime.ReadMemStats(&memory)
	begin("memory_bytes", metrics.KindGauge, "Memory that the Go runtime holds.")
	out.Uint(memory.Sys - memory.HeapReleased)
	credentials := s.gateway.expiry.Status()
	begin("certificate_expiry_timestamp_seconds", metrics.KindGauge, "When the certificate of a flag, or an authority on which it depends, expires, in Unix time.", "setting")
	for _, d := range credentials.Deadlines {
		out.Float(float64(d.At.Unix()), d.Setting)
	}
	begin("certificates_expiring", metrics.KindGauge, "Certificates and authorities of this process that are due for renewal.")
	out.Uint(uint64(len(credentials.Expiring)))
	begin("certificates_invalid", metrics.KindGauge, "Certificates and authorities of this process that have expired or are not valid yet.")
	out.Uint(uint64(len(credentials.Invalid)))
	begin("remote_certificates_expiring", metrics.KindGauge, "Certificates and authorities that clients or brokers have used in the last hour, and that are due for renewal; at most 1,000.")
	out.Uint(uint64(credentials.RemoteExpiring()))
	log := logqueue.Of(stderr).Status()
	begin("log_blocked", metrics.KindGauge, "1 while the log is blocked or closed.")
	out.Uint(number[log.Err != nil])
	begin("log_dropped_lines_total", metrics.KindCounter, "Lines that were dropped because the log did not accept them.")
	out.Uint(log.Dropped)
	begin("memory_resident_bytes", metrics.KindGauge, "Resident memory without mapped files; 0 if it is unknown.")
	out.Uint(memlimit.Resident())
	begin("memory_capacity_bytes", metrics.KindGauge, "Memory of the container or machine; 0 if it is unknown.")
	out.Uint(memlimit.Available())
	_, _ = out.Close() // the scraper has gone
}

// measured is a server with metrics of its own.
type measured interface{ WriteMetrics(*metrics.Writer) }

// connectionCounts are those of one listener.
type connectionCounts struct {
	accepted atomic.Uint64
	open     atomic.Int64
}

// of returns a listener whose connections are counted.
func (c *connectionCounts) of(l *net.TCPListener) net.Listener { return countingListener{l, c} }

type countingListener struct {
	*net.TCPListener
	counts *connectionCounts
}

func (l countingListener) Accept() (net.Conn, error) {
	c, err := l.AcceptTCP()
	if err != nil {
		return nil, err
	}
	l.counts.accepted.Add(1)
	l.counts.open.Add(1)
	return &countedConn{c, sync.OnceFunc(func() { l.counts.open.Add(-1) })}, nil
}

// countedConn embeds the concrete type, so that net.Buffers still writes with one system call.
type countedConn struct {
	*net.TCPConn
	closed func()
}

func (c *countedConn) Close() error {
	c.closed()
	return c.TCPConn.Close()
}
