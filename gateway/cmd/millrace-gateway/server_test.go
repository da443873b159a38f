package main

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/textfile"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// launchServer starts the command server on free ports.
func launchServer(t *testing.T, dir string, args ...string) *system.Server {
	args = system.WithDefaults(args, "--data-dir", dir, "--listen", anyPort, "--http", anyPort, "--kafka", anyPort)
	return launch(t, system.Gateway(t), append([]string{"server"}, args...)...)
}

func franzClient(t *testing.T, addr string, options ...kgo.Opt) *kgo.Client {
	base := []kgo.Opt{kgo.SeedBrokers(addr), kgo.DefaultProduceTopic("orders"), kgo.UnknownTopicRetries(-1),
		kgo.MetadataMinAge(50 * time.Millisecond), kgo.ProducerBatchCompression(kgo.NoCompression())}
	c, err := kgo.NewClient(append(base, options...)...)
	require.NoError(t, err)
	t.Cleanup(c.Close)
	return c
}

func patientContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), system.Patience)
	t.Cleanup(cancel)
	return ctx
}

// produceLarge stores enough for batches that no pipe buffers, and returns the values.
func produceLarge(t *testing.T, c *kgo.Client, prefix string) (values []string) {
	var records []*kgo.Record
	for i := range 300 {
		key := fmt.Sprint(prefix, i, " ")
		value := strings.Repeat(key, 300)
		values = append(values, value)
		records = append(records, kgo.KeyStringRecord(key, value))
	}
	require.NoError(t, c.ProduceSync(patientContext(t), records...).FirstErr())
	return values
}

func requireValues(t *testing.T, c *kgo.Client, want []string) {
	c.AddConsumeTopics("orders")
	ctx := patientContext(t)
	var got []string
	for len(got) < len(want) {
		fetches := c.PollFetches(ctx)
		require.NoError(t, fetches.Err())
		fetches.EachRecord(func(r *kgo.Record) { got = append(got, string(r.Value)) })
	}
	slices.Sort(got)
	require.True(t, slices.Equal(slices.Sorted(slices.Values(want)), got), "the values differ")
}

func TestServerIsANodeWithAGateway(t *testing.T) {
	t.Parallel()
	dir, file := t.TempDir(), writeFile(t, "topic.partitions = 3\ndrain.grace = 1h\n")
	s := launchServer(t, dir, "--config", file, "--sqs", anyPort, "--gateway-http", anyPort).Ready(t)
	var ports struct {
		Status string `json:"gateway-http"`
	}
	require.True(t, s.ReadPorts(t, s.PortFile, &ports))
	require.NotEmpty(t, s.SQS)
	millrace(t, "topics", "create", "orders", "--addr", s.Client)
	producer := franzClient(t, s.Kafka)
	values := produceLarge(t, producer, "before")
	ends, err := kadm.NewClient(producer).ListEndOffsets(patientContext(t), "orders")
	require.NoError(t, err)
	require.Len(t, ends["orders"], 3, "the configuration applies")

	require.NoError(t, os.WriteFile(file, []byte("topic.partitions = 4\ndrain.grace = 1h\n"), 0o600))
	s.Signal(t, syscall.SIGHUP)
	system.Await(t, "the reload", func() bool { return strings.Contains(s.Stderr.String(), "configuration reloaded") })

	ready := func(want int) func() bool {
		return func() bool {
			ofNode, _ := get(t, s.HTTP, "/readyz")
			ofGateway, _ := get(t, ports.Status, "/readyz")
			return ofNode == want && ofGateway == want
		}
	}
	system.Await(t, "readiness", ready(http.StatusOK))
	s.Signal(t, syscall.SIGTERM)
	system.Await(t, "the grace period", ready(http.StatusServiceUnavailable))
	values = append(values, produceLarge(t, producer, "during the grace period")...)
	s.Signal(t, syscall.SIGTERM)
	require.Zero(t, s.Wait(t))
	require.NoFileExists(t, s.PortFile)

	s = launchServer(t, dir).Ready(t)
	requireValues(t, franzClient(t, s.Kafka), values)
	s.Stop(t)
	require.Contains(t, s.Stderr.String(), `"clean":true`)
	require.NotContains(t, s.Stderr.String(), "disconnect", "the consumer's Fetch ends in time")
}

