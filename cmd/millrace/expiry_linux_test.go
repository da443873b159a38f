package main

import (
	"cmp"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/system"
	"github.com/millrace-mq/millrace/test/testenv/tlstest"
)

var (
	validForAYear  = tlstest.ValidFor(365 * 24 * time.Hour)
	alreadyExpired = tlstest.ValidFor(-time.Hour)
)

func privateFile(t *testing.T, text string) string {
	file := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
	return file
}

func TestExpiringCredentialsAreReportedEverywhere(t *testing.T) {
	t.Parallel()
	ca := tlstest.NewAuthority(t, "root").Issue("ca", tlstest.AsAuthority, validForAYear)
	dir, password := t.TempDir(), privateFile(t, "a-long-password")
	for user, role := range map[string]string{"boss": "admin", "webshop": "producer"} {
		added := runLine(commands, nil, "user", "add", user, "--role", role, "--new-password", password, "--data-dir", dir)
		require.Equal(t, cli.ExitOK, added.code, added.stderr)
	}
	token := privateFile(t, testenv.AddExpiringToken(t, dir, "webshop"))
	cert, clientCert := ca.Issue("node").File(), ca.Issue("laptop").File()
	server := []string{"server", "--data-dir", dir, "--auth", "on", "--tls.cert", cert, "--tls.key", cert, "--tls.client_ca", ca.File(),
		"--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"}
	s := system.Serve(t, system.Binary(t), server...)
	checkConfig := func() outcome { return runLine(commands, nil, append(server, "--check-config")...) }
	ask := func(line string, login ...string) string {
		connection := []string{"-a", s.Client, "--tls-ca", ca.File(), "--tls-cert", clientCert, "--tls-key", clientCert}
		out := runLine(commands, nil, slices.Concat(strings.Fields(line), connection, login)...)
		require.Equal(t, cli.ExitOK, out.code, out.stdout+out.stderr)
		return out.stdout
	}
	as := func(user, line string) string { return ask(line, "--user", user, "--password-file", password) }
	page := func(path string, want int) string {
		code, text := fetchPage(s.HTTP, path)
		require.Equal(t, want, code, text)
		require.NotRegexp(t, "webshop|laptop", text)
		return text
	}

	require.Regexp(t, `(?s)tls.cert expires.*CN=laptop.*user "webshop" expires`, as("boss", "health"))
	as("boss", "acl add webshop describe cluster")
	const counted = `(?s)tls.cert expires.*1 remote certificate must.*1 token must`
	require.Regexp(t, counted, as("webshop", "health"))
	require.Regexp(t, counted, page("/healthz", http.StatusOK))
	require.Regexp(t, `(?s)seconds.setting="tls.cert".*\nmillrace_certificates_expiring 1\n.*_tokens_expiring 1\n`, page("/metrics", http.StatusOK))
	page("/restartz", http.StatusOK)
	require.Equal(t, cli.ExitOK, checkConfig().code)
	require.Regexp(t, `(?s)tls.cert expires.*user "webshop" expires`, checkConfig().stderr)

	as("boss", "user token webshop")
	require.NotContains(t, as("boss", "health"), "webshop")
	ask("produce t x", "--token-file", token)
	_, advice, found := strings.Cut(as("boss", "health"), "deploy the newer one, and then run millrace ")
	require.True(t, found)
	advice, _, _ = strings.Cut(advice, "\n")
	as("boss", advice)
	require.NotContains(t, as("boss", "health"), "webshop")

	require.NoError(t, os.Rename(ca.Issue("node", alreadyExpired).File(), cert))
	require.Contains(t, page("/restartz", http.StatusServiceUnavailable), "tls.cert expired")
	require.Equal(t, cli.ExitConfig, checkConfig().code)
	awaitPage(t, s.HTTP, "/metrics", "\nmillrace_problems 1\n")
	require.Contains(t, page("/healthz", http.StatusServiceUnavailable), "tls.cert expired")
	page("/livez", http.StatusOK)
	page("/readyz", http.StatusOK)

	require.NoError(t, os.Rename(ca.Issue("node", validForAYear).File(), cert))
	awaitPage(t, s.HTTP, "/healthz", `"status": "ok"`)
	require.NotContains(t, as("boss", "health"), "tls.cert")
}

