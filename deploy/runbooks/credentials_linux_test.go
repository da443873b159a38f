package runbooks

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
)

func (s *site) write(name string, content []byte) {
	require.NoError(s.t, os.MkdirAll(filepath.Dir(name), 0o700))
	require.NoError(s.t, os.WriteFile(name, content, 0o600))
}

// configure gives a machine a configuration file.
func (s *site) configure(machine int, keys string) {
	environment, err := os.ReadFile(s.path(machine, "environment"))
	require.NoError(s.t, err)
	s.write(s.path(machine, "environment"), append(environment, " MILLRACE_CONFIG=etc/millrace.conf"...))
	s.write(s.path(machine, "etc/millrace.conf"), []byte(keys))
}

// withSecret makes the nodes share a secret.
func withSecret(s *site) {
	for machine := 1; machine <= 3; machine++ {
		s.write(s.path(machine, "etc/cluster-secret"), []byte("the old shared secret\n"))
		s.configure(machine, "cluster.secret_file = etc/cluster-secret\n")
	}
}

// withAuthority gives the nodes certificates of an old authority, and the operator those of a new one.
func withAuthority(s *site) {
	oldCA, newCA := s.issue("old", nil), s.issue("new", nil)
	both := slices.Concat(oldCA.certPEM, newCA.certPEM)
	s.write(filepath.Join(s.dir, "old-ca.crt"), oldCA.certPEM)
	s.write(filepath.Join(s.dir, "new-ca.crt"), newCA.certPEM)
	s.write(filepath.Join(s.dir, "both.crt"), both)
	for machine := 1; machine <= 3; machine++ {
		host := s.translate(fmt.Sprint("mq", machine))
		old, next := s.issue(host, oldCA), s.issue(host, newCA)
		s.write(s.path(machine, "etc/peer-ca.crt"), oldCA.certPEM)
		s.write(s.path(machine, "etc/tls.crt"), old.certPEM)
		s.write(s.path(machine, "etc/tls.key"), old.keyPEM)
		s.write(filepath.Join(s.dir, host+".crt"), next.certPEM)
		s.write(filepath.Join(s.dir, host+".key"), next.keyPEM)
		s.configure(machine, "tls.cert = etc/tls.crt\ntls.key = etc/tls.key\ncluster.tls_ca = etc/peer-ca.crt\n")
	}
	roots := x509.NewCertPool()
	require.True(s.t, roots.AppendCertsFromPEM(both))
	s.environment, s.options = []string{"MILLRACE_TLS_CA=both.crt"}, []client.Option{client.TLS(&tls.Config{RootCAs: roots})}
}

type certificate struct {
	template        *x509.Certificate
	key             ed25519.PrivateKey
	certPEM, keyPEM []byte
}

// issue returns a certificate for an IP address, or an authority if issuer is nil.
func (s *site) issue(name string, issuer *certificate) *certificate {
	public, key, err := ed25519.GenerateKey(nil)
	require.NoError(s.t, err)
	c := &certificate{key: key, template: &x509.Certificate{Subject: pkix.Name{CommonName: name}, NotAfter: time.Now().Add(time.Hour), IsCA: issuer == nil, BasicConstraintsValid: true}}
	if issuer == nil {
		issuer = c
	} else {
		c.template.IPAddresses = []net.IP{net.ParseIP(name)}
	}
	der, err := x509.CreateCertificate(rand.Reader, c.template, issuer.template, public, issuer.key)
	require.NoError(s.t, err)
	private, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(s.t, err)
	c.certPEM, c.keyPEM = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})
	return c
}
