package main

import (
	"encoding/json"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/promtest"
)

// askHTTP sends an HTTP request to a broker.
func askHTTP(t *testing.T, p *process, path string) (int, string) {
	t.Helper()
	r, err := http.Get("http://" + p.ports.HTTP + path)
	require.NoError(t, err)
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	require.NoError(t, err)
	return r.StatusCode, string(body)
}

func TestBrokerServesHealthAndMetricsOverHTTP(t *testing.T) {
	t.Parallel()
	p := launchBroker(t, t.TempDir())
	require.NotEmpty(t, p.ports.HTTP)
	require.Contains(t, p.Stderr.String(), p.ports.HTTP)
	require.Equal(t, cli.ExitOK, p.ask("produce", "orders", "a").code)
	code, body := askHTTP(t, p, "/readyz")
	require.Equal(t, 200, code, body)
	code, body = askHTTP(t, p, "/healthz")
	require.Equal(t, 200, code, body)
	code, body = askHTTP(t, p, "/varz")
	require.Equal(t, 200, code)
	var v struct {
		PID   int
		Stats map[string]uint64
	}
	require.NoError(t, json.Unmarshal([]byte(body), &v))
	require.Equal(t, p.Cmd.Process.Pid, v.PID)
	require.Equal(t, uint64(1), v.Stats["records_appended"])
	_, body = askHTTP(t, p, "/metrics?detail=topic")
	text, err := promtest.Parse(body)
	require.NoError(t, err)
	require.Equal(t, 1.0, text.Value("millrace_topic_records_total", "topic", "orders", "direction", "in"))
	require.Equal(t, 1.0, text.Value("millrace_storage_append_duration_seconds_count"))
	require.Positive(t, text.Value("millrace_storage_fsync_duration_seconds_count"))
	for _, f := range metrics.Families() {
		_, exported := text[f.Name]
		require.Equal(t, !strings.HasPrefix(f.Name, "millrace_cluster_"), exported, f.Name) // this broker is standalone
	}
	p.Signal(t, syscall.SIGTERM)
	p.wait(t)
	require.Equal(t, 0, p.Cmd.ProcessState.ExitCode(), p.Stderr.String())
	_, err = http.Get("http://" + p.ports.HTTP + "/livez")
	require.Error(t, err)
}

func TestHTTPAddressInUseFailsOnlyIfExplicit(t *testing.T) {
	t.Parallel()
	first := launchBroker(t, t.TempDir())
	second := launch(t, nil, "server", "--data-dir", filepath.Join(t.TempDir(), "data"), "--listen", "127.0.0.1:0", "--http", first.ports.HTTP)
	second.wait(t)
	require.Equal(t, int(cli.ExitRuntime), second.Cmd.ProcessState.ExitCode())
	require.Contains(t, second.Stderr.String(), "listen.http: cannot listen at "+first.ports.HTTP)
	off := launchBroker(t, t.TempDir(), "--http", "off")
	require.Empty(t, off.ports.HTTP)
}

func TestDocumentOfMetricsIsCurrent(t *testing.T) {
	text, err := os.ReadFile("../../docs/reference/metrics.md")
	require.NoError(t, err)
	require.Equal(t, metricsDoc(), string(text), "make generate writes it")
}
