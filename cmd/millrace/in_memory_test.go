package main

import (
	"io"
	"net/http"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

func TestInMemoryBrokerHasLoginsAndDrains(t *testing.T) {
	system.Test(t)
	t.Parallel()
	dir, password := t.TempDir(), filepath.Join(t.TempDir(), "password")
	require.NoError(t, os.WriteFile(password, []byte("a long enough secret\n"), 0o600))
	p := launchBroker(t, dir, "--in-memory", "8MiB", "--auth", "on", "--cluster.admin_password_file", password, "--api", "127.0.0.1:0")
	asAdmin := func(args ...string) {
		t.Helper()
		got := p.ask(append(args, "--user", "admin", "--password-file", password)...)
		require.Equal(t, cli.ExitOK, got.code, got.stderr)
	}
	require.NotEqual(t, cli.ExitOK, p.ask("produce", "t", "v").code)
	asAdmin("produce", "t", "v")

	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+p.ports.API+"/v1/health", nil)
	require.NoError(t, err)
	request.SetBasicAuth("admin", "a long enough secret")
	request.Close = true
	response, err := http.DefaultClient.Do(request)
	require.NoError(t, err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	require.NoError(t, err)
	require.Contains(t, string(body), `"notice":"the data is in memory`)

	asAdmin("drain")
	require.Equal(t, cli.ExitOK, p.wait(t))
	files, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Empty(t, files)
}

func TestInMemoryBrokerRefusesDurableBenchmark(t *testing.T) {
	system.Test(t)
	t.Parallel()
	p := launchBroker(t, t.TempDir(), "--in-memory", "8MiB")
	got := p.ask("bench", "produce", "-n", "10")
	require.Equal(t, cli.ExitRuntime, got.code, got.stdout)
	require.Contains(t, got.stderr, "use --durable written")
	got = p.ask("bench", "produce", "-n", "10", "--durable", "written")
	require.Equal(t, cli.ExitOK, got.code, got.stderr)
}
