package wire

import (
	"context"
	"fmt"
	"net"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// watched is a connection whose socket outlives its Close.
func watched(t *testing.T, in *Inbox) (option func(name int) int) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	var twin *os.File
	dial := func(_ context.Context, network, addr string) (net.Conn, error) {
		nc, err := net.Dial(network, addr)
		require.NoError(t, err)
		twin, err = nc.(*net.TCPConn).File()
		require.NoError(t, err)
		return nc, l.Close() // which resets it: HELLO fails at once
	}
	p := NewPeer(t.Context(), Config{Dial: dial, DialTimeout: time.Minute}, l.Addr().String())
	defer p.Close()
	_, err = p.Connect(t.Context(), in)
	require.ErrorContains(t, err, "HELLO")
	t.Cleanup(func() { require.NoError(t, twin.Close()) })
	return func(name int) int {
		v, err := syscall.GetsockoptInt(int(twin.Fd()), syscall.SOL_SOCKET, name)
		require.NoError(t, err)
		return v
	}
}

func TestReceiveWindowFitsTheInbox(t *testing.T) {
	system.Test(t)
	text, err := os.ReadFile("/proc/sys/net/ipv4/tcp_rmem")
	require.NoError(t, err)
	var least, first, most int
	_, err = fmt.Sscan(string(text), &least, &first, &most)
	require.NoError(t, err)

	stream := watched(t, NewInbox(2<<20))
	require.GreaterOrEqual(t, stream(syscall.SO_RCVBUF), min(2<<20, most/2))
	require.Equal(t, 1, stream(syscall.SO_RCVLOWAT), "a single byte wakes the reader")
	require.Equal(t, first, watched(t, nil)(syscall.SO_RCVBUF), "the shared connection gets answers only")
}
