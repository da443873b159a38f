package main

import (
	"io"
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

const oldSecret, newSecret = "the old shared secret", "the new shared secret"

func rewrite(t *testing.T, file string, parts ...string) {
	var text []byte
	for _, part := range parts {
		text = append(text, part...)
	}
	require.NoError(t, os.WriteFile(file, text, 0o600))
}

func contentOf(t *testing.T, file string) string {
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	return string(text)
}

func TestReloadNamesChangedFiles(t *testing.T) {
	t.Parallel()
	cert, key := selfSigned(t, "broker")
	authority, dir := contentOf(t, cert), t.TempDir()
	ca, password := writeSecret(t, "ca", authority), writeSecret(t, "password", "one")
	first, second := writeSecret(t, "first", oldSecret), writeSecret(t, "second", "")
	require.Equal(t, cli.ExitOK, runLine(commands, nil, "cluster", "init", "--data-dir", dir).code)
	p := launchBroker(t, dir, "--peer", "127.0.0.1:0", "--tls.cert", cert, "--tls.key", key, "--cluster.tls_ca", ca, "--cluster.tls_names", "127.0.0.1",
		"--cluster.secret_file", first, "--cluster.second_secret_file", second, "--cluster.admin_password_file", password)
	reload := func(code cli.ExitCode, want ...string) {
		t.Helper()
		got := p.ask("reload", "--tls-ca", cert)
		require.Equal(t, code, got.code, got.stderr)
		for _, pattern := range want {
			require.Regexp(t, pattern, got.stdout+got.stderr)
		}
	}
	reload(cli.ExitOK, "nothing changed")
	rewrite(t, ca, "no certificate")
	rewrite(t, second, "short")
	reload(cli.ExitConfig, "cluster.tls_ca.*no certificate", "cluster.second_secret_file.*has 5 bytes")
	rewrite(t, ca, authority, authority[:200])
	rewrite(t, second, newSecret)
	reload(cli.ExitConfig, "cluster.tls_ca.*1 of the file's certificates")
	rewrite(t, ca, authority, authority)
	reload(cli.ExitOK, `now +cluster.tls_ca .*new content`, `now +cluster.second_secret_file .*new content`)
	reload(cli.ExitOK, "nothing changed")
	rewrite(t, password, "two")
	reload(cli.ExitOK, "cluster.admin_password_file .*user passwd")
}

func TestFilesThatCannotBeReloadedAreAProblem(t *testing.T) {
	t.Parallel()
	cert, key := selfSigned(t, "broker")
	dir, secret := t.TempDir(), writeSecret(t, "secret", oldSecret)
	require.Equal(t, cli.ExitOK, runLine(commands, nil, "cluster", "init", "--data-dir", dir).code)
	p := launchBroker(t, dir, "--peer", "127.0.0.1:0", "--tls.cert", cert, "--tls.key", key, "--cluster.secret_file", secret)
	reported := func(problems int, metric string) func() bool {
		return func() bool {
			response, err := http.Get("http://" + p.ports.HTTP + "/metrics")
			require.NoError(t, err)
			defer response.Body.Close()
			metrics, err := io.ReadAll(response.Body)
			require.NoError(t, err)
			health := p.ask("health", "--tls-ca", cert)
			return strings.Count(health.stdout, "cannot reload") == problems && (health.code == cli.ExitOK) == (problems == 0) &&
				strings.Contains(string(metrics), "millrace_config_last_reload_successful "+metric+"\n")
		}
	}
	system.Await(t, "a healthy start", reported(0, "1"))

	goodKey := contentOf(t, key)
	rewrite(t, key, "no key")
	rewrite(t, secret, "short")
	system.Await(t, "both problems", reported(2, "0"))
	require.Equal(t, cli.ExitOK, p.ask("health", "--ready", "--tls-ca", cert).code, "the node still serves")

	rewrite(t, key, goodKey)
	rewrite(t, secret, oldSecret)
	system.Await(t, "the repair", reported(0, "1"))
}
