package brokertest_test

import (
	"net"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/millrace-mq/millrace/broker/brokertest"
)

func TestStoppedBrokerKeepsItsPort(t *testing.T) {
	b := brokertest.Start(t, brokertest.Options{Memory: true})
	b.Stop()

	socket, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	require.NoError(t, err)
	defer unix.Close(socket)
	addr := netip.MustParseAddrPort(b.Addr())
	err = unix.Bind(socket, &unix.SockaddrInet4{Addr: addr.Addr().As4(), Port: int(addr.Port())})
	require.ErrorIs(t, err, unix.EADDRINUSE)

	_, err = net.Dial("tcp", b.Addr())
	require.ErrorIs(t, err, unix.ECONNREFUSED)

	b.Resume()
	b.Client()
}