func TestRestartzRefusesWhatWouldLockANodeOut(t *testing.T) {
	t.Parallel()
	root := tlstest.NewAuthority(t, "root")
	ca, otherCA := root.Issue("ca", tlstest.AsAuthority, validForAYear), root.Issue("other", tlstest.AsAuthority, validForAYear)
	cert, foreign, expired := ca.Issue("node", validForAYear).File(), otherCA.Issue("node").File(), ca.Issue("node", alreadyExpired).File()
	secret, newSecret := privateFile(t, "the secret of the cluster"), privateFile(t, "another long secret")
	both, password := privateFile(t, ca.PEM()+otherCA.PEM()), privateFile(t, "a-long-password")
	peers := system.FreeAddrs(t, "127.0.0.1", 3)
	dirs, files := []string{t.TempDir(), t.TempDir(), t.TempDir()}, []string{privateFile(t, ""), privateFile(t, ""), privateFile(t, "")}
	type change struct{ cert, key, ca, names, secret, auth, dir, peer, more string }
	configure := func(node int, c change) {
		lines := []string{
			"cluster.tls_cert = " + cmp.Or(c.cert, cert),
			"cluster.tls_key = " + cmp.Or(c.key, c.cert, cert),
			"cluster.tls_ca = " + cmp.Or(c.ca, ca.File()),
			"cluster.tls_names = " + cmp.Or(c.names, "127.0.0.1"),
			"cluster.secret_file = " + cmp.Or(c.secret, secret),
			"auth = " + cmp.Or(c.auth, "on"),
			"storage.data_dir = " + cmp.Or(c.dir, dirs[node]),
			"listen.peer = " + cmp.Or(c.peer, peers[node]),
			c.more,
		}
		require.NoError(t, os.WriteFile(files[node], []byte(strings.Join(lines, "\n")), 0o600))
	}
	start := func(node int) *system.Server {
		return system.StartServer(t, exec.Command(system.Binary(t), "server", "--config", files[node], "--join", strings.Join(peers, ","),
			"--cluster.bootstrap", "on", "--cluster.admin_password_file", password, "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--api", "127.0.0.1:0"))
	}
	configure(0, change{})
	configure(1, change{})
	configure(2, change{cert: ca.Issue("expires tomorrow").File()})
	nodes := []*system.Server{start(0), start(1), start(2)}
	n := nodes[0].Ready(t)
	const approved = "this node can be stopped"
	awaitPage(t, n.HTTP, "/restartz", approved)
	system.Await(t, "another node's certificate in the console", func() bool {
		response, err := http.Get("http://admin:a-long-password@" + n.API + "/v1/overview")
		require.NoError(t, err)
		defer response.Body.Close()
		overview, err := io.ReadAll(response.Body)
		require.NoError(t, err)
		return strings.Contains(string(overview), "cluster.tls_cert expires")
	})

	plaintext := change{cert: "off", ca: "off", names: "off"}
	for c, want := range map[change]string{
		{cert: expired}:                     "cluster.tls_cert expired",
		{key: foreign}:                      "because of cluster.tls_cert",
		{ca: otherCA.File()}:                "because of cluster.tls_cert",
		{names: "mq1"}:                      "because of cluster.tls_cert",
		{cert: foreign, ca: otherCA.File()}: "unknown authority",
		{cert: foreign, ca: both}:           "could not connect", // the others do not trust it yet
		plaintext:                           "cluster.tls_mode = optional",
		{secret: newSecret}:                 "do not have the same secret",
		{secret: "hunter2"}:                 "because of cluster.secret_file",
		{more: "hunter2 = hunter2"}:         "because of its configuration",
		{auth: "off"}:                       "all nodes need the same",
		{dir: t.TempDir()}:                  "storage.data_dir",
		{peer: "off"}:                       "would not start again",
	} {
		configure(0, c)
		awaitPage(t, n.HTTP, "/restartz", want)
		code, text := fetchPage(n.HTTP, "/restartz")
		require.Equal(t, http.StatusServiceUnavailable, code, want)
		require.NotContains(t, text, "hunter2")
		awaitPage(t, n.HTTP, "/restartz?exclude=config", approved)
	}

	configure(0, change{cert: ca.Issue("renewed").File(), ca: both, secret: newSecret, more: "cluster.tls_mode = optional\ncluster.second_secret_file = " + secret})
	awaitPage(t, n.HTTP, "/restartz", approved)
	n.Stop(t)
	n = start(0).Ready(t)
	awaitPage(t, n.HTTP, "/restartz", approved)

	require.NoError(t, os.RemoveAll(filepath.Join(dirs[0], "NODE.prev")))
	require.NoError(t, os.Remove(filepath.Join(dirs[0], "NODE")))
	awaitPage(t, n.HTTP, "/restartz", "cannot read its identity")
}

func TestRestartzDoesNotReadAPipedConfigurationAgain(t *testing.T) {
	t.Parallel()
	cmd := exec.Command(system.Binary(t), "server", "--config", "/dev/stdin", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0")
	cmd.Stdin = strings.NewReader("storage.data_dir = " + t.TempDir())
	code, text := fetchPage(system.StartServer(t, cmd).Ready(t).HTTP, "/restartz")
	require.Equal(t, http.StatusOK, code, text)
}
