//go:build !skiplong

package server_test

import (
	"context"
	"crypto/tls"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

func TestWaitForATurnDoesNotCountAgainstTheLogin(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t, func(o *server.Options) { o.Handshake = time.Second })
		server.SlowLogins(t, s.Server, 3*time.Second)
		s.as("root")
		s.as("root")
	})
}

func TestLoginWithoutATurnIsToldOfOverload(t *testing.T) {
	for _, encrypted := range []bool{false, true} {
		testenv.Run(t, func(t *testing.T) {
			configure := func(o *server.Options) { o.Strangers = 10 }
			options := []client.Option{client.Dialer(memnet.Dial)}
			if encrypted {
				a := newAuthority(t, "ca")
				configure, _ = withTLS(t, a, "")
				options = append(options, client.TLS(&tls.Config{RootCAs: a.pool}))
			}
			b := testenv.Start(t, brokertest.Options{Server: configure})
			server.SlowLogins(t, b.Server, 4500*time.Millisecond)
			connected, err := client.Open(t.Context(), b.Addr(), options...)
			require.NoError(t, err)
			defer connected.Close()

			_, err = client.Open(t.Context(), b.Addr(), options...)
			require.ErrorIs(t, err, protocol.Throttled)
			require.ErrorContains(t, err, "overloaded")
			testenv.Sleep(time.Second)
			require.EqualValues(t, 1, stat(b, "logins_shed"))
			require.Zero(t, stat(b, "tls_handshake_errors"))
		})
	}
}

func TestSlowLoginIsWaitedForWhileThereIsRoom(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t, func(o *server.Options) { o.Connections = 2 })
		slow := s.hello()
		testenv.Sleep(15 * time.Second)
		_, refused := slow.scram("root", "root's")
		require.Nil(t, refused)

		s.hello() // takes the last connection
		testenv.Sleep(6 * time.Second)
		s.as("root")
	})
}

func TestStormOfWorkersCostsOneHandshakeForEachLeader(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const workers = 60
		a := newAuthority(t, "ca")
		configure, _ := withTLS(t, a, "")
		c := clustertest.Start(t, clustertest.Options{Server: configure})
		var dials atomic.Int32
		cl := c.Client(client.TLS(&tls.Config{RootCAs: a.pool}), client.Routing(true), client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			dials.Add(1)
			return c.Dial(ctx, network, addr)
		}))
		_, err := cl.EnsureTopic(t.Context(), "t", client.TopicPartitions(3))
		require.NoError(t, err)
		c.Settle()
		for i, n := range c.Nodes {
			c.Transfer("t", uint32(2-i), n)
			server.SlowLogins(t, n.Server, time.Duration(i+1)*50*time.Millisecond)
		}
		q, err := cl.Queue("t", "q")
		require.NoError(t, err)
		_, err = q.Ensure(t.Context())
		require.NoError(t, err)

		dials.Store(0)
		var running sync.WaitGroup
		defer running.Wait()
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		for range workers {
			running.Go(func() { q.Work(ctx, 1, func(context.Context, *client.Delivery) error { return nil }) })
		}
		testenv.Sleep(12 * time.Second)
		require.EqualValues(t, 3*workers, dials.Load())
		for _, n := range c.Nodes {
			require.EqualValues(t, workers, nodeStat(n, "subscriptions"))
			require.Zero(t, nodeStat(n, "forward_links"))
		}
	})
}

func TestNodeWithManyLinksPassesOnFewPings(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := startLed(t, 1)
		var p *peer
		for range server.ManyLinks + 1 {
			p = joinNode(t, c.Nodes[0])
			p.open("t", 0)
		}
		before := nodeStat(c.Nodes[1], "bytes_in")
		var ping protocol.Header
		ping.PutPing(protocol.MagicPing, 0, 0)
		for range 5 {
			p.write(ping[:])
		}
		testenv.Sleep(time.Millisecond)
		require.LessOrEqual(t, nodeStat(c.Nodes[1], "bytes_in")-before, uint64(len(ping)))
	})
}

func TestLateTurnLeavesTheClientTimeToLogIn(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		a := newAuthority(t, "ca")
		configure, _ := withTLS(t, a, "")
		b := testenv.Start(t, brokertest.Options{Server: func(o *server.Options) {
			configure(o)
			o.Refuse = func(string) error {
				time.Sleep(3 * time.Second)
				return nil
			}
		}})
		server.SlowLogins(t, b.Server, 3*time.Second)
		dialTLS(t, b.Addr(), &tls.Config{RootCAs: a.pool})
		c, err := client.Open(t.Context(), b.Addr(), client.Dialer(memnet.Dial), client.TLS(&tls.Config{RootCAs: a.pool}))
		require.NoError(t, err)
		require.NoError(t, c.Close())
	})
}
