package peer

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"net"
	"net/url"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A company's root issues the certificates of nodes, clients and other servers through an intermediate.
func TestOnlyListedNamesOfASharedAuthorityAreNodes(t *testing.T) {
	public, key, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	issue := func(template, issuer *x509.Certificate) *x509.Certificate {
		template.NotAfter = time.Now().Add(time.Hour)
		der, err := x509.CreateCertificate(rand.Reader, template, issuer, public, key)
		require.NoError(t, err)
		certificate, err := x509.ParseCertificate(der)
		require.NoError(t, err)
		return certificate
	}
	authority := func(name string) *x509.Certificate {
		return &x509.Certificate{Subject: pkix.Name{CommonName: name}, IsCA: true, BasicConstraintsValid: true}
	}
	root := issue(authority("root"), authority("root"))
	intermediate := issue(authority("intermediate"), root)
	trust := Trust{Authorities: x509.NewCertPool(), Names: []string{"mq1.example.com", "*.mq.example.com", "2001:db8:0::1", "spiffe://example.com/mq"}}
	trust.Authorities.AddCert(root)

	named := func(name string, usage ...x509.ExtKeyUsage) *x509.Certificate {
		return &x509.Certificate{DNSNames: []string{name}, ExtKeyUsage: usage}
	}
	for i, node := range []*x509.Certificate{
		named("MQ1.example.com", x509.ExtKeyUsageServerAuth),
		named("a.mq.example.com"),
		named("*.mq.example.com"),
		{IPAddresses: []net.IP{net.ParseIP("2001:db8::1")}},
		{URIs: []*url.URL{{Scheme: "spiffe", Host: "example.com", Path: "/mq"}}},
	} {
		require.NoError(t, trust.Verify([]*x509.Certificate{issue(node, intermediate), intermediate}), i)
	}
	for i, other := range []*x509.Certificate{
		named("shop.example.com", x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth),
		named("mq1.example.com", x509.ExtKeyUsageClientAuth),
		named("*.example.com"),
		named("a.b.mq.example.com"),
		named("mq.example.com"),
		{Subject: pkix.Name{CommonName: "mq1.example.com"}},
		{URIs: []*url.URL{{Scheme: "spiffe", Host: "example.com", Path: "/shop"}}},
	} {
		require.Error(t, trust.Verify([]*x509.Certificate{issue(other, intermediate), intermediate}), i)
	}
}
