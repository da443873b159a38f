package main

import (
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
	"github.com/millrace-mq/millrace/test/testenv/tlstest"
)

func TestTheGatewayReportsItsCertificate(t *testing.T) {
	t.Parallel()
	ca := tlstest.NewAuthority(t, "root")
	for name, args := range map[string][]string{
		"alone":     {"--addr", system.Dev(t).Client},
		"in a node": {"server", "--data-dir", t.TempDir(), "--listen", anyPort},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cert := ca.Issue("gateway").File()
			args := append(args, "--kafka", anyPort, "--http", anyPort, "--listen-cert", cert, "--listen-key", cert)
			args = append(args, "--kafka-advertise", "127.0.0.9:9092")
			g := system.Serve(t, system.Gateway(t), args...)
			expect := func(path string, want int, text string) {
				code, page := get(t, g.HTTP, path)
				require.Equal(t, want, code, page)
				require.Contains(t, page, text)
			}
			checkConfig := func(want int, text string) {
				p := system.Start(t, exec.Command(system.Gateway(t), append(args, "--check-config")...))
				require.Equal(t, want, p.Wait(t), p.Stderr.String())
				require.Contains(t, p.Stderr.String(), text)
			}
			expect("/healthz", http.StatusOK, "--listen-cert expires")
			expect("/metrics", http.StatusOK, `{setting="--listen-cert"}`)
			checkConfig(0, "--listen-cert expires")
			expect("/healthz", http.StatusOK, "not valid for the advertised host 127.0.0.9")
			checkConfig(0, "not valid for the advertised host 127.0.0.9")

			require.NoError(t, os.Rename(ca.Issue("gateway", tlstest.ValidFor(-time.Hour)).File(), cert))
			checkConfig(78, "--listen-cert expired")
			system.Await(t, "the metric", func() bool {
				_, page := get(t, g.HTTP, "/metrics")
				return strings.Contains(page, "_certificates_invalid 1\n")
			})
			expect("/healthz", http.StatusServiceUnavailable, "--listen-cert expired")
			expect("/livez", http.StatusOK, "")
		})
	}
}

func TestTheGatewayReportsTheAuthorityOfItsBroker(t *testing.T) {
	t.Parallel()
	old, lasting := tlstest.NewAuthority(t, "old"), tlstest.ValidFor(1000*time.Hour)
	cert := old.Issue("node", lasting).File()
	broker := system.Dev(t, "--tls.cert", cert, "--tls.key", cert)
	bundle := writeFile(t, old.PEM()+old.Issue("unused", tlstest.AsAuthority, lasting).PEM())
	g := system.Serve(t, system.Gateway(t), "--addr", broker.Client, "--tls-ca", bundle, "--kafka", anyPort, "--http", anyPort)
	_, page := get(t, g.HTTP, "/metrics")
	require.Contains(t, page, "\nmillrace_gateway_certificates_expiring 0\n")
	require.Contains(t, page, "\nmillrace_gateway_remote_certificates_expiring 1\n")
}

func TestRestartzReadsTheFilesOfTheGateway(t *testing.T) {
	t.Parallel()
	cert, keys := tlstest.NewAuthority(t, "gateway").File(), writeFile(t, "AKID a-secret-of-16-characters app:a-long-password\n")
	g := system.Serve(t, system.Gateway(t), "server", "--data-dir", t.TempDir(), "--listen", anyPort, "--http", anyPort,
		"--sqs", anyPort, "--sqs-keys", keys, "--listen-cert", cert, "--listen-key", cert)
	for _, file := range []string{cert, keys} {
		code, page := get(t, g.HTTP, "/restartz")
		require.Equal(t, http.StatusOK, code, page)
		require.NoError(t, os.Rename(file, file+".away"))
		code, _ = get(t, g.HTTP, "/restartz")
		require.Equal(t, http.StatusServiceUnavailable, code)
		require.NoError(t, os.Rename(file+".away", file))
	}
}
