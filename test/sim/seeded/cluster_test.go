package seeded_test

import (
	"context"
	"crypto/ed25519"
	cryptorand "crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// TestClusterReplays compares every disk call and delivery of two runs of a seed. Seeds after the first also show that
// a run does not depend on those before it.
func TestClusterReplays(t *testing.T) {
	needSeededRuntime(t)
	for seed := range uint64(soak.Size(3, 20)) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			history := requireReplay(t, func() string { return program(clusterUnderFaults).history(t, seed) })
			assert.Contains(t, history, "delivered")
		})
	}
}

// clusterUnderFaults runs a queue on three nodes, with TLS and SCRAM, and with disks that are sometimes slow.
func clusterUnderFaults(t *testing.T, note func(...any)) {
	serverTLS, clientTLS := newTLS(t)
	options := clustertest.WithAuth(t)
	options.Server = func(o *server.Options) { o.Auth, o.TLS = true, serverTLS }
	options.Fault = func(n *clustertest.Node, op vfs.Op) error {
		note(time.Now().UnixNano(), n.Index, op.Kind, op.Name, op.Pos, op.Size)
		if rand.N(50) == 0 {
			time.Sleep(rand.N(5 * time.Millisecond))
		}
		return nil
	}
	c := clustertest.Start(t, options)
	credentials := []client.Option{client.TLS(clientTLS), client.User("root", "secret")}
	cl := c.Client(credentials...)
	_, err := cl.EnsureTopic(t.Context(), "jobs", client.TopicPartitions(10), client.TopicCompression(protocol.CompressionLZ4))
	require.NoError(t, err)

	ctx, stop := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	defer clients.Wait()
	defer stop()
	for _, n := range c.Nodes {
		q, err := n.Client(credentials...).Queue("jobs", "work", client.BeginAt(protocol.Start), client.Fair(), client.Visibility(time.Second))
		require.NoError(t, err)
		_, err = q.Ensure(ctx)
		require.NoError(t, err)
		clients.Go(func() { work(ctx, q, note) })
	}
	producer, err := cl.NewProducer()
	require.NoError(t, err)
	clients.Go(func() { produce(ctx, producer, note) })

	for range 4 {
		time.Sleep(rand.N(2 * time.Second))
		n := c.Nodes[rand.N(len(c.Nodes))]
		powerCut := func() { n.PowerCut(rand.New(rand.NewPCG(rand.Uint64(), 0))) }
		faults := []func(){n.Kill, powerCut, n.Stop, n.Isolate, n.Freeze}
		faults[rand.N(len(faults))]()
		time.Sleep(rand.N(3 * time.Second))
		c.Heal()
		if !n.Running() {
			n.Start()
		}
	}
	c.Settle()
}

func produce(ctx context.Context, producer *client.Producer, note func(...any)) {
	for ctx.Err() == nil {
		m := client.Message{Topic: "jobs", Key: fmt.Append(nil, rand.N(30)), Value: make([]byte, rand.N(2000))}
		if rand.N(4) == 0 {
			m.Delay = rand.N(time.Second)
		}
		note(producer.Async(m, func(ack client.Ack, err error) { note("published", ack, err) }))
		time.Sleep(60 * time.Millisecond)
	}
}

func work(ctx context.Context, q *client.Queue, note func(...any)) {
	for d, err := range q.Deliveries(ctx) {
		if err != nil {
			return
		}
		note("delivered", d, d.Attempt)
		if rand.N(5) == 0 {
			note(d.Nack(ctx, "again"))
		} else {
			note(d.Ack(ctx))
		}
	}
}

// newTLS returns configurations with a self-signed certificate for the loopback address.
func newTLS(t *testing.T) (serverTLS, clientTLS *tls.Config) {
	public, private, err := ed25519.GenerateKey(cryptorand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{NotAfter: time.Now().Add(time.Hour), IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}}
	encoded, err := x509.CreateCertificate(cryptorand.Reader, template, template, public, private)
	require.NoError(t, err)
	certificate, err := x509.ParseCertificate(encoded)
	require.NoError(t, err)
	roots := x509.NewCertPool()
	roots.AddCert(certificate)
	serverTLS = &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{encoded}, PrivateKey: private}}}
	return serverTLS, &tls.Config{RootCAs: roots}
}
