package main

import (
	"flag"
	"net"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/internal/textfile"
)

// configureFromNode configures the gateway of a node with --from-node and further flags.
func configureFromNode(t *testing.T, cfg *config.Config, flags string) (nodeGateway, error) {
	fs := flag.NewFlagSet("server", flag.ContinueOnError)
	g := newNodeGateway(fs).(nodeGateway)
	require.NoError(t, fs.Parse(strings.Fields("--from-node "+flags)))
	return g, g.Configure(cfg)
}

func clusterMember() *config.Config {
	return &config.Config{
		Listen:   config.Listen{Client: ":7654", HTTP: "127.0.0.1:7655", Peer: ":7656"},
		Cluster:  config.Cluster{AdvertiseClient: "mq1:7654"},
		Security: config.Security{Auth: "on", Cert: off, Key: off, ClientCA: off},
	}
}

func TestFlagsOverrideTheAddressesFromTheNode(t *testing.T) {
	type addresses struct{ kafka, advertised, status, membersPort string }
	for flags, want := range map[string]addresses{
		"":                                   {":9092", "mq1:9092", "127.0.0.1:7657", "9092"},
		"--kafka :9192 --gateway-http off":   {":9192", "mq1:9192", off, "9192"},
		"--kafka-advertise nat:1":            {":9092", "nat:1", "127.0.0.1:7657", ""},
		"--kafka-gateways mq1:9092,mq2:9092": {":9092", "mq1:9092", "127.0.0.1:7657", ""},
		"--kafka off --sqs 127.0.0.1:9324":   {off, "", "127.0.0.1:7657", ""},
	} {
		g, err := configureFromNode(t, clusterMember(), flags)
		require.NoError(t, err, flags)
		value := func(name string) string { return g.flags.Lookup(name).Value.String() }
		require.Equal(t, want, addresses{value("kafka"), value("kafka-advertise"), g.httpAddr, g.membersPort}, flags)
	}
}

func TestGatewayHasTheProtectionOfItsNode(t *testing.T) {
	cfg := clusterMember()
	cfg.Security.Auth = off
	_, err := configureFromNode(t, cfg, "")
	require.ErrorContains(t, err, "no authentication")
	cfg.Security.Insecure = "on"
	_, err = configureFromNode(t, cfg, "")
	require.NoError(t, err)
	_, err = configureFromNode(t, cfg, "--insecure=false")
	require.ErrorContains(t, err, "no authentication", "the flag overrides the node")

	cert, key := certificate(t, "node")
	passwordFile, dir := writeFile(t, password), t.TempDir()
	millrace(t, "user", "add", "admin", "--role", "admin", "--new-password", passwordFile, "--data-dir", dir)
	s := launchServer(t, dir, "--from-node", "--gateway-http", off, "--auth", "on", "--tls.cert", cert, "--tls.key", key, "--tls.client_ca", cert).Ready(t)
	ping := func(clientCert, clientKey string) error {
		trust, err := textfile.ClientTLS(cert, clientCert, clientKey)
		require.NoError(t, err)
		login := kgo.SASL(scram.Auth{User: "admin", Pass: password}.AsSha256Mechanism())
		return franzClient(t, s.Kafka, kgo.DialTLSConfig(trust), login).Ping(patientContext(t))
	}
	require.NoError(t, ping(cert, key))
	require.Error(t, ping("", ""), "tls.client_ca applies")
}

func TestGatewayWatchesOnlyACertificateOfItsOwn(t *testing.T) {
	cfg := clusterMember()
	cfg.Security.Cert, cfg.Security.Key = certificate(t, "node")
	cfg.Security.ClientCA = cfg.Security.Cert
	g, err := configureFromNode(t, cfg, "")
	require.NoError(t, err)
	require.NotNil(t, g.clientTLS)
	require.Equal(t, cfg.Security.ClientCA, g.listenCA)
	require.Empty(t, g.Certificates(), "the node warns of its own")

	cert, key := certificate(t, "gateway")
	g, err = configureFromNode(t, cfg, "--listen-cert "+cert+" --listen-key "+key)
	require.NoError(t, err)
	require.Equal(t, cert, g.listenCert)
	require.Empty(t, g.listenCA)
	require.Len(t, g.Certificates(), 1)
}

func TestListenersInheritTheNodesTLSWithoutFromNode(t *testing.T) {
	cfg := clusterMember()
	cfg.Security.Cert, cfg.Security.Key = certificate(t, "node")
	cfg.Security.ClientCA = cfg.Security.Cert
	g, err := configureFromNode(t, cfg, "--from-node=false --kafka :9092 --kafka-advertise mq1:9092")
	require.NoError(t, err)
	require.NotNil(t, g.clientTLS)
	require.Equal(t, cfg.Security.ClientCA, g.listenCA)
}

func TestRestartCheckTakesInsecureFromTheNextConfiguration(t *testing.T) {
	g, err := configureFromNode(t, clusterMember(), "")
	require.NoError(t, err)
	next := clusterMember()
	next.Security.Auth = off
	_, err = g.CheckFiles(next)
	require.ErrorContains(t, err, "no authentication")
	next.Security.Insecure = "on"
	_, err = g.CheckFiles(next)
	require.NoError(t, err)
}

func TestGatewaysAreProbedAtTheirSecondAddress(t *testing.T) {
	l, err := net.Listen("tcp", anyPort)
	require.NoError(t, err)
	defer l.Close()
	internal := l.Addr().String()
	advertised, dial, err := parseGateways("127.0.0.1:0=" + internal + "," + internal)
	require.NoError(t, err)
	require.Equal(t, []string{"127.0.0.1:0", internal}, advertised)
	for _, addr := range advertised {
		nc, err := dial(t.Context(), addr)
		require.NoError(t, err, addr)
		require.NoError(t, nc.Close())
	}
}

func TestRestartCheckNoticesThatInsecureWasRemoved(t *testing.T) {
	running := clusterMember()
	running.Security.Insecure = "on"
	g, err := configureFromNode(t, running, "--sqs=:9324")
	require.NoError(t, err)
	_, err = g.CheckFiles(running)
	require.NoError(t, err)
	_, err = g.CheckFiles(clusterMember())
	require.ErrorContains(t, err, "needs --sqs-keys")

	g, err = configureFromNode(t, running, "")
	require.NoError(t, err)
	next := clusterMember()
	next.Security.Auth = off
	_, err = g.CheckFiles(next)
	require.ErrorContains(t, err, "no authentication")
}

func TestListOfGatewaysRefusesABadSecondAddress(t *testing.T) {
	_, _, err := parseGateways("a:1=b:2,c:3=d")
	require.ErrorContains(t, err, `"c:3=d"`)
}
