package kafka

import (
	"crypto/tls"
	"net"

	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/internal/tlsio"
)

// The expensive steps of new connections wait until the process has time for them, so that attached clients go first.
// A connection is in Server.turns only for such a step. The queue has room for all, and login_deadline.go ends slow ones.

// NewTLSListener is tlsio.NewListener for Server.Serve, whose handshakes wait for their turn.
func NewTLSListener(l net.Listener, config *tls.Config, buffers tlsio.Budget) net.Listener {
	return tlsio.NewListener(l, netutil.HandshakeTLS(config), buffers)
}

// handshakeTLS completes the TLS handshake, if the listener uses TLS. The handshake waits in Server.handshakes.
func (c *conn) handshakeTLS() error {
	encrypted, ok := c.nc.(*tls.Conn)
	if !ok {
		return nil
	}
	c.reading.set(idleTimeout, errIdle)
	ticket := c.server.handshakes.Enter(c.nc, c.stopReading)
	defer ticket.Leave()
	if err := encrypted.HandshakeContext(ticket.Context(c.ctx)); err != nil {
		return err
	}
	tlsio.Established(encrypted)
	return nil
}

// awaitConnectTurn waits in Server.handshakes before the gateway connects to the broker for a new client. A client with
// TLS has waited there already.
func (c *conn) awaitConnectTurn() error {
	if _, encrypted := c.nc.(*tls.Conn); encrypted {
		return nil
	}
	ticket := c.server.handshakes.Enter(c.nc, c.stopReading)
	defer ticket.Leave()
	return ticket.Wait(c.closing)
}