func TestServerExplainsWhyItCannotStart(t *testing.T) {
	t.Parallel()
	running := launchServer(t, t.TempDir()).Ready(t)
	for want, c := range map[string]struct {
		code cli.ExitCode
		args []string
	}{
		"tls-cert":                         {cli.ExitUsage, []string{"--tls-cert", "file"}},
		"nothing to serve":                 {cli.ExitConfig, []string{"--kafka", "off"}},
		"durability":                       {cli.ExitConfig, []string{"--durability", "some"}},
		"the broker has no authentication": {cli.ExitConfig, []string{"--kafka", ":0", "--check-config"}},
		"lacks this gateway's":             {cli.ExitConfig, []string{"--kafka-gateways", running.Kafka}},
		"another address with --kafka":     {cli.ExitRuntime, []string{"--kafka", running.Kafka}},
	} {
		p := launchServer(t, t.TempDir(), c.args...)
		require.EqualValues(t, c.code, p.Wait(t), "%s: %s", c.args, &p.Stderr)
		require.Contains(t, p.Stderr.String(), want)
		require.NoFileExists(t, p.PortFile)
	}
}

func TestServerLimitsItsListenersToTheNodesConnections(t *testing.T) {
	require.Equal(t, 10, (&gateway{}).connectionLimit(10))
	require.Equal(t, 4, (&gateway{maxConnections: 4}).connectionLimit(10))
	require.Equal(t, 2, (&gateway{maxConnections: 4}).connectionLimit(2))
}

func TestServersFormAClusterWithTLSAndSCRAM(t *testing.T) {
	t.Parallel()
	cert, key := certificate(t, "node")
	passwordFile := writeFile(t, password)
	withGateway := func(_ string, args ...string) *system.Server { return launch(t, system.Gateway(t), args...) }
	// The gateways inherit the nodes' certificate.
	nodes := system.NewCluster(t, system.ClusterOptions{Run: withGateway, Flags: []string{"--kafka", anyPort},
		AdminPasswordFile: passwordFile, Cert: cert, Key: key, CA: cert})
	nodes[0].Offline(t, "user", "add", "reader", "--role", "consumer", "--new-password", passwordFile)
	nodes[0].Flags = append(nodes[0].Flags, "--nodes-ca", cert)
	nodes.Start(t)
	a, b, c := nodes[0].Server, nodes[1].Server, nodes[2].Server
	asAdmin := func(node *system.Server, args ...string) (output string, ok bool) {
		login := []string{"--addr", node.Client, "--tls-ca", cert, "--user", "admin", "--password-file", passwordFile}
		text, err := exec.Command(system.Binary(t), append(args, login...)...).Output()
		return string(text), err == nil
	}
	system.Await(t, "a topic on three nodes", func() bool {
		asAdmin(a, "topics", "create", "orders", "--partitions", "3", "--replicas", "3") // an attempt that fails may take effect
		_, ok := asAdmin(a, "topics", "show", "orders")
		return ok
	})

	trust, err := textfile.ClientTLS(cert, "", "")
	require.NoError(t, err)
	encrypted := kgo.DialTLSConfig(trust)
	withSCRAM := func(node *system.Server, user, password string) *kgo.Client {
		return franzClient(t, node.Kafka, encrypted, kgo.SASL(scram.Auth{User: user, Pass: password}.AsSha256Mechanism()))
	}
	withPlain := kgo.SASL(plain.Auth{User: "admin", Pass: password}.AsMechanism())

	// Only a gateway that has the password and trusts the other nodes connects to them.
	var values []string
	system.Await(t, "a connection to a leader", func() bool {
		values = append(values, produceLarge(t, franzClient(t, a.Kafka, encrypted, withPlain), "routed")...)
		atB, _ := asAdmin(b, "conns")
		atC, _ := asAdmin(c, "conns")
		return strings.Contains(atB+atC, "millrace-gateway")
	})
	values = append(values, produceLarge(t, franzClient(t, b.Kafka, encrypted, withPlain), "forwarded")...)
	values = append(values, produceLarge(t, withSCRAM(c, "admin", password), "scram")...)
	require.NotContains(t, b.Stderr.String(), "cannot reach a leader")

	ctx := patientContext(t)
	require.ErrorIs(t, withSCRAM(b, "admin", "a wrong password").Ping(ctx), kerr.SaslAuthenticationFailed)
	require.Error(t, franzClient(t, b.Kafka, encrypted).Ping(ctx), "no login")
	refused := withSCRAM(b, "reader", password).ProduceSync(ctx, kgo.StringRecord("not allowed"))
	require.ErrorIs(t, refused.FirstErr(), kerr.TopicAuthorizationFailed)

	a.Stop(t)
	values = append(values, produceLarge(t, withSCRAM(b, "admin", password), "without a node")...)
	requireValues(t, withSCRAM(c, "reader", password), values)
}
