package main

import (
	"crypto/tls"
	"encoding/json"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/textfile"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

func TestGatewayExplainsWhyItCannotStart(t *testing.T) {
	t.Parallel()
	cert, key := certificate(t, "broker")
	open := startBroker(t, "--http", anyPort)
	for want, c := range map[string]struct {
		code cli.ExitCode
		args []string
	}{
		"did you mean --kafka?":            {cli.ExitUsage, []string{"--kafak", anyPort}},
		"no login of its own":              {cli.ExitUsage, []string{"--user", "admin"}},
		"nothing to serve":                 {cli.ExitConfig, []string{"--kafka", "off"}},
		`"9092" is not HOST:PORT`:          {cli.ExitConfig, []string{"--kafka", "9092"}},
		"both --listen-cert and":           {cli.ExitConfig, []string{"--listen-cert", cert}},
		"no certificate in":                {cli.ExitConfig, []string{"--tls-ca", key}},
		"lacks this gateway's":             {cli.ExitConfig, []string{"--kafka-gateways", open.HTTP}},
		"the broker has no authentication": {cli.ExitConfig, []string{"--kafka", ":0"}},
		"check --addr " + open.HTTP:        {cli.ExitUnreachable, []string{"--addr", open.HTTP, "--timeout", "100ms", "--wait", "1ms"}},
		"another address with --kafka":     {cli.ExitRuntime, []string{"--kafka", open.HTTP}},
	} {
		p := launch(t, system.Gateway(t), system.WithDefaults(c.args, "--addr", open.Client, "--kafka", anyPort)...)
		require.EqualValues(t, c.code, p.Wait(t), "%s: %s", c.args, &p.Stderr)
		require.Contains(t, p.Stderr.String(), want)
		require.NoFileExists(t, p.PortFile)
	}
}

func TestGatewayReportsItsStateAndDrains(t *testing.T) {
	t.Parallel()
	broker := startBroker(t)
	g := startGateway(t, "--addr", broker.Client, "--http", anyPort, "--drain-grace", "1h")
	answers := func(path string, status int, text string) func() bool {
		return func() bool {
			got, body := get(t, g.HTTP, path)
			return got == status && strings.Contains(body, text)
		}
	}
	system.Await(t, "readiness", answers("/readyz", http.StatusOK, "ok"))
	conn, err := net.Dial("tcp", g.Kafka)
	require.NoError(t, err)
	system.Await(t, "a connection", answers("/metrics", http.StatusOK, `millrace_gateway_connections{protocol="kafka"} 1`))
	require.NoError(t, conn.Close())
	system.Await(t, "its end", answers("/metrics", http.StatusOK, `millrace_gateway_connections{protocol="kafka"} 0`))

	other := startGateway(t, "--addr", broker.Client)
	other.Signal(t, syscall.SIGTERM)
	require.Zero(t, other.Wait(t))
	require.NoFileExists(t, other.PortFile)
	for line := range strings.Lines(other.Stderr.String()) {
		require.True(t, json.Valid([]byte(line)), line)
	}

	broker.Kill()
	system.Await(t, "the loss of the broker", answers("/readyz", http.StatusServiceUnavailable, "unreachable"))
	g.Signal(t, syscall.SIGTERM)
	system.Await(t, "the drain", answers("/readyz", http.StatusServiceUnavailable, "stopping"))
	require.True(t, answers("/livez", http.StatusOK, "ok")())
}

func TestGatewayReadsChangedCertificates(t *testing.T) {
	t.Parallel()
	brokerCert, brokerKey := certificate(t, "broker")
	ownCert, ownKey := certificate(t, "gateway") // no user has this name
	broker := startBroker(t, "--auth", "on", "--tls.cert", brokerCert, "--tls.key", brokerKey, "--tls.client_ca", ownCert)
	cert, key := certificate(t, "old")
	authority, _ := certificate(t, "a wrong authority")
	g := launch(t, system.Gateway(t), "--addr", broker.Client, "--kafka", anyPort, "--wait", "0", "--listen-cert", cert, "--listen-key", key,
		"--tls-ca", authority, "--tls-cert", ownCert, "--tls-key", ownKey)
	system.Await(t, "a refusal", func() bool { return strings.Contains(g.Stderr.String(), "unknown authority") })
	require.NoError(t, os.Link(brokerCert, authority+".new"))
	require.NoError(t, os.Rename(authority+".new", authority))
	g.Ready(t)

	newCert, newKey := certificate(t, "new")
	trust, err := textfile.ClientTLS(newCert, "", "")
	require.NoError(t, err)
	trusted := func() bool {
		conn, err := tls.Dial("tcp", g.Kafka, trust)
		return err == nil && conn.Close() == nil
	}
	require.False(t, trusted())
	require.NoError(t, os.Rename(newCert, cert))
	require.NoError(t, os.Rename(newKey, key))
	system.Await(t, "the new certificate", trusted)
}

func TestGatewayDevKeepsItsData(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	g := startGateway(t, "dev", "--data", dir)
	millrace(t, "produce", "orders", "first", "--addr", g.Client)
	_, page := get(t, g.API, "/")
	require.Contains(t, page, "<html")
	g.Signal(t, syscall.SIGTERM)
	require.Zero(t, g.Wait(t))

	g = startGateway(t, "dev", "--data", dir)
	require.Equal(t, "first", millrace(t, "consume", "orders", "--from", "start", "-n", "1", "--addr", g.Client))
}

func TestGatewayPrintsItsVersion(t *testing.T) {
	out, err := exec.Command(system.Gateway(t), "--version").Output()
	require.NoError(t, err)
	require.Regexp(t, `^millrace-gateway \S+ \(.*go1`, string(out))
}
