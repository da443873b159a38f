package integration

import (
	"net"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

func TestListenWithRestartsOnTheSameTransportAndAddress(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := clienttest.ListenWith(t, memnet.Listen)
		addr := s.Addr()
		s.Stop()
		_, err := memnet.Dial(t.Context(), "tcp", addr)
		require.ErrorIs(t, err, syscall.ECONNREFUSED)

		s.Restart()
		nc, err := memnet.Dial(t.Context(), "tcp", addr)
		require.NoError(t, err)
		conn := s.Accept()
		require.NoError(t, nc.Close())
		conn.ExpectEnd()
	})
}

func TestListenAcceptsOnTCP(t *testing.T) {
	system.Test(t)
	s := clienttest.Listen(t)
	nc, err := net.Dial("tcp", s.Addr())
	require.NoError(t, err)
	conn := s.Accept()
	require.NoError(t, nc.Close())
	conn.ExpectEnd()
}
