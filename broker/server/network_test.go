package server_test

import (
	"context"
	"net"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// The helpers of this package work in two environments. Inside testenv.Run they use virtual time, the
// in-memory disk and memnet. Outside it they use TCP and real files, which is the only way to reach
// sendfile, the direct reads and writes of package socket, and deliveries by the appender.

// patience bounds every wait, so that a test that hangs fails with a message.
const patience = 2 * time.Minute

// tick is the polling interval on real sockets.
const tick = 2 * time.Millisecond

// The server's default timeouts, and how late it may notice that one has expired.
const (
	handshakeTimeout = 5 * time.Second
	writeTimeout     = 30 * time.Second
	memoryTimeout    = 5 * time.Second
	watchInterval    = 250 * time.Millisecond
)

// inVirtualTime reports whether the caller runs in a synctest bubble, whose clock starts in the year 2000.
func inVirtualTime() bool { return time.Now().Year() < 2020 }

// onEachNetwork runs test in virtual time and again, in the real-system tier, on TCP and real files.
func onEachNetwork(t *testing.T, test func(t *testing.T)) {
	t.Run("memory", func(t *testing.T) { testenv.Run(t, test) })
	t.Run("tcp", func(t *testing.T) {
		system.Test(t)
		test(t)
	})
}

// raceOnEachNetwork is onEachNetwork for cheap tests of concurrency. Their TCP half also runs with -short, so
// that the race detector sees the Linux fast paths.
func raceOnEachNetwork(t *testing.T, test func(t *testing.T)) {
	t.Run("memory", func(t *testing.T) { testenv.Run(t, test) })
	t.Run("tcp", test)
}

// startBroker starts a broker in the caller's environment.
func startBroker(t *testing.T, o ...brokertest.Options) *brokertest.Broker {
	t.Helper()
	if inVirtualTime() {
		return testenv.Start(t, o...)
	}
	return brokertest.Start(t, o...)
}

// requireSettled requires that done holds once the broker has finished its background work. In virtual time
// no time passes. A real socket gives no such signal, so there done is polled.
func requireSettled(t testing.TB, done func() bool, msgAndArgs ...any) {
	t.Helper()
	if inVirtualTime() {
		synctest.Wait()
		require.True(t, done(), msgAndArgs...)
		return
	}
	require.Eventually(t, done, patience, tick, msgAndArgs...)
}

// dialConn connects in the caller's environment. The connection is closed with the test.
func dialConn(t testing.TB, addr string) net.Conn {
	t.Helper()
	return dialWith(t, addr, new(net.Dialer))
}

// dialNarrow is dialConn with a receive buffer of 4 KiB, so that the broker's writes block soon.
func dialNarrow(t testing.TB, addr string) net.Conn {
	t.Helper()
	const size = 4096
	nc := dialWith(t, addr, &net.Dialer{Control: func(_, _ string, raw syscall.RawConn) error {
		var refused error // set before connecting, because TCP does not shrink a window that it has announced
		if err := raw.Control(func(fd uintptr) {
			refused = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVBUF, size)
		}); err != nil {
			return err
		}
		return refused
	}})
	if c, ok := nc.(*memnet.Conn); ok {
		require.NoError(t, c.SetReadBuffer(size))
	}
	return nc
}

func dialWith(t testing.TB, addr string, tcp *net.Dialer) net.Conn {
	t.Helper()
	dial := tcp.DialContext
	if inVirtualTime() {
		dial = memnet.Dial
	}
	nc, err := dial(context.Background(), "tcp", addr)
	require.NoError(t, err)
	t.Cleanup(func() { nc.Close() })
	require.NoError(t, nc.SetDeadline(time.Now().Add(patience)))
	return nc
}

// keepAlive lets d of virtual time pass while the peers send a PONG every second and read nothing.
func keepAlive(d time.Duration, peers ...*peer) {
	var pong protocol.Header
	pong.PutPing(protocol.MagicPong, 0, 0)
	for ; d > 0; d -= time.Second {
		for _, p := range peers {
			p.write(pong[:])
		}
		testenv.Sleep(min(d, time.Second))
	}
}

// closeWrite half-closes the connection.
func (p *peer) closeWrite() {
	p.t.Helper()
	require.NoError(p.t, p.nc.(interface{ CloseWrite() error }).CloseWrite())
}

// reset closes the connection with a TCP reset.
func (p *peer) reset() {
	p.t.Helper()
	if c, ok := p.nc.(*memnet.Conn); ok {
		require.NoError(p.t, c.Reset())
		return
	}
	require.NoError(p.t, p.nc.(*net.TCPConn).SetLinger(0))
	require.NoError(p.t, p.nc.Close())
}
