package upstream

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// inProcess returns a Broker whose settings for other nodes would make every connection to n fail.
func inProcess(n *clustertest.Node) *Broker {
	noTLS := func() (*tls.Config, error) { return nil, errors.New("TLS is only for other nodes") }
	return New(Config{Local: n.DialInMemory, TLS: noTLS, Proxy: true})
}

func connect(ctx context.Context, t *testing.T, b *Broker) *Conn {
	c, err := b.Connect(ctx, AnyNode)
	require.NoError(t, err)
	t.Cleanup(func() { c.Close() })
	return c
}

func TestLocalNodeRequiresALoginAndLocksNoClientOut(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := inProcess(clustertest.Start(t, clustertest.WithAuth(t)).Nodes[0])
		_, err := connect(t.Context(), t, b).Ask(t.Context(), protocol.OpTopicList, new(protocol.TopicList).AppendTo(nil))
		require.ErrorIs(t, err, protocol.Unauthenticated)

		guesser := ForClient(t.Context(), "192.0.2.1:4000")
		for range auth.FailuresAtOnce {
			c := connect(guesser, t, b)
			step := func(data string) error {
				_, err := c.Ask(guesser, protocol.OpAuth, (&access.Auth{Mechanism: scram.Mechanism, Data: data}).AppendTo(nil))
				return err
			}
			require.NoError(t, step("n,,n=root,r=x"))
			require.Error(t, step("no proof"))
		}
		root := Credentials{User: "root", Password: "secret"}
		require.NoError(t, connect(guesser, t, b).Login(guesser, root))
		other := ForClient(t.Context(), "192.0.2.2:4000")
		require.NoError(t, connect(other, t, b).Login(other, root))

		native, err := b.Client(other, "root:secret")
		require.NoError(t, err)
		require.NoError(t, native.Close())
	})
}

func TestLocalNodeLimitsConnections(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const limit = 4
		c := clustertest.Start(t, clustertest.Options{Server: func(o *server.Options) { o.Connections = limit }})
		b := inProcess(c.Nodes[0])
		for range limit {
			connect(t.Context(), t, b)
		}
		_, err := b.Connect(t.Context(), AnyNode)
		require.ErrorIs(t, err, ErrUnreachable)
	})
}

func TestLocalNodeThatIsCutOffClosesItsConnections(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		conn := connect(t.Context(), t, inProcess(c.Nodes[0]))
		c.Nodes[0].Isolate()
		require.NoError(t, conn.SetDeadline(time.Now().Add(15*time.Second))) // before it would be closed for its silence
		_, err := io.Copy(io.Discard, conn)
		require.NoError(t, err)
	})
}
