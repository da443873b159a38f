package kafka

import (
	"context"
	"crypto/tls"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

// annsProducers is a standalone broker with TLS and authentication, and enough producers of the user ann for a pool.
type annsProducers struct {
	*env
	sockets     []*socket
	unreachable atomic.Bool // for new connections of the gateway
}

func startAnnsProducers(t *testing.T) *annsProducers {
	e := &annsProducers{env: &env{t: t}}
	serve, trust := e.selfSigned()
	put, token := access.NewToken([8 + access.TokenBytes]byte{1}, time.Time{})
	e.broker = testenv.Start(t, brokertest.Options{
		Server: func(o *server.Options) { o.Auth, o.TLS, o.Guard = true, serve, addRoot(t, vfs.NewMem(), &put) },
	})
	e.native = e.broker.Client(client.Token(token), client.TLS(trust))
	e.createTopic("orders", 1)
	e.change(access.UserChange{New: true, Password: new(annsPassword)})
	e.allow(protocol.RightWrite)
	dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
		if e.unreachable.Load() {
			return nil, net.ErrClosed
		}
		return e.broker.Dial(ctx, network, addr)
	}
	e.addGateways(1, func(_ int, c *Config) {
		c.Broker = upstream.New(upstream.Config{Addr: e.broker.Addr(), Dial: dial, TLS: func() (*tls.Config, error) { return trust.Clone(), nil }})
	})
	for range minPooled {
		e.logIn()
	}
	return e
}

func (e *annsProducers) change(to access.UserChange) {
	_, err := e.native.PutUser(e.t.Context(), "ann", to)
	require.NoError(e.t, err)
}

func (e *annsProducers) allow(right protocol.Right) {
	require.NoError(e.t, e.native.PutRule(e.t.Context(), access.Rule{Name: "ann", Pattern: "orders", Rights: access.RightsOf(right, protocol.RightDescribe)}))
}

func (e *annsProducers) logIn() {
	s := e.socket()
	s.ask(&kmsg.SASLHandshakeRequest{Version: 1, Mechanism: plain})
	r := s.ask(&kmsg.SASLAuthenticateRequest{SASLAuthBytes: []byte("\x00ann\x00" + annsPassword)})
	require.Zero(e.t, r.(*kmsg.SASLAuthenticateResponse).ErrorCode)
	e.sockets = append(e.sockets, s)
}

// poolAfter sends n requests from each producer, and returns their pool or nil.
func (e *annsProducers) poolAfter(n int) *pool {
	for range n {
		for _, s := range e.sockets {
			require.Zero(e.t, s.produce(batchWith("a")).ErrorCode)
		}
	}
	synctest.Wait()
	return e.gateways[0].pools.newest[upstream.Credentials{User: "ann", Password: annsPassword}]
}

func TestAPoolFollowsTheQuotasRightsAndPasswordOfItsUser(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startAnnsProducers(t)
		p := e.poolAfter(poolStreak + 2)
		require.NotNil(t, p.link.Load())

		e.change(access.UserChange{Quotas: &access.Quotas{Messages: 1}})
		require.Same(t, p, e.poolAfter(1))
		require.Positive(t, e.sockets[0].ask(batchWith("a").request()).(*kmsg.ProduceResponse).ThrottleMillis)

		e.allow(protocol.RightRead)
		for _, s := range e.sockets {
			require.Equal(t, kerr.TopicAuthorizationFailed.Code, s.produce(batchWith("denied")).ErrorCode)
		}
		require.False(t, p.retired())

		e.change(access.UserChange{Password: new("another")})
		testenv.Sleep(time.Minute)
		for _, s := range e.sockets {
			require.True(t, s.closed())
		}
		require.Nil(t, e.poolAfter(0))
		require.Len(t, e.stored(), (poolStreak+3)*minPooled+1)
	})
}

func TestAPoolTakesNothingFromAQuotaOfConnections(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startAnnsProducers(t)
		require.NotNil(t, e.poolAfter(poolStreak+2).link.Load())
		e.change(access.UserChange{Quotas: &access.Quotas{Connections: minPooled + 1}})
		testenv.Sleep(2 * settingsAge)
		require.Nil(t, e.poolAfter(3*poolStreak))
		e.logIn()
		for range 2 * poolStreak {
			require.NotZero(t, e.sockets[minPooled].produce(batchWith()).ErrorCode)
		}
		require.Nil(t, e.poolAfter(0), "refused batches do not count")
	})
}

func TestAPoolThatCouldNotConnectIsReplaced(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startAnnsProducers(t)
		e.unreachable.Store(true)
		e.poolAfter(poolStreak + 2)
		e.unreachable.Store(false)
		require.NotNil(t, e.poolAfter(2*poolStreak).link.Load())
	})
}
