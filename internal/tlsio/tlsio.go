// Package tlsio saves system calls on TLS connections. On its own, crypto/tls writes each record of 16 KiB separately,
// and reads little more than one at a time.
//
// Client, Server and NewListener put a transport below crypto/tls that reads ahead, and that gathers the records of
// Write, WriteBuffers or a Batch. The connections are still of type *tls.Conn, which net/http requires. The functions
// for reading and writing accept any other connection too, and then use it directly.
//
// A connection has a buffer only during a transfer. If its Budget has no room, it works without one.
package tlsio

import (
	"crypto/tls"
	"net"
	"sync/atomic"
)

// MaxRecord is the most plaintext in one TLS record, in bytes.
const MaxRecord = 16 << 10

// transport is the connection that crypto/tls uses.
type transport struct {
	net.Conn
	budget Budget
	in     input
	out    output

	closed  atomic.Bool
	onClose atomic.Pointer[func()]
	client  atomic.Pointer[verifiedClient] // nil without a client certificate
}

// Client is tls.Client. Close the result or its NetConn, because closing only socket may not return its buffer.
func Client(socket net.Conn, config *tls.Config, budget Budget) *tls.Conn {
	return tls.Client(&transport{Conn: socket, budget: budget}, config)
}

// Server is tls.Server. Close it like the result of Client.
func Server(socket net.Conn, config *tls.Config, budget Budget) *tls.Conn {
	return tls.Server(&transport{Conn: socket, budget: budget}, config)
}

// ServerAfter is Server for a socket from which the first bytes were already read.
func ServerAfter(first []byte, socket net.Conn, config *tls.Config, budget Budget) *tls.Conn {
	t := &transport{Conn: socket, budget: budget}
	t.in.unread = first
	t.in.burst.add(first)
	return tls.Server(t, config)
}

// NewListener is tls.NewListener with connections from Server.
func NewListener(l net.Listener, config *tls.Config, budget Budget) net.Listener {
	return &listener{l, config, budget}
}

type listener struct {
	net.Listener
	config *tls.Config
	budget Budget
}

func (l *listener) Accept() (net.Conn, error) {
	socket, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return Server(socket, l.config, l.budget), nil
}

// Socket returns the connection below TLS, or nc itself without TLS.
func Socket(nc net.Conn) net.Conn {
	if t := transportOf(nc); t != nil {
		return t.Conn
	}
	if encrypted, ok := nc.(interface{ NetConn() net.Conn }); ok {
		return encrypted.NetConn()
	}
	return nc
}

// HangUp closes a connection without sending TLS's close alert, which could wait for the peer.
func HangUp(nc net.Conn) error {
	if t := transportOf(nc); t != nil {
		return t.Close()
	}
	return Socket(nc).Close()
}

// transportOf returns nil for a connection that this package did not make.
func transportOf(nc net.Conn) *transport {
	encrypted, ok := nc.(*tls.Conn)
	if !ok {
		return nil
	}
	t, _ := encrypted.NetConn().(*transport)
	return t
}

// NetConn returns the socket.
func (t *transport) NetConn() net.Conn { return t.Conn }

// OnClose sets a function that runs at least once when the transport is closed, or now if it already is.
func (t *transport) OnClose(f func()) {
	t.onClose.Store(&f)
	if t.closed.Load() {
		f()
	}
}

// Close also discards what was read ahead. A read or write that it interrupts returns its own buffer.
func (t *transport) Close() error {
	t.closed.Store(true)
	if f := t.onClose.Load(); f != nil {
		(*f)()
	}
	t.closeInput()
	return t.Conn.Close()
}
