package server

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"syscall"

	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/broker/server/inproc"
	"github.com/millrace-mq/millrace/broker/server/socket"
	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/internal/tlsio"
)

// encrypts reports whether the server uses TLS and the connection comes from the network.
func (s *Server) encrypts(nc net.Conn) bool {
	_, local := nc.(*inproc.Conn)
	return !local && s.options.TLS != nil
}

// wrapTLS wraps nc in TLS if the server encrypts it.
func (s *Server) wrapTLS(nc net.Conn) net.Conn {
	if !s.encrypts(nc) {
		return nc
	}
	return socket.TLSServer(nc, s.tls, s.clients)
}

// encrypted reports whether the connection has TLS.
func (c *conn) encrypted() bool {
	_, ok := c.sock.Net().(interface{ ConnectionState() tls.ConnectionState })
	return ok
}

// tlsConn returns the connection as a *tls.Conn if it has TLS, and otherwise as it is.
func (c *conn) tlsConn() net.Conn {
	if polled, ok := c.sock.Net().(*socket.TLSConn); ok {
		return polled.Conn
	}
	return c.sock.Net()
}

// canWriteNow reports whether the connection can be written without waiting for the peer.
func (c *conn) canWriteNow() bool {
	_, encrypted := c.sock.Net().(*socket.TLSConn)
	return encrypted || c.sock.Direct()
}

// writeNow writes as much of b as the socket accepts at once. The next write must begin with the rest. It requires
// canWriteNow.
func (c *conn) writeNow(b []byte) (int, error) {
	encrypted, ok := c.sock.Net().(*socket.TLSConn)
	if !ok {
		return c.sock.WriteNow(b)
	}
	n, err := encrypted.WriteNow(b)
	c.server.counts.bytesOut.Add(uint64(n))
	return n, err
}

// transportHandshake handles the steps before the protocol's first byte. If the peer is a listed proxy, it reads the
// header with the real client's address. It then performs the TLS handshake, if TLS is on. A failure counts in the
// metrics only if it is the handshake's own fault, and not overload or a peer that has left. The watchdog limits the
// duration.
func (c *conn) transportHandshake() error {
	if _, local := c.sock.Net().(*inproc.Conn); local {
		return nil
	}
	at := c.remoteAddr.Load().Addr()
	from, err := socket.ProxiedFrom(c.sock.Under(), at, c.server.options.Proxies)
	if err != nil {
		return fmt.Errorf("server: proxy %s: %w", at, err)
	}
	if from.IsValid() {
		c.remoteAddr.Store(&from)
	}
	ctx := certs.WithConn(c.login.Context(c.server.lifetime), monitoredConn{c})
	err = socket.ShakeHands(ctx, c.sock.Net(), maxLoginWait+c.server.options.Handshake)
	if err == nil {
		tlsio.Established(c.tlsConn())
		return nil
	}
	if !errors.Is(err, netutil.ErrOverloaded) && !errors.Is(err, netutil.ErrHandshakeAbandoned) && !peerLeft(err) {
		c.server.counts.handshakeErrors.Add(1)
	}
	return fmt.Errorf("server: TLS: %w", err)
}

// peerLeft reports whether a handshake failed because the peer closed the connection without an alert. A TCP probe does
// that, and so does a program that exits while it dials. A client that rejects the certificate sends an alert.
func peerLeft(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}

// origin is the remote client of a connection of the HTTP API; nil for any other connection.
func (c *conn) origin() *inproc.Origin { return httpOrigin(c.sock.Net()) }

// httpOrigin returns the HTTP client that an in-process connection acts for, or nil for any other connection.
func httpOrigin(nc net.Conn) *inproc.Origin {
	if local, ok := nc.(*inproc.Conn); ok && !local.Origin.Gateway {
		return local.Origin
	}
	return nil
}

// peer returns the client's address as text.
func (c *conn) peer() string {
	_, text := c.From()
	return text
}
