package upstream

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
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

func TestUpstreamAcceptsARefusedPasswordOnceItIsSet(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t, clustertest.WithAuth(t))
		b := New(Config{Addr: c.Nodes[0].Addr, Dial: c.Dial})
		app := Credentials{User: "app", Password: "early"}
		_, err := b.Open(t.Context(), AnyNode, app)
		require.ErrorIs(t, err, protocol.Unauthenticated)

		_, err = c.Client(client.User("root", "secret")).PutUser(t.Context(), app.User, access.UserChange{New: true, Password: &app.Password})
		require.NoError(t, err)
		conn, err := b.Open(t.Context(), AnyNode, app)
		require.NoError(t, err)
		require.NoError(t, conn.Close())
	})
}
