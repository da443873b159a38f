package kafka

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// The password is wrong, so a node that receives it logs the user's name.
func TestCredentialsGoOnlyToANodeOfTheSameCluster(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := startGuarded(t, false)
		gateway, addr := g.gateways[0], g.cluster.Nodes[0].Addr
		l := &leaders{server: gateway.Server, as: &upstream.Credentials{User: "visitor", Password: "wrong"}}

		_, err := l.dial(t.Context(), addr, "another cluster")
		require.ErrorIs(t, err, upstream.ErrUnreachable)
		require.NotContains(t, g.logged(), "visitor")

		first, err := gateway.config.Broker.Connect(t.Context(), upstream.AnyNode)
		require.NoError(t, err)
		defer first.Close()
		_, err = l.dial(t.Context(), addr, first.Hello().Cluster)
		require.ErrorIs(t, err, protocol.Unauthenticated)
		require.Contains(t, g.logged(), "visitor")
	})
}
