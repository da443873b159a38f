// Package tlstest counts the reads and writes below TLS connections on the in-memory network.
package tlstest

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

const (
	// Transfer is how many bytes a test should send in each direction.
	Transfer = 4 << 20

	minBytesPerCall = 48 << 10 // on average; crypto/tls alone stays well below it
)

// Config returns a configuration for both ends of a connection. The server requires the client's certificate.
func Config(t testing.TB) *tls.Config {
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	template := &x509.Certificate{DNSNames: []string{"broker.test"}, NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	certificate, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	trusted := x509.NewCertPool()
	trusted.AddCert(certificate)
	return &tls.Config{
		Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}},
		ServerName:   "broker.test",
		RootCAs:      trusted,
		ClientCAs:    trusted,
		ClientAuth:   tls.RequireAndVerifyClientCert,
	}
}

// Links remembers the connections that it dials. The zero value is ready.
type Links struct {
	mu   sync.Mutex
	ends []*memnet.Conn
}

// Dial is memnet.Dial with buffers that never fill, so that the counts do not depend on which end runs first.
func (l *Links) Dial(ctx context.Context, network, addr string) (net.Conn, error) {
	nc, err := memnet.Dial(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	near := nc.(*memnet.Conn)
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, end := range []*memnet.Conn{near, near.Peer()} {
		_ = end.SetReadBuffer(2 * Transfer) // fails only if the server has hung up
		l.ends = append(l.ends, end)
	}
	return nc, nil
}

// RequireLargeCalls checks how many directions have carried a Transfer, and that each took few reads and writes.
func (l *Links) RequireLargeCalls(t testing.TB, directions int) {
	t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	found := 0
	for _, end := range l.ends {
		in := end.Received()
		if in.Bytes < Transfer {
			continue
		}
		found++
		if most := in.Bytes / minBytesPerCall; max(in.Reads, in.Writes) > most {
			t.Errorf("from %s to %s: %+v, want at most %d reads and writes each", end.RemoteAddr(), end.LocalAddr(), in, most)
		}
	}
	if found != directions {
		t.Fatalf("%d directions carried the transfer, want %d", found, directions)
	}
}
