package httpapi

import (
	"context"
	"net"
	"net/netip"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/broker/server/gate"
)

type session = native.Session

type sessionKey struct {
	identity gate.Identity // by value, because each verification of a secret makes a new one; zero with auth = off
	addr     netip.Addr
	viaProxy bool
	client   string
}

// withSession adapts a handler that publishes, reads or settles messages to the route table. It gives the handler the
// session of the request's user and address, whose connections to the broker all their requests share.
func withSession[In, Out any](serve func(*exchange, *session, *In) (Out, error)) func(*exchange, *In) (Out, error) {
	return func(x *exchange, in *In) (Out, error) {
		s := x.enterSession()
		defer s.Leave()
		return serve(x, s, in)
	}
}

// enterSession returns the session of the request's identity and address. The caller leaves it.
func (x *exchange) enterSession() *session {
	key := sessionKey{addr: x.peer.addr.Addr(), viaProxy: x.viaProxy(), client: x.clientName()}
	if x.credential != nil {
		key.identity = *x.credential.identity
	}
	return x.sessions.EnterAs(key, key.client, func() native.Dial {
		broker, origin := x.broker, x.origin()
		return func(ctx context.Context) (net.Conn, error) { return broker.Dial(ctx, origin) }
	})
}
