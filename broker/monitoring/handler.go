package monitoring

import (
	"fmt"
	"io"
	"math"
	"net"
	nethttp "net/http"
	"net/http/pprof"
	"net/netip"
	"strconv"
	"strings"
	"time"
)

// paths lists the endpoints, with the descriptions that "/" shows.
var paths = []struct {
	path, about string
	serve       func(*Server, nethttp.ResponseWriter, *nethttp.Request)
}{
	{"/livez", "200 unless the process is stuck or exiting", (*Server).livez},
	{"/readyz", "200 while clients are served", (*Server).readyz},
	{"/restartz", "200 if this node can be stopped without a partition losing its quorum", (*Server).restartz},
	{"/syncz", "200 if every replica on this node has caught up, and any member that it replaces is removed", (*Server).syncz},
	{"/healthz", "current problems (JSON)", (*Server).healthz},
	{"/varz", "state and counters (JSON)", (*Server).varz},
	{"/metrics", "Prometheus metrics; ?detail=topic, ?topic=NAME", (*Server).metrics},
	{"/debug/pprof/", "profiles, for local clients only", (*Server).profiles},
}

// handler returns the handler of all requests, which applies the common headers, deadline and refusals.
func (s *Server) handler() nethttp.Handler {
	mux := nethttp.NewServeMux()
	for _, p := range paths {
		mux.HandleFunc(p.path, func(w nethttp.ResponseWriter, r *nethttp.Request) { p.serve(s, w, r) })
	}
	mux.HandleFunc("/{$}", func(w nethttp.ResponseWriter, _ *nethttp.Request) {
		for _, p := range paths {
			fmt.Fprintf(w, "%-14s %s\n", p.path, p.about)
		}
	})
	return nethttp.HandlerFunc(func(w nethttp.ResponseWriter, r *nethttp.Request) {
		w.Header().Set("Cache-Control", "no-store")
		w.Header().Set("X-Content-Type-Options", "nosniff")
		s.writeWithin(w, answerTime)
		if code, why := refuse(r); code != 0 {
			s.leaveBody(w)
			nethttp.Error(w, why, code)
			return
		}
		mux.ServeHTTP(w, r)
	})
}

// leaveBody is called before a request is refused without reading its body. It has the connection closed after the
// response, and limits how long net/http may go on reading that body, so that a slow client cannot hold the connection.
func (s *Server) leaveBody(w nethttp.ResponseWriter) {
	w.Header().Set("Connection", "close")
	if err := nethttp.NewResponseController(w).SetReadDeadline(time.Now().Add(closeTime)); err != nil {
		s.log.Debug("http: read deadline", "error", err)
	}
}

// writeWithin limits how long the client may take to read the response.
func (s *Server) writeWithin(w nethttp.ResponseWriter, d time.Duration) {
	if err := nethttp.NewResponseController(w).SetWriteDeadline(time.Now().Add(d)); err != nil {
		s.log.Debug("http: write deadline", "error", err)
	}
}

// refuse returns the status and text with which to refuse a request, judging by its header alone. The code 0 means that
// it is served.
func refuse(r *nethttp.Request) (code int, why string) {
	switch {
	case r.URL.Path == "/v1" || strings.HasPrefix(r.URL.Path, "/v1/"):
		return nethttp.StatusNotFound, "this is listen.http, for health and metrics; the HTTP API is served at the address in listen.api (--api)"
	case r.Method != nethttp.MethodGet && r.Method != nethttp.MethodHead:
		return nethttp.StatusMethodNotAllowed, "only GET and HEAD are allowed"
	case r.ContentLength != 0:
		return nethttp.StatusRequestEntityTooLarge, "requests must not have a body"
	case !knownHost(r):
		return nethttp.StatusMisdirectedRequest, fmt.Sprintf("host %q is not this machine's loopback address: use 127.0.0.1, [::1] or localhost", r.Host)
	}
	return 0, ""
}

// knownHost guards against DNS rebinding. A web page open on this machine can point its own name at 127.0.0.1 and read
// what is served here, but the browser then sends that name as the host. A request over loopback must therefore name a
// loopback host. Over other interfaces any name is accepted.
func knownHost(r *nethttp.Request) bool {
	if !overLoopback(r) {
		return true
	}
	host := r.Host
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	}
	host = strings.TrimSuffix(strings.TrimPrefix(host, "["), "]")
	if addr, err := netip.ParseAddr(host); err == nil {
		return addr.IsLoopback()
	}
	host = strings.ToLower(strings.TrimSuffix(host, "."))
	return host == "localhost" || strings.HasSuffix(host, ".localhost") // reserved for loopback by RFC 6761
}

// overLoopback reports whether a request came over the loopback interface.
func overLoopback(r *nethttp.Request) bool {
	local, ok := r.Context().Value(nethttp.LocalAddrContextKey).(*net.TCPAddr)
	return ok && local.IP.IsLoopback()
}

// The longest profiles.
const (
	maxProfile = 60 * time.Second
	maxTrace   = 10 * time.Second
)

// profiles serves net/http/pprof, on loopback only and with a limit on the duration.
func (s *Server) profiles(w nethttp.ResponseWriter, r *nethttp.Request) {
	if !overLoopback(r) {
		nethttp.Error(w, "profiles are served only on loopback: use 127.0.0.1 (ssh -L 7655:127.0.0.1:7655)", nethttp.StatusForbidden)
		return
	}
	name, limit := strings.TrimPrefix(r.URL.Path, "/debug/pprof/"), maxProfile
	if name == "trace" {
		limit = maxTrace
	}
	if text := r.URL.Query().Get("seconds"); text != "" {
		n, err := strconv.ParseFloat(text, 64)
		if err != nil || !(n > 0 && n <= limit.Seconds()) {
			nethttp.Error(w, fmt.Sprintf("seconds=%q: must be above 0 and at most %.0f", text, limit.Seconds()), nethttp.StatusBadRequest)
			return
		}
		// Except for a trace, pprof accepts only whole seconds, and the CPU profile silently uses 30 for anything else. So
		// the duration is rounded up.
		if name != "trace" {
			query := r.URL.Query()
			query.Set("seconds", strconv.Itoa(int(math.Ceil(n))))
			r = r.Clone(r.Context())
			r.URL.RawQuery = query.Encode()
		}
	}
	// The response takes as long as the profile, so the usual deadline is extended.
	s.writeWithin(w, limit+answerTime)
	switch name {
	case "cmdline":
		pprof.Cmdline(w, r)
	case "profile":
		pprof.Profile(w, r)
	case "symbol":
		pprof.Symbol(w, r)
	case "trace":
		pprof.Trace(w, r)
	default:
		pprof.Index(w, r)
	}
}

// text responds with one line of plain text.
func (s *Server) text(w nethttp.ResponseWriter, code int, line string) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.WriteHeader(code)
	if _, err := io.WriteString(w, line+"\n"); err != nil {
		s.log.Debug("http: cannot write response", "error", err)
	}
}
