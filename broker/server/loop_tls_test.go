package server_test

import (
	"crypto/tls"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/broker/server/buffer"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// hello starts TLS on nc and says HELLO.
func (a *authority) hello(nc net.Conn, certs ...tls.Certificate) *peer {
	p := newPeer(a.t, tls.Client(nc, &tls.Config{RootCAs: a.pool, ServerName: "localhost", Certificates: certs}))
	p.must(p.call(protocol.OpHello, 0, 0, "", &protocol.Hello{MinVersion: 1, MaxVersion: 1}))
	return p
}

// startWithTLS starts a broker that has the topic t.
func startWithTLS(t *testing.T) (*brokertest.Broker, *authority) {
	a := newAuthority(t, "ca")
	option, _ := withTLS(t, a, "")
	b := startBroker(t, brokertest.Options{Server: option})
	a.hello(dialConn(t, b.Addr())).create("t", floor(protocol.LevelWritten))
	return b, a
}

func TestLoopWritesTheAcksOfTLSItself(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, a := startWithTLS(t)
		u := newPublisher(a.hello(dialConn(t, b.Addr())), "t").inLoop(b)
		synctest.Wait()
		started, sent := stat(b, "pumps_started"), stat(b, "bytes_out")
		u.post()
		u.requireAcks(protocol.OK)
		synctest.Wait()
		require.Equal(t, started, stat(b, "pumps_started"))
		require.Equal(t, sent+protocol.HeaderSize, stat(b, "bytes_out"))
	})
}

func TestLoopsKeepOrderOverTLS(t *testing.T) {
	raceOnEachNetwork(t, func(t *testing.T) {
		b, a := startWithTLS(t)
		var producers sync.WaitGroup
		for id := range uint64(2) {
			u := newPublisher(a.hello(dialConn(t, b.Addr())), "t").inLoop(b)
			producers.Go(func() {
				u.changePaths(id + 1)
				u.post()
				u.closeWrite()
				u.requireAcks(protocol.OK)
				u.eof()
			})
		}
		producers.Wait()
		requireSettled(t, func() bool { return stat(b, "loop_connections")+stat(b, "bytes_buffered") == 0 })
	})
}

func TestLoopDoesNotWaitForAFullTLSSocket(t *testing.T) {
	onEachNetwork(t, func(t *testing.T) {
		b, a := startWithTLS(t)
		deaf := newPublisher(a.hello(dialNarrow(t, b.Addr())), "t").inLoop(b)
		sent := uint64(300)
		if !inVirtualTime() {
			sent = 15_000 // the kernel accepts 256 KiB
		}
		first := stat(b, "runs")
		flood := slices.Repeat(run(protocol.LevelTopic, deaf.handles[0], 1, batch("v")), int(sent))
		written := make(chan error, 1)
		go func() {
			_, err := deaf.nc.Write(flood)
			written <- err
		}()
		newPublisher(a.hello(dialConn(t, b.Addr())), "other").inLoop(b)
		for i := range sent {
			h, refused := deaf.ack(deaf.handles[0])
			require.Nil(t, refused)
			require.Equal(t, first+i, h.Offset())
		}
		require.NoError(t, <-written)
	})
}

func TestLoopEnforcesTheRightsOfAClientCertificate(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		a := newAuthority(t, "ca")
		option, _ := withTLS(t, a, filepath.Join(a.dir, "ca.pem"))
		s := startSecured(t, option)
		s.user("app", access.RoleProducer)
		root := a.hello(dialConn(t, s.Addr()), a.pair("root"))
		u := newPublisher(a.hello(dialConn(t, s.Addr()), a.pair("app")), "t").inLoop(s.Broker)
		runs := stat(s.Broker, "loop_runs")
		root.must(root.call(protocol.OpUserPut, 0, 0, "app", &access.UserPut{What: access.UserRoles}))
		u.post()
		u.requireAcks(protocol.Denied)
		require.Equal(t, runs+1, stat(s.Broker, "loop_runs"))
		root.must(root.call(protocol.OpUserDelete, 0, 0, "app", nil))
		u.eof()
	})
}

func TestTLSReaderWaitsForTheRestOfAFrameWithASmallBuffer(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, a := startWithTLS(t)
		u := newPublisher(a.hello(dialConn(t, b.Addr())), "t")
		u.publish(u.handles[0], protocol.LevelTopic, strings.Repeat("x", 200<<10))
		u.requirePong()
		u.write(pingFrame()[:5])
		synctest.Wait()
		require.EqualValues(t, buffer.Small, stat(b, "bytes_buffered"))
	})
}

func TestTLSCloseAlertToAFullSocketTimesOut(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		a := newAuthority(t, "ca")
		option, _ := withTLS(t, a, "")
		b := startBroker(t, brokertest.Options{Server: func(o *server.Options) {
			option(o)
			o.Write = time.Second
		}})
		nc := dialConn(t, b.Addr())
		p := a.hello(nc)
		require.NoError(t, nc.(*memnet.Conn).SetReadBuffer(1))
		p.closeWrite()
		testenv.Sleep(3 * time.Second)
		require.Zero(t, stat(b, "connections"))
	})
}
