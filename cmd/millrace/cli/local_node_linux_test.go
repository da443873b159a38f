package cli

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/netutil"
)

func TestAdminSocketIsUsedOnlyIfNothingElseIsMeant(t *testing.T) {
	dir := t.TempDir()
	socket, err := netutil.ListenAdminSocket(dir)
	require.NoError(t, err)
	defer socket.Close()
	atDefault, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer atDefault.Close()
	resolve := func(nodeAddr, loginOrigin string) *Call {
		c := &Call{Addr: atDefault.Addr().String(), settings: []Setting{{Name: "addr", Origin: OriginDefault}, {Name: "user", Origin: loginOrigin}}}
		c.Env = []string{"MILLRACE_STORAGE_DATA_DIR=" + dir, "MILLRACE_LISTEN_CLIENT=" + nodeAddr}
		c.useLocalNode(t.Context())
		return c
	}

	_, port, err := net.SplitHostPort(atDefault.Addr().String())
	require.NoError(t, err)
	c := resolve(":"+port, OriginDefault)
	require.True(t, c.UsesAdminSocket(), "the node itself has the default address")
	_, err = c.Dialer(t.Context(), "tcp", "mq2:7654")
	require.ErrorContains(t, err, "reaches only this node")

	// Of the names for loopback, only this one is in every hosts file. Its spelling makes the command look it up.
	require.True(t, resolve("LocalHost:"+port, OriginDefault).UsesAdminSocket(), "a name for the default address")
	require.False(t, resolve("127.0.0.2:"+port, OriginDefault).UsesAdminSocket(), "another address on loopback")

	for _, origin := range []string{OriginFlag, OriginEnvironment, "context prod"} {
		require.False(t, resolve(":"+port, origin).UsesAdminSocket(), origin)
	}
	require.False(t, resolve("mq1:7700", OriginDefault).UsesAdminSocket(), "another broker has the default address")

	require.NoError(t, socket.Close())
	require.False(t, resolve(":"+port, OriginDefault).UsesAdminSocket(), "a crash has left the socket")
}
