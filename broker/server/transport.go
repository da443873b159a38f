package server

import (
	"crypto/tls"
	"fmt"
	"net"

	"github.com/millrace-mq/millrace/broker/server/socket"
	"github.com/millrace-mq/millrace/internal/broker/inproc"
	"github.com/millrace-mq/millrace/protocol"
)

// wrapTLS wraps nc in TLS if the server uses it and the connection comes from the network.
func (s *Server) wrapTLS(nc net.Conn) net.Conn {
	if _, local := nc.(*inproc.Conn); local || s.options.TLS == nil {
		return nc
	}
	return tls.Server(nc, s.options.TLS)
}

// tooManyStrangers refuses a stranger when there are too many of them. Those who were let in do not count.
func (s *Server) tooManyStrangers() *protocol.Error {
	n, limit := s.strangers.Load(), int64(s.options.Strangers)
	if n < limit {
		return nil
	}
	return &protocol.Error{Code: protocol.Quota, Detail: "unauthenticated connections", Actual: uint64(n) + 1, Limit: uint64(limit), Setting: "limits.strangers"}
}

// transportHandshake does what comes before the first byte of the protocol: the header of a listed proxy, and TLS. The watch
// bounds how long it takes.
func (c *conn) transportHandshake() error {
	if c.origin() != nil {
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
	if err := socket.ShakeHands(c.server.lifetime, c.sock.Net(), c.server.options.Handshake); err != nil {
		c.server.counts.handshakeErrors.Add(1)
		return fmt.Errorf("server: TLS: %w", err)
	}
	return nil
}

// origin is the remote client of an in-process connection; nil for a connection from the network.
func (c *conn) origin() *inproc.Origin {
	if local, ok := c.sock.Net().(*inproc.Conn); ok {
		return local.Origin
	}
	return nil
}

// peer is where the connection comes from, for people.
func (c *conn) peer() string {
	_, text := c.From()
	return text
}
