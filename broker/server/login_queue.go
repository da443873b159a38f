package server

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/server/inproc"
	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	// maxLoginWait bounds the wait for a turn. Clients give an attempt 5 s by default, so they get the refusal, and a
	// login that starts has time to finish.
	maxLoginWait = 4 * time.Second
	// slowLoginFactor multiplies Options.Handshake for a client that has sent HELLO, and may be short of CPU for its
	// password's hash.
	slowLoginFactor = 24
)

var errLoginOverload = &protocol.Error{Code: protocol.Throttled, Detail: "the broker is overloaded: too many clients are logging in", Hint: "try again later"}

// queuesLogin reports whether a new connection must wait for its turn in Server.logins. That applies if logins are
// costly (TLS or auth) or have a limit of their own. The HTTP API and the gateway in this process have their own
// queues.
func (s *Server) queuesLogin(nc net.Conn) bool {
	_, local := nc.(*inproc.Conn)
	o := &s.options
	return !local && (o.TLS != nil || o.Auth || o.Strangers < o.Connections)
}

// evictUnauthenticated closes a connection that has not logged in, because a newer one needs its place.
func (c *conn) evictUnauthenticated() {
	c.server.counts.refusedConns.Add(1)
	c.closeSocket()
}

// awaitPlainLogin makes a new connection without TLS wait for its turn to log in, so that a flood of logins cannot take
// all CPU. It returns THROTTLED if the wait is too long. A TLS connection has already waited, during its handshake.
func (c *conn) awaitPlainLogin() error {
	if c.login == nil || c.server.tls != nil {
		return nil
	}
	err := c.login.Wait(c.server.lifetime)
	if errors.Is(err, netutil.ErrOverloaded) {
		return errLoginOverload
	}
	return err
}

// LoginLimit returns the limiter that slows down failed logins, and describes this connection to it. The HTTP API has
// its own limiter. A gateway is marked as such, because many clients share its address.
func (c *conn) LoginLimit() (context.Context, *guard.LoginLimiter, guard.LoginAttempt) {
	s := c.server
	if c.InProcess() {
		return s.lifetime, nil, guard.LoginAttempt{}
	}
	from, _ := c.From()
	if strings.HasPrefix(*c.clientName.Load(), gatewayClient) { // a false name gains no guesses
		return s.lifetime, &s.limiter, guard.LoginAttempt{Addr: from, Relayed: true}
	}
	return s.lifetime, &s.limiter, guard.LoginAttempt{Addr: from, Timeout: maxLoginWait}
}

// checkLoginTime returns an error if a connection has taken too long to log in. Waiting for its turn does not count. A
// client that has sent HELLO gets much longer to hash its password, unless the server is out of connections.
func (c *conn) checkLoginTime(now int64) error {
	s := c.server
	elapsed := time.Duration(now - c.createdAt)
	if c.login != nil {
		elapsed = c.login.Elapsed()
	}
	limit := s.options.Handshake
	sentHello := c.clientName.Load() != nil
	if s.options.Auth && sentHello && s.hasFreeConnections() {
		limit *= slowLoginFactor
	}
	if elapsed > limit {
		return fmt.Errorf("server: HELLO or AUTH not completed within %s", limit)
	}
	return nil
}

// hasFreeConnections reports whether the server is below its limit on client connections.
func (s *Server) hasFreeConnections() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.conns)-s.forwarded < s.limits.Load().Connections
}
