package certs

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/auth"
)

// checkInterval is how long a connection may outlast its certificate.
const checkInterval = time.Second

// Conn is a connection that a monitor can close. The transports of package tlsio implement it.
type Conn interface {
	RemoteAddr() net.Addr
	Close() error
	OnClose(func()) // called during the handshake; the function must run when the connection has ended
}

// transport is the connection below TLS, from package tlsio.
type transport interface {
	Conn
	SetClientChain(chain []*x509.Certificate, proved func())
}

type connKey struct{}

// WithConn returns the context for a handshake whose connection must be closed through c.
func WithConn(ctx context.Context, c Conn) context.Context {
	return context.WithValue(ctx, connKey{}, c)
}

// Options configure Monitored.
type Options struct {
	Table   func() *auth.Table // has the revocations; nil = there are none
	Mapping *Mapping

	// Report is called for each handshake with a certificate, and for each closed connection. refusal is nil if the
	// certificate is accepted, which is reported only once the client has proved its key.
	Report func(c Certificate, peer net.Addr, refusal error)

	// InUse is called with the verified chains of a certificate when it connects, and at each check while it is connected.
	InUse func(chains [][]*x509.Certificate) // may be nil
}

// Monitored returns a listener's configuration that refuses revoked certificates, also in resumed sessions. It closes
// the connections whose certificate expires, is revoked or loses its authority. The connections must come from package
// tlsio, and the server must call tlsio.Established after each handshake.
func Monitored(config *tls.Config, o Options) *tls.Config {
	if o.InUse == nil {
		o.InUse = func([][]*x509.Certificate) {}
	}
	m := &connWatcher{Options: o, config: config, holders: map[Certificate]*holder{}}
	monitored := config.Clone()
	monitored.GetConfigForClient = m.configFor
	return monitored
}

// connWatcher checks the certificates of open connections. It needs no stopping, because its timer ends with the last one.
type connWatcher struct {
	Options
	config  *tls.Config
	issuers issuerCache

	mu       sync.Mutex
	holders  map[Certificate]*holder
	checking bool // a check is scheduled or running
}

// holder is the connections that share a certificate.
type holder struct {
	certificate Certificate
	sent        []*x509.Certificate  // by the client: its own, then intermediates
	hello       *tls.ClientHelloInfo // selects the configuration

	conns  map[Conn]struct{} // guarded by monitor.mu
	proved atomic.Bool       // one of them has proved the key

	// What the certificate was last accepted with; owned by the running check.
	present Certificate // with the authorities that are above it now
	roots   *x509.CertPool
	chains  [][]*x509.Certificate
	until   time.Time
	table   *auth.Table
}

// current returns the configuration that a handshake would use now.
func (m *connWatcher) current(hello *tls.ClientHelloInfo) (*tls.Config, error) {
	if m.config.GetConfigForClient != nil {
		if config, err := m.config.GetConfigForClient(hello); config != nil || err != nil {
			return config, err
		}
	}
	return m.config, nil
}

// configFor returns the TLS configuration for one handshake. It adds a check that refuses a revoked client certificate,
// and that registers the connection, so that it can be closed if the certificate is revoked or expires later.
func (m *connWatcher) configFor(hello *tls.ClientHelloInfo) (*tls.Config, error) {
	config, err := m.current(hello)
	if err != nil || config.ClientAuth < tls.VerifyClientCertIfGiven {
		return config, err
	}
	under, ok := hello.Conn.(transport)
	if !ok {
		return nil, fmt.Errorf("the certificate of a %T cannot be monitored", hello.Conn)
	}
	// The context may name the connection to close. Otherwise it is the one under TLS.
	conn, ok := hello.Context().Value(connKey{}).(Conn)
	if !ok {
		conn = under
	}
	checking := config.Clone()
	checking.VerifyConnection = func(state tls.ConnectionState) error {
		if config.VerifyConnection != nil {
			if err := config.VerifyConnection(state); err != nil {
				return err
			}
		}
		if len(state.VerifiedChains) == 0 { // the client has sent no certificate
			return nil
		}
		chain := m.issuers.complete(state.VerifiedChains, config.ClientCAs)
		certificate := ofChain(chain)
		h := &holder{certificate: certificate, present: certificate, sent: state.PeerCertificates, chains: state.VerifiedChains, hello: hello, conns: map[Conn]struct{}{}}
		// Only a full handshake has verified the chains against the present authorities. A resumed session's chains may be
		// older.
		if !state.DidResume {
			h.roots, h.until = config.ClientCAs, validUntil(state.VerifiedChains)
		}
		if refusal := m.checkRules(h); refusal != nil {
			m.Report(certificate, conn.RemoteAddr(), refusal)
			return refusal
		}
		// Anyone can send a certificate. It counts as accepted and in use only after the proof of its key, which follows.
		h, remove := m.add(h, conn)
		conn.OnClose(remove)
		under.SetClientChain(chain, func() {
			h.proved.Store(true)
			m.Report(certificate, conn.RemoteAddr(), nil)
			m.InUse(state.VerifiedChains)
		})
		return nil
	}
	return checking, nil
}

