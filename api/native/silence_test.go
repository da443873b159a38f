package native

import (
	"io"
	"net"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// memberConn leads to a node of a cluster, and has exchanged HELLO.
type memberConn struct{ net.Conn }

func (memberConn) Hello() protocol.HelloReply {
	return protocol.HelloReply{Features: protocol.FeatureRoutes}
}

func (c memberConn) Unwrap() net.Conn { return c.Conn }

func TestRequestToASilentNodeIsNotDeliveredLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		listener, err := memnet.Listen("127.0.0.1:0")
		require.NoError(t, err)
		defer listener.Close()
		nc, err := memnet.Dial(t.Context(), "tcp", listener.Addr().String())
		require.NoError(t, err)
		c, err := Connect(t.Context(), memberConn{nc}, "test")
		require.NoError(t, err)
		defer c.Close()
		_, err = c.Ask(t.Context(), protocol.OpCommit, 0, "t", &protocol.Commit{Group: "g"})
		require.ErrorContains(t, err, errSilent.Error())

		node, err := listener.Accept()
		require.NoError(t, err)
		late, err := io.ReadAll(node)
		require.ErrorIs(t, err, syscall.ECONNRESET)
		require.Empty(t, late)
	})
}

func TestANodeIsNotSilentWhileTheLinkReadsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &silence{link: &sharedLink{calls: map[uint64]answer{1: nil}}, timer: time.NewTimer(time.Hour), input: strings.NewReader("x")}
		_, err := s.Read(make([]byte, 1))
		require.NoError(t, err)
		for range 2 * silenceLimit {
			require.False(t, s.step())
		}
	})
}
