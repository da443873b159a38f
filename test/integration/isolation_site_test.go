package integration

import (
	"crypto/tls"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/broker/node/api"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
	"github.com/millrace-mq/millrace/test/testenv/tlstest"
	"github.com/millrace-mq/millrace/test/testenv/waits"
)

// isolationSite is three nodes with TLS and the HTTP API, and a round trip of 1 ms.
type isolationSite struct {
	*clustertest.Cluster
	t   *testing.T
	tls *tls.Config
	api [3]string // addresses, by node
}

func startIsolationSite(t *testing.T, configure func(*cluster.Options), fault func(*clustertest.Node, vfs.Op) error) *isolationSite {
	s := &isolationSite{t: t, tls: tlstest.Config(t)}
	s.Cluster = clustertest.Start(t, clustertest.Options{
		Latency: func() time.Duration { return 500 * time.Microsecond },
		Fault:   fault,
		Server:  func(o *server.Options) { o.TLS = s.tls },
		Cluster: func(_ *clustertest.Node, o *cluster.Options) {
			o.TLS = s.tls
			configure(o)
		},
	})
	for _, n := range s.Nodes {
		s.api[n.Index] = "127.0.0.1:0"
		s.serveAPI(n)
	}
	return s
}

func (s *isolationSite) serveAPI(n *clustertest.Node) {
	listener, err := memnet.Listen(s.api[n.Index])
	require.NoError(s.t, err)
	s.api[n.Index] = listener.Addr().String()
	api.Serve(n.Process, listener)
}

// client returns a client that, as by default, connects to the leaders.
func (s *isolationSite) client(options ...client.Option) *client.Client {
	return s.Client(append([]client.Option{client.TLS(s.tls), client.Routing(true)}, options...)...)
}

func (s *isolationSite) create(queues []string, options ...client.TopicOption) {
	admin := s.client()
	_, err := admin.EnsureTopic(s.t.Context(), waits.Topic, options...)
	require.NoError(s.t, err)
	for _, queue := range queues {
		_, err := admin.CreateSubscription(s.t.Context(), waits.Topic, protocol.SubscriptionSpec{Name: queue}, false)
		require.NoError(s.t, err)
	}
	s.Settle()
}

var queues = []string{"worker", "forwarded-worker", "busy-worker", "http-worker"}

// consume starts a consumer of each kind.
func (s *isolationSite) consume(load *waits.Load) {
	load.Work("worker", s.client(), 4, time.Millisecond)
	load.Work("forwarded-worker", s.client(client.Routing(false)), 4, time.Millisecond)
	load.Work("busy-worker", s.client(), 200, 5*time.Second)
	load.Read("reader", s.client())
	load.Join("group", s.client())
	load.WorkOverHTTP("http-worker", s.web())
}

func (s *isolationSite) web() waits.API {
	web := waits.API{Client: &http.Client{Transport: &http.Transport{DialContext: memnet.Dial, TLSClientConfig: s.tls}}}
	for _, addr := range s.api {
		web.URLs = append(web.URLs, "https://"+addr)
	}
	return web
}
