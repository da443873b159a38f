package workload

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/millrace-mq/millrace/test/testenv/tlstest"
)

// Authorities stands for the file of client authorities that all nodes and gateways read.
type Authorities struct {
	t testing.TB

	mu      sync.Mutex
	trusted []*tlstest.Issued
	pool    *x509.CertPool // of trusted
}

// NewAuthorities returns an empty set.
func NewAuthorities(t testing.TB) *Authorities { return &Authorities{t: t, pool: x509.NewCertPool()} }

// ServerTLS returns a listener's configuration that also accepts the certificates of the current authorities.
func (a *Authorities) ServerTLS(base *tls.Config) *tls.Config {
	config := base.Clone()
	config.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) {
		a.mu.Lock()
		defer a.mu.Unlock()
		current := base.Clone()
		current.ClientAuth = tls.VerifyClientCertIfGiven
		current.ClientCAs = a.pool
		return current, nil
	}
	return config
}

func (a *Authorities) add(user string) *tlstest.Issued {
	authority := tlstest.NewAuthority(a.t, "authority for "+user)
	a.mu.Lock()
	defer a.mu.Unlock()
	a.trust(append(a.trusted, authority))
	return authority
}

func (a *Authorities) remove(authority *tlstest.Issued) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.trust(slices.DeleteFunc(a.trusted, func(other *tlstest.Issued) bool { return other == authority }))
}

// trust replaces the authorities. mu is held.
func (a *Authorities) trust(list []*tlstest.Issued) {
	a.trusted = list
	a.pool = x509.NewCertPool()
	for _, authority := range list {
		a.pool.AddCert(authority.Leaf)
	}
}

// ClientTLS returns a client's configuration that shows the secret's certificate, if it has one.
func (s Secret) ClientTLS(base *tls.Config) *tls.Config {
	if s.Certificate == nil {
		return base
	}
	config := base.Clone()
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return s.Certificate, nil }
	return config
}

// isCertificateAlert reports whether a server has refused the client's certificate in the handshake.
func isCertificateAlert(err error) bool {
	alert, ok := errors.AsType[*net.OpError](err)
	return ok && alert.Op == "remote error" && strings.Contains(alert.Err.Error(), "certificate")
}
