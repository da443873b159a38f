//go:build clients

package oracle

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

const (
	loopback       = "127.0.0.1"
	anyPort        = loopback + ":0"
	retentionBytes = "5000000000"
	adminPassword  = "the-password-of-admin"

	confluentPython = repository + "bin/tools/.confluent/bin/python3"
)

// binaries returns the programs in the directory TEST_BINARIES, or builds them.
func binaries(t *testing.T) (broker, gateway string) {
	if dir := os.Getenv("TEST_BINARIES"); dir != "" {
		return filepath.Join(dir, "millrace"), filepath.Join(dir, "millrace-gateway")
	}
	return system.Binary(t), system.Gateway(t)
}

func writeFile(t *testing.T, lines ...string) string {
	name := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(name, []byte(strings.Join(lines, "\n")+"\n"), 0o600))
	return name
}

// startKafka runs one node of Apache Kafka.
func startKafka(t *testing.T, j jdk) endpoint {
	return startKafkaWithSCRAM(t, j, anyPort)
}

// startKafkaWithSCRAM also listens at an address where clients log in with SCRAM-SHA-512, and need ACLs.
func startKafkaWithSCRAM(t *testing.T, j jdk, withLogin string) endpoint {
	addrs := system.FreeAddrs(t, loopback, 2)
	lines := []string{
		"process.roles=broker,controller",
		"node.id=1",
		"listeners=PLAINTEXT://" + addrs[0] + ",CONTROLLER://" + addrs[1] + ",SASL_PLAINTEXT://" + withLogin,
		"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT",
		"sasl.enabled.mechanisms=SCRAM-SHA-512",
		"listener.name.sasl_plaintext.scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;",
		"authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
		"super.users=User:ANONYMOUS",
		"controller.listener.names=CONTROLLER",
		"controller.quorum.voters=1@" + addrs[1],
		"log.dirs=" + t.TempDir(),
		"log.cleaner.dedupe.buffer.size=4194304",
		"transaction.state.log.min.isr=1",
		"share.coordinator.state.topic.min.isr=1",
		// MirrorMaker copies the first only on request, and never the second.
		"log.retention.hours=720",
		"log.retention.bytes=" + retentionBytes,
		// Scenarios wait for these.
		"group.initial.rebalance.delay.ms=0",
		"group.min.session.timeout.ms=1000",
		"group.consumer.assignment.interval.ms=0",
		"group.share.assignment.interval.ms=0",
		"transaction.abort.timed.out.transaction.cleanup.interval.ms=500",
	}
	for _, topic := range []string{"offsets.topic", "transaction.state.log", "share.coordinator.state.topic"} {
		lines = append(lines, topic+".replication.factor=1", topic+".num.partitions=1")
	}
	config := writeFile(t, lines...)
	succeed(t, j.command("kafka.tools.StorageTool", "format", "-t", "AAAAAAAAAAAAAAAAAAAABw", "-c", config))
	process := j.start(t, "kafka.Kafka", config)
	kafka := endpoint{addr: addrs[0]}
	admin := kadm.NewClient(kafka.client(t))
	awaitFrom(t, process, "Kafka's group coordinator", func() bool {
		_, err := admin.FetchOffsets(t.Context(), "any")
		return err == nil
	})
	return kafka
}

// startStandalone runs a broker and a gateway with their defaults.
func startStandalone(t *testing.T) endpoint {
	broker, gateway := binaries(t)
	node := system.Serve(t, broker, "server", "--data-dir", t.TempDir(), "--listen", anyPort, "--http", "off")
	return endpoint{addr: system.Serve(t, gateway, "--addr", node.Client, "--kafka", anyPort).Kafka}
}

// cluster is three nodes and two gateways. Every connection has TLS, and every client logs in.
type cluster struct {
	nodes    []*system.Server
	gateways []*system.Server
	gateway  string
	ca       string
	adminEnv []string // for the millrace command
}

func startCluster(t *testing.T) *cluster {
	broker, gateway := binaries(t)
	cert, key := certificate(t)
	password := writeFile(t, adminPassword)
	c := &cluster{ca: cert}
	started := system.StartCluster(t, system.ClusterOptions{Program: broker, API: true, AdminPasswordFile: password, Cert: cert, Key: key, CA: cert})
	for _, n := range started {
		c.nodes = append(c.nodes, n.Server)
	}
	nodes := started.Clients()
	c.adminEnv = []string{"MILLRACE_ADDR=" + nodes, "MILLRACE_TLS_CA=" + cert, "MILLRACE_USER=admin", "MILLRACE_PASSWORD_FILE=" + password}

	gateways := system.FreeAddrs(t, loopback, 2)
	for _, addr := range gateways {
		c.gateways = append(c.gateways, system.Serve(t, gateway, "--addr", nodes, "--tls-ca", cert, "--listen-cert", cert, "--listen-key", key,
			"--kafka", addr, "--kafka-advertise", addr, "--kafka-gateways", strings.Join(gateways, ",")))
	}
	c.gateway = gateways[0]
	return c
}

func (c *cluster) login(t *testing.T, user, password string) endpoint {
	return c.loginWith(t, scram.Auth{User: user, Pass: password}.AsSha256Mechanism())
}

func (c *cluster) loginWith(t *testing.T, mechanism sasl.Mechanism) endpoint {
	roots := x509.NewCertPool()
	require.True(t, roots.AppendCertsFromPEM([]byte(readFile(t, c.ca))))
	return endpoint{c.gateway, []kgo.Opt{
		kgo.DialTLSConfig(&tls.Config{RootCAs: roots}),
		kgo.SASL(mechanism),
	}}
}

// properties returns the settings of a Java client that logs in as admin, each with a prefix.
func (c *cluster) properties(prefix string) string {
	return prefix + strings.Join([]string{
		"bootstrap.servers=" + c.gateway,
		"security.protocol=SASL_SSL",
		"ssl.truststore.type=PEM",
		"ssl.truststore.location=" + c.ca,
		"sasl.mechanism=SCRAM-SHA-256",
		fmt.Sprintf("sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username=admin password=%q;", adminPassword),
	}, "\n"+prefix)
}

// librdkafkaLogin returns the settings with which librdkafka logs in as admin.
func (c *cluster) librdkafkaLogin() []string {
	return []string{"security.protocol=sasl_ssl", "ssl.ca.location=" + c.ca,
		"sasl.mechanism=SCRAM-SHA-256", "sasl.username=admin", "sasl.password=" + adminPassword}
}

// certificate returns the files of a self-signed certificate for the loopback address.
func certificate(t *testing.T) (cert, key string) {
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{
		Subject:               pkix.Name{CommonName: "node"},
		IPAddresses:           []net.IP{net.ParseIP(loopback)},
		DNSNames:              []string{loopback}, // librdkafka ignores IPAddresses
		NotBefore:             time.Now().Add(-time.Hour),
		NotAfter:              time.Now().Add(time.Hour),
		IsCA:                  true,
		BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, private.Public(), private)
	require.NoError(t, err)
	keyDER, err := x509.MarshalPKCS8PrivateKey(private)
	require.NoError(t, err)
	file := func(kind string, der []byte) string {
		return writeFile(t, string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})))
	}
	return file("CERTIFICATE", der), file("PRIVATE KEY", keyDER)
}
