package netutil

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"syscall"
	"time"
)

type ticketKey struct{}

// Context returns the context for the HandshakeContext of a connection whose configuration comes from TLS.
func (t *HandshakeTicket) Context(ctx context.Context) context.Context {
	return context.WithValue(ctx, ticketKey{}, t)
}

// HandshakeTLS returns a server's configuration whose handshakes wait for the turn of the ticket in their context, if there is
// one. They wait after the ClientHello has arrived, and before any cryptography. A client that gets no turn receives
// the alert internal_error.
func HandshakeTLS(config *tls.Config) *tls.Config {
	return afterHello(config, func(hello *tls.ClientHelloInfo) error {
		t, _ := hello.Context().Value(ticketKey{}).(*HandshakeTicket)
		if t == nil {
			return nil
		}
		return t.wait(hello.Context(), true)
	})
}

// HTTPS is TLS for net/http, which runs the handshakes itself. A connection is in the queue only while it waits, and
// has timeout for its handshake from then on. One that gets no turn is closed without an alert, which HTTP clients
// would take for a wrong configuration.
func (q *HandshakeQueue) HTTPS(config *tls.Config, timeout time.Duration) *tls.Config {
	return afterHello(config, func(hello *tls.ClientHelloInfo) error {
		hangUp := func() { hello.Conn.Close() }
		t := q.Enter(hello.Conn, hangUp)
		defer t.Leave()
		if err := t.wait(hello.Context(), true); err != nil {
			hangUp()
			return err
		}
		return hello.Conn.SetDeadline(time.Now().Add(timeout))
	})
}

// afterHello returns a copy of config that calls wait for each ClientHello.
func afterHello(config *tls.Config, wait func(*tls.ClientHelloInfo) error) *tls.Config {
	queued := config.Clone()
	queued.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if err := wait(hello); err != nil || config.GetConfigForClient == nil {
			return nil, err
		}
		return config.GetConfigForClient(hello)
	}
	return queued
}

// socketOf looks through wrappers that have NetConn. It returns nil for a connection in memory.
func socketOf(conn net.Conn) syscall.Conn {
	switch conn := conn.(type) {
	case syscall.Conn:
		return conn
	case interface{ NetConn() net.Conn }:
		return socketOf(conn.NetConn())
	}
	return nil
}

// hungUp reports whether a socket is closed, or at the end of its input. It does not wait. The queue uses it to spend
// no handshake on a client that has already given up.
func hungUp(conn net.Conn) bool {
	socket := socketOf(conn)
	if socket == nil {
		return false
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return true
	}
	ended := false
	err = raw.Control(func(fd uintptr) { ended = inputEnded(fd) })
	return ended || err != nil
}

// alertInternalError is how a server refuses a handshake for which it has no time. TLS has no alert for overload.
const alertInternalError tls.AlertError = 80

// IsHandshakeRefusal reports whether a client's TLS handshake has failed with the alert internal_error, which is how an
// overloaded broker refuses one. The client should then back off instead of trying again at once.
func IsHandshakeRefusal(err error) bool {
	alert, ok := errors.AsType[*net.OpError](err)
	return ok && alert.Op == "remote error" && alert.Err.Error() == alertInternalError.Error()
}
