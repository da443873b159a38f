package server

import (
	"crypto/tls"
	"net"

	"github.com/millrace-mq/millrace/broker/auth/certs"
)

// monitorCertificates sets up the checks of client certificates when the server starts. It parses the rules that turn a
// certificate into a user name; if they are invalid, no certificate logs in. It then wraps Options.TLS, so that
// certificates are audited and tracked for expiry, and a connection ends once its certificate is no longer accepted.
func (s *Server) monitorCertificates() {
	o := &s.options
	var err error
	if s.mapping, err = certs.ParseMapping(o.PrincipalMapping); err != nil {
		s.log.Error("invalid principal mapping; no certificate logs in", "error", err)
		s.mapping = new(certs.Mapping)
	}
	if o.TLS == nil {
		return
	}
	monitor := certs.Options{Mapping: s.mapping, Report: s.auditCertificate, InUse: s.noteChains}
	if o.Auth {
		monitor.Table = o.Guard.Table
	}
	o.TLS = certs.Monitored(o.TLS, monitor)
}

// auditCertificate writes the acceptance or refusal of a client certificate to the audit log.
func (s *Server) auditCertificate(c certs.Certificate, peer net.Addr, refusal error) {
	if g := s.options.Guard; g != nil {
		g.AuditCertificate(c.Name(), c.Fingerprint(), peer.String(), refusal)
	}
}

// TLS returns Options.TLS with the server's checks of client certificates, for the listener of the HTTP API.
func (s *Server) TLS() *tls.Config { return s.options.TLS }

// monitoredConn implements certs.Conn.
type monitoredConn struct{ conn *conn }

func (m monitoredConn) RemoteAddr() net.Addr {
	return net.TCPAddrFromAddrPort(*m.conn.remoteAddr.Load())
}

func (m monitoredConn) OnClose(f func()) { m.conn.endMonitoring = f }

func (m monitoredConn) Close() error {
	m.conn.abort(nil)
	return nil
}

// Certificate returns the client's verified certificate, if it has one. For a connection of the HTTP API, that is the
// certificate of the HTTP client.
func (c *conn) Certificate() certs.Certificate {
	if o := c.origin(); o != nil {
		return o.Certificate
	}
	return certs.Of(c.tlsConn())
}

// PrincipalMapping returns the server's rules for turning a certificate into a user name, or nil.
func (c *conn) PrincipalMapping() *certs.Mapping { return c.server.mapping }

// principal returns the client's user name, together with the other names of its certificate. A forwarded request
// carries it, so that the other node applies the same access rules. It is "" with auth = off.
func (c *conn) principal() string {
	if c.gate == nil {
		return ""
	}
	return c.gate.Principal()
}
