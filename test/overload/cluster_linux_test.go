package overload

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

const (
	adminUser     = "admin"
	adminPassword = "a-long-test-password"
)

// cluster is three nodes with TLS, SCRAM and the HTTP API.
type cluster struct {
	nodes system.Cluster
	tls   *tls.Config // for clients

	caFile, certFile, keyFile, passwordFile string
}

// overloadTest skips a test outside make overload.
func overloadTest(t *testing.T) {
	if os.Getenv("MILLRACE_OVERLOAD") == "" {
		t.Skip("make overload runs it")
	}
}

// binary returns a program of the directory TEST_BINARIES, or builds it.
func binary(name string, build func() string) string {
	if dir := os.Getenv("TEST_BINARIES"); dir != "" {
		return filepath.Join(dir, name)
	}
	return build()
}

// startCluster starts three nodes, each within l and with the given flags, and waits until all are in sync.
func startCluster(t *testing.T, l limits, flags ...string) *cluster {
	overloadTest(t)
	program := binary("millrace", func() string { return system.Binary(t) })
	c := new(cluster)
	c.writeCredentials(t)
	c.nodes = system.StartCluster(t, system.ClusterOptions{Program: program, Flags: flags, API: true, Run: l.runner(t),
		AdminPasswordFile: c.passwordFile, Cert: c.certFile, Key: c.keyFile, CA: c.caFile})
	return c
}

func (c *cluster) writeCredentials(t *testing.T) {
	dir := t.TempDir()
	c.caFile, c.passwordFile = filepath.Join(dir, "ca.pem"), filepath.Join(dir, "password")
	c.certFile, c.keyFile = filepath.Join(dir, "node.pem"), filepath.Join(dir, "node.key")
	require.NoError(t, os.WriteFile(c.passwordFile, []byte(adminPassword), 0o600))

	const request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 "
	openssl := system.Tool(t, "openssl")
	run(t, dir, openssl, strings.Fields(request+"-keyout ca.key -out ca.pem -subj /CN=ca")...)
	run(t, dir, openssl, strings.Fields(request+"-keyout node.key -out node.pem -subj /CN=node -CA ca.pem -CAkey ca.key "+
		"-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1")...)
	authority, err := os.ReadFile(c.caFile)
	require.NoError(t, err)
	c.tls = &tls.Config{RootCAs: x509.NewCertPool()}
	require.True(t, c.tls.RootCAs.AppendCertsFromPEM(authority))
}

// run runs a program in dir, and requires that it succeeds.
func run(t *testing.T, dir, program string, args ...string) {
	cmd := exec.Command(program, args...)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
}

// open returns a client of the administrator, which is closed when the test ends.
func (c *cluster) open(t *testing.T, options ...client.Option) *client.Client {
	login := []client.Option{client.TLS(c.tls), client.UserFile(adminUser, c.passwordFile), client.WaitForBroker(system.Patience)}
	opened, err := client.Open(t.Context(), c.nodes.Clients(), append(login, options...)...)
	require.NoError(t, err)
	t.Cleanup(func() { opened.Close() })
	return opened
}

// cpu returns the CPU time of the running nodes.
func (c *cluster) cpu() (total time.Duration) {
	for _, n := range c.nodes {
		total += system.CPUTime(n.Process)
	}
	return total
}
