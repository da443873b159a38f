package peer

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"
)

// MutualTLS returns the configuration of Options.TLS. Both sides present what certificate returns, and accept what trust
// does. Both functions are called in each handshake. The dialed host name is not compared, because a node's address may
// change.
func MutualTLS(certificate func() (*tls.Certificate, error), trust func() Trust) *tls.Config {
	return &tls.Config{
		MinVersion:           tls.VersionTLS13,
		GetCertificate:       func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return certificate() },
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return certificate() },
		ClientAuth:           tls.RequireAnyClientCert,
		InsecureSkipVerify:   true, // replaced by VerifyConnection
		VerifyConnection:     func(s tls.ConnectionState) error { return trust().Verify(s.PeerCertificates) },
	}
}

// Trust says which certificates belong to nodes.
type Trust struct {
	Authorities *x509.CertPool
	Names       []string // a certificate must have one of these subject alternative names
}

// Verify checks a certificate that is followed by its intermediates. It must be valid for a server, also when the dialer
// presents it, because many authorities issue no certificates for both uses.
func (t Trust) Verify(chain []*x509.Certificate) error {
	if len(chain) == 0 {
		return errors.New("the node presented no certificate")
	}
	leaf := chain[0]
	listed := slices.ContainsFunc(t.Names, func(name string) bool { return hasName(leaf, name) })
	if !listed {
		return fmt.Errorf("cluster.tls_names lists none of the certificate's subject alternative names %q", alternativeNames(leaf))
	}
	o := x509.VerifyOptions{Roots: t.Authorities, Intermediates: x509.NewCertPool()}
	for _, c := range chain[1:] {
		o.Intermediates.AddCert(c)
	}
	_, err := leaf.Verify(o)
	return err
}

// hasName reports whether a certificate has the subject alternative name want, which is an IP address, a URI or a DNS
// name. A wildcard in want matches one label. A wildcard in the certificate is not expanded, because a web server's
// *.example.com must not count as mq1.example.com.
func hasName(c *x509.Certificate, want string) bool {
	if ip := net.ParseIP(want); ip != nil {
		return slices.ContainsFunc(c.IPAddresses, ip.Equal)
	}
	if strings.Contains(want, ":") {
		return slices.ContainsFunc(c.URIs, func(uri *url.URL) bool { return uri.String() == want })
	}
	want, wildcard := strings.CutPrefix(want, "*.")
	return slices.ContainsFunc(c.DNSNames, func(name string) bool {
		if wildcard {
			_, name, _ = strings.Cut(name, ".")
		}
		return strings.EqualFold(name, want)
	})
}

func alternativeNames(c *x509.Certificate) []string {
	names := slices.Clone(c.DNSNames)
	for _, ip := range c.IPAddresses {
		names = append(names, ip.String())
	}
	for _, uri := range c.URIs {
		names = append(names, uri.String())
	}
	return names
}
