package kafka

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// env is a broker and its gateways in virtual time. Start it inside testenv.Run.
type env struct {
	t        *testing.T
	broker   *brokertest.Broker   // nil in a cluster
	cluster  *clustertest.Cluster // nil if standalone
	native   *client.Client
	gateways []*testGateway
}

// testGateway is a gateway that can be killed and started again at its address.
type testGateway struct {
	*Server
	t      *testing.T
	addr   string
	config Config
}

// start runs a standalone broker with one gateway.
func start(t *testing.T, options ...brokertest.Options) *env {
	e := &env{t: t, broker: testenv.Start(t, options...)}
	e.native = e.broker.Client()
	e.addGateways(1, func(_ int, c *Config) {
		c.Broker = upstream.New(upstream.Config{Addr: e.broker.Addr(), Dial: e.broker.Dial})
	})
	return e
}

// startCluster runs three nodes. Gateway i uses node i, or the next one that runs.
func startCluster(t *testing.T, gateways int, options ...clustertest.Options) *env {
	return inFrontOf(t, clustertest.Start(t, options...), gateways)
}

// inFrontOf adds gateways to a running cluster.
func inFrontOf(t *testing.T, nodes *clustertest.Cluster, gateways int) *env {
	e := &env{t: t, cluster: nodes}
	e.native = e.cluster.Client()
	e.addGateways(gateways, func(i int, c *Config) {
		var addrs []string
		for n := range e.cluster.Nodes {
			addrs = append(addrs, e.cluster.Nodes[(i+n)%len(e.cluster.Nodes)].Addr)
		}
		c.Broker = upstream.New(upstream.Config{Addr: strings.Join(addrs, ","), Dial: e.cluster.Dial})
	})
	return e
}

func (e *env) addGateways(n int, configure func(int, *Config)) {
	var listeners []net.Listener
	var addrs []string
	for range n {
		l, err := memnet.Listen("127.0.0.1:0")
		require.NoError(e.t, err)
		listeners, addrs = append(listeners, l), append(addrs, l.Addr().String())
	}
	for i, l := range listeners {
		g := &testGateway{t: e.t, addr: addrs[i], config: Config{Advertise: addrs[i], Gateways: addrs,
			Log:         slog.New(slog.NewTextHandler(e.t.Output(), nil)),
			DialGateway: func(ctx context.Context, addr string) (net.Conn, error) { return memnet.Dial(ctx, "tcp", addr) }}}
		configure(i, &g.config)
		g.serveOn(l)
		e.gateways = append(e.gateways, g)
		e.t.Cleanup(g.kill)
	}
}

func (g *testGateway) serveOn(l net.Listener) {
	s, err := New(g.config)
	require.NoError(g.t, err)
	g.Server = s
	s.running.Go(func() {
		if err := s.Serve(l); err != nil {
			g.t.Error(err)
		}
	})
}

// kill closes the gateway's connections at once.
func (g *testGateway) kill() {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	if err := g.Shutdown(ctx); !errors.Is(err, context.Canceled) {
		require.NoError(g.t, err)
	}
}

// restart kills the gateway if it runs, and starts it with its config.
func (g *testGateway) restart() {
	g.kill()
	l, err := memnet.Listen(g.addr)
	require.NoError(g.t, err)
	g.serveOn(l)
}

// franz returns a franz-go client with default options, which is closed when the test ends.
func (e *env) franz(options ...kgo.Opt) *kgo.Client {
	c, err := kgo.NewClient(e.franzOptions(options...)...)
	require.NoError(e.t, err)
	e.t.Cleanup(c.Close)
	return c
}

// franzOptions adds the way to the gateways.
func (e *env) franzOptions(options ...kgo.Opt) []kgo.Opt {
	return append([]kgo.Opt{kgo.SeedBrokers(e.gateways[0].config.Gateways...), kgo.Dialer(memnet.Dial)}, options...)
}

// createTopic creates a topic through the native protocol.
func (e *env) createTopic(name string, partitions int, options ...client.TopicOption) {
	_, err := e.native.EnsureTopic(e.t.Context(), name, append(options, client.TopicPartitions(partitions))...)
	require.NoError(e.t, err)
}

// connect returns a connection of the first gateway to the broker, which is closed when the test ends.
func (e *env) connect() *broker {
	b, err := e.gateways[0].connect(e.t.Context())
	require.NoError(e.t, err)
	e.t.Cleanup(b.release)
	return b
}
