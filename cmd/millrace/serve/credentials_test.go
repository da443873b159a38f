package serve

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"log/slog"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/test/testenv"
)

const oldSecret, newSecret = "the old shared secret", "the new shared secret"

func rewrite(t *testing.T, file string, parts ...string) {
	var text []byte
	for _, part := range parts {
		text = append(text, part...)
	}
	require.NoError(t, os.WriteFile(file, text, 0o600))
}

func contentOf(t *testing.T, file string) string {
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	return string(text)
}

func writeSecret(t *testing.T, name, text string) string {
	path := filepath.Join(t.TempDir(), name)
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// selfSigned writes a certificate that is its own authority, and its key.
func selfSigned(t *testing.T, name string) (cert, key string) {
	k, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &k.PublicKey, k)
	require.NoError(t, err)
	raw, err := x509.MarshalPKCS8PrivateKey(k)
	require.NoError(t, err)
	return writeSecret(t, "cert.pem", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))),
		writeSecret(t, "key.pem", string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: raw})))
}

func memberCredentials(t *testing.T, edit func(*config.Config)) *credentials {
	cfg := config.Default()
	cfg.Listen.Peer = "127.0.0.1:0"
	edit(cfg)
	c, err := openCredentials(cfg, slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	return c
}

func TestSecretsFollowTheirFiles(t *testing.T) {
	first, second := writeSecret(t, "first", oldSecret+"\n"), writeSecret(t, "second", "\n")
	testenv.Run(t, func(t *testing.T) {
		c := memberCredentials(t, func(cfg *config.Config) { cfg.Cluster.SecretFile, cfg.Cluster.SecondSecretFile = first, second })
		require.Empty(t, c.secrets().Second)
		rewrite(t, second, " ", newSecret, "\r\n")
		rewrite(t, first) // as an editor leaves it for a moment
		testenv.Sleep(rereadEvery)
		require.Equal(t, peer.Secrets{First: []byte(oldSecret), Second: []byte(newSecret)}, c.secrets())
	})
}

func TestPeerAuthoritiesFollowTheirFile(t *testing.T) {
	var nodes [2]*credentials
	var certs [2]string
	for i, name := range []string{"a", "b"} {
		cert, key := selfSigned(t, name)
		certs[i] = contentOf(t, cert)
		nodes[i] = memberCredentials(t, func(cfg *config.Config) {
			cfg.Security.Cert, cfg.Security.Key, cfg.Cluster.TLSCA = cert, key, writeSecret(t, "ca", certs[i])
			cfg.Cluster.TLSNames = "127.0.0.1"
		})
	}
	dialer, acceptor := nodes[0].peerTLS(), nodes[1].peerTLS()
	handshake := func() error {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		defer l.Close()
		go func() {
			if nc, err := tls.Dial("tcp", l.Addr().String(), dialer); err == nil {
				nc.Close()
			}
		}()
		nc, err := l.Accept()
		require.NoError(t, err)
		defer nc.Close()
		return tls.Server(nc, acceptor).Handshake()
	}
	require.Error(t, handshake())
	for _, c := range nodes {
		rewrite(t, c.config.Cluster.TLSCA, certs[:]...)
		_, err := c.reload(c.config)
		require.NoError(t, err)
	}
	require.NoError(t, handshake())

	rewrite(t, nodes[1].config.Cluster.TLSCA, certs[1], certs[0][:200])
	nodes[1].readAt = time.Time{}
	require.NoError(t, handshake(), "a damaged file is not applied")
}
