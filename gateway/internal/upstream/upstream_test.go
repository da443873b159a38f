package upstream

import (
	"context"
	"net"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/api/native"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/internal/testenv/clustertest"
	"github.com/millrace-mq/millrace/protocol"
)

func TestUpstreamSessionMovesToAnotherNode(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		b := New(Config{Addr: c.Nodes[0].Addr + "," + c.Nodes[1].Addr, Dial: c.Dial})
		sessions := native.NewSessions[int](b.SessionOptions())
		defer sessions.Close()
		s := sessions.Enter(0, func() native.Dial { return b.Dial(AnyNode, Credentials{}) })
		defer s.Leave()
		_, err := s.Publishable(t.Context(), "orders")
		require.NoError(t, err)

		c.Nodes[0].Kill()
		c.Settle()
		_, err = s.Inspect(t.Context(), "orders", false)
		require.NoError(t, err)
		_, err = b.Connect(t.Context(), c.Nodes[0].Addr)
		require.ErrorIs(t, err, ErrUnreachable)
	})
}

// refusingBroker requires authentication and refuses every login.
func refusingBroker(conn net.Conn) {
	defer conn.Close()
	for in := protocol.NewReader(conn); ; {
		frame, err := in.Next()
		if err != nil {
			return
		}
		op, status := protocol.HeaderOf(frame).Opcode(), protocol.OK
		payload := (&protocol.HelloReply{Version: protocol.Version, Features: protocol.FeatureAuth}).AppendTo(nil)
		if op == protocol.OpAuth {
			status, payload = protocol.Unauthenticated, (&protocol.Error{Code: protocol.Unauthenticated}).AppendTo(nil)
		}
		var h protocol.Header
		h.PutResponse(op, status, 0, 1, 0, len(payload))
		if _, err := conn.Write(append(h[:], payload...)); err != nil {
			return
		}
	}
}

func TestUpstreamPausesAfterARefusedLogin(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		dials := 0
		b := New(Config{Dial: func(context.Context, string, string) (net.Conn, error) {
			dials++
			near, far := net.Pipe()
			go refusingBroker(far)
			return near, nil
		}})
		attempt := func(token string) int {
			_, err := b.Open(t.Context(), AnyNode, Credentials{Token: token})
			require.ErrorIs(t, err, protocol.Unauthenticated)
			return dials
		}
		require.Equal(t, 1, attempt("revoked"))
		require.Equal(t, 1, attempt("revoked"))
		require.Equal(t, 2, attempt("another"))
		testenv.Sleep(loginPause)
		var together sync.WaitGroup
		for range 5 {
			together.Go(func() { _, _ = b.Open(t.Context(), AnyNode, Credentials{Token: "revoked"}) }) // counted in dials
		}
		together.Wait()
		require.Equal(t, 3, dials)
	})
}