// add starts to monitor a connection, and returns its holder and the function that stops that. Connections with the
// same certificate share one holder, so that it is checked once for all of them. The first connection starts the
// periodic check.
func (m *connWatcher) add(h *holder, conn Conn) (_ *holder, remove func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if known := m.holders[h.certificate]; known != nil {
		h = known
	}
	m.holders[h.certificate] = h
	h.conns[conn] = struct{}{}
	if !m.checking {
		m.checking = true
		time.AfterFunc(checkInterval, m.checkAll)
	}
	return h, func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(h.conns, conn)
		if len(h.conns) == 0 && m.holders[h.certificate] == h {
			delete(m.holders, h.certificate)
		}
	}
}

// checkAll closes the connections whose certificates have been revoked or are no longer valid. It schedules itself
// again for as long as there are connections with certificates.
func (m *connWatcher) checkAll() {
	m.mu.Lock()
	holders := slices.Collect(maps.Values(m.holders))
	m.mu.Unlock()
	for _, h := range holders {
		refusal := m.checkChain(h)
		if refusal == nil {
			refusal = m.checkRules(h)
		}
		if refusal != nil {
			m.disconnect(h, refusal)
		} else if h.proved.Load() {
			m.InUse(h.chains)
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.checking = len(m.holders) > 0; m.checking {
		time.AfterFunc(checkInterval, m.checkAll)
	}
}

// disconnect reports and closes all connections of a certificate that is no longer accepted. It sends the clients no
// error, because they would take one as final. Instead they connect again, perhaps with a renewed certificate.
func (m *connWatcher) disconnect(h *holder, refusal error) {
	m.mu.Lock()
	conns := slices.Collect(maps.Keys(h.conns))
	m.mu.Unlock()
	for _, conn := range conns {
		m.Report(h.certificate, conn.RemoteAddr(), refusal)
		_ = conn.Close() // it may have ended by itself
	}
}

// checkRules returns an error if an access rule revokes the certificate. It checks again only when the table of rules
// has changed.
func (m *connWatcher) checkRules(h *holder) error {
	if m.Table == nil {
		return nil
	}
	if t := m.Table(); t != h.table {
		if refusal := h.present.Revoked(t, m.Mapping); refusal != nil {
			return refusal
		}
		h.table = t
	}
	return nil
}

// checkChain verifies the certificate anew if its chains have expired or the authorities have changed. It may then have
// another chain, for example to an authority that was renewed with the same key.
func (m *connWatcher) checkChain(h *holder) error {
	config, err := m.current(h.hello)
	if err != nil {
		return nil // that says nothing about the client, and new handshakes report it
	}
	now := time.Now()
	if config.Time != nil {
		now = config.Time()
	}
	if config.ClientCAs == h.roots && !now.After(h.until) {
		return nil
	}
	o := x509.VerifyOptions{Roots: config.ClientCAs, Intermediates: x509.NewCertPool(), CurrentTime: now,
		KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}
	for _, intermediate := range h.sent[1:] {
		o.Intermediates.AddCert(intermediate)
	}
	chains, err := h.sent[0].Verify(o)
	if err == nil {
		h.roots, h.chains, h.until = config.ClientCAs, chains, validUntil(chains)
		h.present, h.table = ofChain(m.issuers.complete(chains, config.ClientCAs)), nil // so the rules are checked again
	}
	return err
}

// validUntil returns until when at least one of a certificate's verified chains is valid. A chain lasts only as long as
// its first certificate to expire.
func validUntil(chains [][]*x509.Certificate) (until time.Time) {
	for _, chain := range chains {
		first := slices.MinFunc(chain, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) })
		if first.NotAfter.After(until) {
			until = first.NotAfter
		}
	}
	return until
}
