package integration

import (
	"context"
	"net"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/tlsio"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/tlstest"
)

func TestTLSTakesFewCallsOnEveryLinkOfACluster(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var clients, nodes tlstest.Links
		config := tlstest.Config(t)
		c := start(t, clustertest.Options{
			Server: func(o *server.Options) { o.TLS = config },
			Cluster: func(_ *clustertest.Node, o *cluster.Options) {
				o.TLS = config
				o.Dial = func(ctx context.Context, addr string) (net.Conn, error) { return nodes.Dial(ctx, "tcp", addr) }
			},
		})
		follower := c.Others(c.Leader("t", 0))[0]
		cl := follower.Client(client.Routing(false), client.TLS(config), client.Dialer(clients.Dial))
		p, err := cl.NewProducer()
		require.NoError(t, err)
		const messages = 8
		for range messages {
			_, err := p.Send(t.Context(), client.Message{Topic: "t", Partition: client.Partition(0), Value: make([]byte, tlstest.Transfer/messages)})
			require.NoError(t, err)
		}
		read := 0
		for _, err := range cl.Read(t.Context(), "t", client.From(protocol.Start)) {
			require.NoError(t, err)
			if read++; read == messages {
				break
			}
		}
		synctest.Wait()
		clients.RequireLargeCalls(t, 2)
		nodes.RequireLargeCalls(t, 4) // to the leader and back, and to both followers
		for _, n := range c.Nodes {
			require.Less(t, n.Broker.Clients().Used(), int64(tlsio.BatchBytes), "idle connections hold no buffer")
		}
	})
}
