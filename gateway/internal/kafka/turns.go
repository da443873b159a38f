package kafka

import (
	"crypto/tls"
	"net"

	"github.com/millrace-mq/millrace/internal/base/handshake"
	"github.com/millrace-mq/millrace/internal/base/tlsio"
)

// The expensive steps of new connections wait until the process has time for them, so that attached clients go first.
// A connection is in Server.turns only for such a step. The queue has room for all, and login_deadline.go ends slow ones.

// NewTLSListener is tlsio.NewListener for Server.Serve, whose handshakes wait for their turn.
func NewTLSListener(l net.Listener, config *tls.Config, buffers tlsio.Budget) net.Listener {
	return tlsio.NewListener(l, handshake.TLS(config), buffers)
}

// shakeHands completes TLS, if the listener has it.
func (c *conn) shakeHands() error {
	encrypted, ok := c.nc.(*tls.Conn)
	if !ok {
		return nil
	}
	c.reading.set(idleTimeout, errIdle)
	ticket := c.server.turns.Enter(c.nc, c.stopReading)
	defer ticket.Leave()
	return encrypted.HandshakeContext(ticket.Context(c.ctx))
}

// awaitTurn precedes the connection to the broker, unless the client has had its turn for TLS.
func (c *conn) awaitTurn() error {
	if _, encrypted := c.nc.(*tls.Conn); encrypted {
		return nil
	}
	ticket := c.server.turns.Enter(c.nc, c.stopReading)
	defer ticket.Leave()
	return ticket.Wait(c.closing)
}
