package certs

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/internal/tlsio"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
	"github.com/millrace-mq/millrace/test/testenv/tlstest"
)

// monitoredListener accepts the certificates of one authority.
type monitoredListener struct {
	t        *testing.T
	ca       *tlstest.Issued
	config   *tls.Config
	table    atomic.Pointer[auth.Table]
	inUse    atomic.Int64 // calls of Options.InUse
	accepted atomic.Int64 // calls of Options.Report without a refusal
}

func newMonitoredListener(t *testing.T) *monitoredListener {
	l := &monitoredListener{t: t, ca: tlstest.NewAuthority(t, "ca")}
	l.table.Store(auth.New([auth.SecretSize]byte{}))
	l.config = Monitored(l.ca.Issue("broker").Trusting(l.ca), Options{
		Table: l.table.Load,
		Report: func(_ Certificate, _ net.Addr, refusal error) {
			if refusal == nil {
				l.accepted.Add(1)
			}
		},
		InUse: func([][]*x509.Certificate) { l.inUse.Add(1) },
	})
	return l
}

// connect returns the server's end of a connection and the result of its handshake.
func (l *monitoredListener) connect(client *tlstest.Issued) (*serverConn, error) {
	listener, err := memnet.Listen("127.0.0.1:0")
	require.NoError(l.t, err)
	defer listener.Close()
	dialed, err := memnet.Dial(l.t.Context(), "tcp", listener.Addr().String())
	require.NoError(l.t, err)
	go func() {
		defer dialed.Close()
		_, _ = io.Copy(io.Discard, tls.Client(dialed, client.Trusting(l.ca))) // the server's result is checked
	}()
	accepted, err := listener.Accept()
	require.NoError(l.t, err)
	socket := &serverConn{Conn: accepted}
	socket.encrypted = tlsio.Server(socket, l.config, nil)
	l.t.Cleanup(func() { _ = socket.hangUp() })
	if err = socket.encrypted.HandshakeContext(l.t.Context()); err == nil {
		tlsio.Established(socket.encrypted)
	}
	return socket, err
}

// awaitCheck returns the number of certificates that the next check finds in use.
func (l *monitoredListener) awaitCheck() int64 {
	l.inUse.Store(0)
	time.Sleep(checkInterval)
	synctest.Wait()
	return l.inUse.Load()
}

type serverConn struct {
	net.Conn
	encrypted *tls.Conn
	closed    atomic.Bool
}

func (c *serverConn) hangUp() error { return tlsio.HangUp(c.encrypted) }

func (c *serverConn) Close() error {
	c.closed.Store(true)
	return c.Conn.Close()
}

func TestARevokedCertificateIsDisconnectedAndRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newMonitoredListener(t)
		certificate := l.ca.Issue("shop")
		revoked, err := l.connect(certificate)
		require.NoError(t, err)
		other, err := l.connect(l.ca.Issue("shop"))
		require.NoError(t, err)

		table, err := l.table.Load().PutRule(access.Rule{Deny: true, Subject: access.SubjectEveryone,
			Resource: access.ResourceCertificate, Pattern: Fingerprint(certificate.Leaf), Rights: access.RightsOf(protocol.RightWrite)})
		require.NoError(t, err)
		l.table.Store(table)
		l.awaitCheck()
		require.True(t, revoked.closed.Load())
		require.False(t, other.closed.Load())
		_, err = l.connect(certificate)
		require.ErrorContains(t, err, "revoked")
	})
}

func TestAConnectionEndsWhenItsCertificateExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newMonitoredListener(t)
		conn, err := l.connect(l.ca.Issue("shop", tlstest.ValidFor(checkInterval)))
		require.NoError(t, err)
		l.awaitCheck()
		require.False(t, conn.closed.Load())
		l.awaitCheck()
		require.True(t, conn.closed.Load())
	})
}

func TestACertificateIsCheckedUntilItsLastConnectionEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newMonitoredListener(t)
		certificate := l.ca.Issue("shop")
		first, err := l.connect(certificate)
		require.NoError(t, err)
		second, err := l.connect(certificate)
		require.NoError(t, err)

		require.NoError(t, first.hangUp())
		require.EqualValues(t, 1, l.awaitCheck())
		require.NoError(t, second.hangUp())
		require.Zero(t, l.awaitCheck())
	})
}

func TestACertificateWithoutItsKeyIsNeitherAcceptedNorInUse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newMonitoredListener(t)
		certificate := l.ca.Issue("shop")
		copied := *certificate
		copied.PrivateKey = l.ca.Issue("other").PrivateKey
		conn, err := l.connect(&copied)
		require.ErrorContains(t, err, "invalid signature")
		require.True(t, Of(conn.encrypted).IsZero())
		require.Zero(t, l.inUse.Load())
		require.Zero(t, l.awaitCheck())
		require.Zero(t, l.accepted.Load())

		conn, err = l.connect(certificate)
		require.NoError(t, err)
		tlsio.Established(conn.encrypted) // as an HTTP server does for each request
		require.EqualValues(t, 1, l.accepted.Load())
	})
}
