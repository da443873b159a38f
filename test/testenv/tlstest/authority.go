package tlstest

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// Issued is a certificate with its key and its chain.
type Issued struct {
	tls.Certificate
	t testing.TB
}

// NewAuthority returns a root certificate.
func NewAuthority(t testing.TB, name string) *Issued { return (&Issued{t: t}).Issue(name, AsAuthority) }

// AsAuthority lets a certificate issue others.
func AsAuthority(c *x509.Certificate) { c.IsCA, c.BasicConstraintsValid = true, true }

// ValidFor replaces the lifetime of a day.
func ValidFor(d time.Duration) func(*x509.Certificate) {
	return func(c *x509.Certificate) { c.NotAfter = time.Now().Add(d) }
}

// Issue signs a certificate for a client, or for a server at 127.0.0.1.
func (a *Issued) Issue(commonName string, changes ...func(*x509.Certificate)) *Issued {
	public, key, err := ed25519.GenerateKey(nil)
	a.check(err)
	template := &x509.Certificate{Subject: pkix.Name{CommonName: commonName}, IPAddresses: []net.IP{{127, 0, 0, 1}},
		NotAfter: time.Now().Add(24 * time.Hour)}
	for _, change := range changes {
		change(template)
	}
	parent, signer := a.Leaf, a.PrivateKey
	if parent == nil {
		parent, signer = template, key
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent, public, signer)
	a.check(err)
	leaf, err := x509.ParseCertificate(der)
	a.check(err)
	chain := append([][]byte{der}, a.Certificate.Certificate...)
	return &Issued{tls.Certificate{Certificate: chain, PrivateKey: key, Leaf: leaf}, a.t}
}

// PEM returns the certificate without its chain.
func (a *Issued) PEM() string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: a.Leaf.Raw}))
}

// File returns the name of a file with the certificate and its key.
func (a *Issued) File() string {
	key, err := x509.MarshalPKCS8PrivateKey(a.PrivateKey)
	a.check(err)
	text := append([]byte(a.PEM()), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})...)
	name := filepath.Join(a.t.TempDir(), "certificate.pem")
	a.check(os.WriteFile(name, text, 0o600))
	return name
}

// Trusting returns a configuration for either end, which shows the certificate and resumes sessions.
func (a *Issued) Trusting(authority *Issued) *tls.Config {
	pool := x509.NewCertPool()
	pool.AddCert(authority.Leaf)
	return &tls.Config{Certificates: []tls.Certificate{a.Certificate}, ServerName: "127.0.0.1", RootCAs: pool, ClientCAs: pool,
		ClientAuth: tls.RequireAndVerifyClientCert, ClientSessionCache: tls.NewLRUClientSessionCache(1)}
}

func (a *Issued) check(err error) {
	if err != nil {
		a.t.Fatal(err)
	}
}
