package main

import (
	"archive/zip"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// connLines returns the JSON output of conns.
func connLines(t *testing.T, text string) (list []map[string]any) {
	t.Helper()
	for line := range strings.Lines(text) {
		var m map[string]any
		require.NoError(t, json.Unmarshal([]byte(line), &m))
		list = append(list, m)
	}
	return list
}

func TestConnectionsAreListedAndKilled(t *testing.T) {
	system.Test(t) // the byte counts come from the kernel
	b := brokertest.Start(t)
	must(t, b, "", "produce", "orders", "a")
	follower := launch(t, nil, "consume", "orders", "-a", b.Addr(), "--from", "start", "--follow")
	require.Eventually(t, func() bool { return follower.Stdout.String() == "a\n" }, patience, look)
	list := connLines(t, must(t, b, "", "conns", "-o", "json"))
	var reading map[string]any
	for _, c := range list {
		if c["subscriptions"] == 1.0 {
			reading = c
		}
	}
	require.NotNil(t, reading, "%v", list)
	require.Equal(t, "serving", reading["state"])
	require.Equal(t, "SUBSCRIBE", reading["last"])
	require.GreaterOrEqual(t, reading["handles"], 1.0)
	require.Equal(t, false, reading["legacy"])
	require.Contains(t, reading["client"], "millrace")
	require.Greater(t, reading["bytes_in"], 29.0)
	require.Greater(t, reading["bytes_out"], 29.0)
	require.Equal(t, "CONNS", list[len(list)-1]["last"], "who asks is one of them")

	table := must(t, b, "", "conns")
	require.Regexp(t, `^ID +PEER +CLIENT +USER +AGE SECONDS`, table)
	require.Equal(t, cli.ExitNotFound, talk(b, "", "kill", "99999").code)
	require.Contains(t, talk(b, "", "kill", "99999", "-a", b.Addr()+","+b.Addr()).stderr, "applies only to node")
	require.Equal(t, cli.ExitUsage, talk(b, "", "kill", "orders").code)
	must(t, b, "", "kill", fmt.Sprint(reading["id"]))
	must(t, b, "", "produce", "orders", "b")
	require.Eventually(t, func() bool { return follower.Stdout.String() == "a\nb\n" }, patience, look, "it comes back and goes on where it was")
	require.Eventually(t, func() bool {
		return !slices.ContainsFunc(connLines(t, must(t, b, "", "conns", "-o", "json")), func(c map[string]any) bool { return c["id"] == reading["id"] })
	}, patience, look)
}

func TestDrainWaitsForBrokerExit(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	p := launchBroker(t, dir, "--drain.grace", "300ms")
	require.Equal(t, cli.ExitOK, p.ask("produce", "t", "a").code)
	// The previous command's connection may still be listed, because the broker notices a close asynchronously.
	idle := `{"state":"serving","connections":0,"unanswered":0,"consumers":0,"memberships":0,"left_seconds":0}` + "\n"
	require.Eventually(t, func() bool { return p.ask("drain", "--status", "-o", "json").stdout == idle }, patience, look)
	got := p.ask("drain", "-o", "json")
	require.Equal(t, cli.ExitOK, got.code, got.stderr)
	require.Regexp(t, `grace: [01] connections?, 0 unanswered, 0 consumers, 0 members`, got.stderr)
	require.Contains(t, got.stdout, `"state":"gone"`)
	require.Equal(t, cli.ExitOK, p.wait(t))
	again := launchBroker(t, dir)
	require.Contains(t, again.Stderr.String(), `"clean":true`)
	require.Equal(t, "a\n", again.ask("consume", "t").stdout)
}

// The broker exits just after its first response, or during a later request. The close races with its notification, so
// the test repeats.
func TestDrainSucceedsWheneverTheBrokerExits(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		for round := range 60 {
			s := clienttest.ListenWith(t, memnet.Listen)
			drain := startOnMemnet(t.Context(), s.Addr(), nil, "drain", "-o", "json")
			conn := s.Greet()
			conn.Reply(conn.Request(protocol.OpDrain), &adminwire.DrainReply{State: adminwire.DrainLeaves})
			if round%2 == 0 {
				conn.Request(protocol.OpDrain)
			}
			s.Stop()
			conn.Drop()
			got := drain.wait()
			require.Equal(t, cli.ExitOK, got.code, "round %d: %s", round, got.stderr)
			require.Contains(t, got.stdout, `"state":"gone"`)
		}
	})
}

func TestGracePeriodServesButIsNotReady(t *testing.T) {
	t.Parallel()
	p := launchBroker(t, t.TempDir(), "--drain.grace", "1h")
	p.Signal(t, syscall.SIGTERM)
	require.Eventually(t, func() bool {
		answer, err := http.Get("http://" + p.ports.HTTP + "/readyz")
		require.NoError(t, err)
		require.NoError(t, answer.Body.Close())
		return answer.StatusCode == http.StatusServiceUnavailable
	}, patience, look)
	require.Equal(t, cli.ExitOK, p.ask("produce", "t", "a").code, "clients are served")
	require.Contains(t, p.ask("drain", "--status", "-o", "json").stdout, `"state":"grace"`)
	p.Signal(t, syscall.SIGTERM)
	require.Equal(t, cli.ExitOK, p.wait(t))
}

func TestReloadReportsChangesAndProblems(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "millrace.conf")
	write := func(text string) { require.NoError(t, os.WriteFile(file, []byte(text), 0o600)) }
	write("log.level = info\n")
	p := launchBroker(t, t.TempDir(), "--config", file)
	require.Equal(t, "nothing changed\n", p.ask("reload").stdout)
	write("log.level = debug\nlimits.connections = 77\nlog.format = text\n")
	got := p.ask("reload")
	require.Regexp(t, `(?m)^now +limits.connections +10000 → 77 +.*millrace.conf:2`, got.stdout)
	require.Regexp(t, `(?m)^next start +log.format +auto → text`, got.stdout)
	require.Equal(t, "debug\n", p.ask("debug", "log-level").stdout)
	require.NotContains(t, got.stderr, "topics set")
	write("log.level = debug\nlimits.connections = many\nnothing = 1\n")
	got = p.ask("reload")
	require.Equal(t, cli.ExitConfig, got.code)
	require.Contains(t, got.stderr, "limits.connections")
	require.Contains(t, got.stderr, "nothing")
	require.Regexp(t, `nothing was changed: \S+:\d`, got.stderr)
	got = p.ask("reload", "-o", "json")
	require.Equal(t, cli.ExitConfig, got.code)
	require.Contains(t, got.stdout, `"now":[],"next_start":[]`)
	write("log.level = debug\nlimits.connections = 77\nlog.format = json\n")
	got = p.ask("reload")
	require.Regexp(t, `^next start +log.format +auto → json`, got.stdout, "what had problems changed nothing, and what waits for a start is told again")
	require.Equal(t, 1, strings.Count(got.stdout, "\n"))
	write("log.level = debug\nlimits.connections = 77\n")
	require.Equal(t, "nothing changed\n", p.ask("reload").stdout, "the broker runs with this")
	write("log.level = debug\nlimits.connections = 77\ntopic.retention = 30d\n")
	got = p.ask("reload")
	require.Regexp(t, `(?m)^now +topic.retention +7d → 30d`, got.stdout)
	require.Contains(t, got.stderr, "millrace topics set", "topics that there are stay as they are")
}

func TestTemporaryLogLevelExpires(t *testing.T) {
	t.Parallel()
	p := launchBroker(t, t.TempDir())
	require.Equal(t, "info\n", p.ask("debug", "log-level").stdout)
	require.Regexp(t, `"level":"debug","before":"info","configured":"info","left_seconds":0\.[0-5]`, p.ask("debug", "log-level", "debug", "--for", "500ms", "-o", "json").stdout)
	require.Eventually(t, func() bool { return p.ask("debug", "log-level").stdout == "info\n" }, patience, look)
	require.Equal(t, "debug\n", p.ask("debug", "log-level", "debug").stdout)
	got := p.ask("debug", "log-level", "loud")
	require.Contains(t, got.stderr, "debug, info, warn or error")
	require.Equal(t, cli.ExitUsage, p.ask("debug", "log-level", "--for", "1m").code)
	require.Equal(t, cli.ExitUsage, p.ask("debug", "log-level", "debug", "--for", "25h").code)
	log := p.ask("debug", "log").stdout
	require.Contains(t, log, "log level set")
	require.Contains(t, log, "ready")
	require.Equal(t, 2, strings.Count(p.ask("debug", "log", "-n", "2", "-o", "json").stdout, "\n"))
}

func TestBundleHasDiagnosticsButNoMessages(t *testing.T) {
	t.Parallel()
	dir, file := t.TempDir(), filepath.Join(t.TempDir(), "b.zip")
	p := launchBroker(t, dir)
	require.Equal(t, cli.ExitOK, p.ask("produce", "orders", "a very secret message", "-k", "a-private-key").code)
	got := p.ask("debug", "bundle", file, "--http", p.ports.HTTP, "--interval", "100ms", "--cpu", "100ms", "-o", "json")
	require.Equal(t, cli.ExitOK, got.code, got.stderr)
	require.Contains(t, got.stdout, `"missing":[]`)
	info, err := os.Stat(file)
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o600), info.Mode().Perm())
	parts := unzip(t, file)
	for name, holds := range map[string]string{"about.json": `"broker_version"`, "config.json": `"storage.data_dir"`, "conns.json": `"Opcode"`, "health.json": `"status"`, "varz.json": "",
		"stats-1.json": `"connections"`, "stats-2.json": `"connections"`, "metrics-1.txt": "millrace_build_info", "metrics-2.txt": "millrace_build_info",
		"goroutines.txt": "goroutine ", "heap.pprof": "", "cpu.pprof": "", "log.txt": "ready", "host.txt": "Max open files", "data.txt": ".wal"} {
		require.Contains(t, parts, name)
		require.NotEmpty(t, parts[name], name)
		require.Contains(t, parts[name], holds, name)
	}
	require.NotContains(t, parts, "errors.txt")
	for name, text := range parts {
		require.NotContains(t, text, "very secret", name)
		require.NotContains(t, text, "a-private-key", name)
	}
	require.Equal(t, cli.ExitRuntime, p.ask("debug", "bundle", file).code, "nothing is written over")
	require.Equal(t, cli.ExitUsage, p.ask("debug", "bundle", file, "--interval", "1h").code)
}

func TestBundleIsWrittenWithoutABroker(t *testing.T) {
	file, data := filepath.Join(t.TempDir(), "b.zip"), t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(data, "LOCK"), []byte("x"), 0o600))
	got := runLine(commands, []string{"MILLRACE_ADDR=127.0.0.1:1"}, "debug", "bundle", file, "--data-dir", data, "--interval", "0s", "--cpu", "0s")
	require.Equal(t, cli.ExitOK, got.code, got.stderr)
	require.Contains(t, got.stderr, "without the broker's reports")
	parts := unzip(t, file)
	require.Contains(t, parts["errors.txt"], "metrics-1.txt: the HTTP address is unknown")
	require.Contains(t, parts["data.txt"], `"LOCK"`)
	require.NotContains(t, parts["data.txt"], "x\n")
	require.Contains(t, parts, "host.txt")
}

func TestBundleSaysWhyAPartWasRefused(t *testing.T) {
	refusing := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "cpu profiling already in use", http.StatusInternalServerError)
	}))
	defer refusing.Close()
	got := runLine(commands, []string{"MILLRACE_ADDR=127.0.0.1:1"}, "debug", "bundle", filepath.Join(t.TempDir(), "b.zip"), "--http", refusing.Listener.Addr().String(), "--interval", "0s")
	require.Equal(t, cli.ExitOK, got.code, got.stderr)
	require.Contains(t, got.stderr, "without cpu.pprof: HTTP 500 Internal Server Error: cpu profiling already in use\n")
}

func unzip(t *testing.T, file string) map[string]string {
	t.Helper()
	r, err := zip.OpenReader(file)
	require.NoError(t, err)
	defer r.Close()
	parts := map[string]string{}
	for _, f := range r.File {
		in, err := f.Open()
		require.NoError(t, err)
		content, err := io.ReadAll(in)
		require.NoError(t, err)
		parts[f.Name] = string(content)
	}
	return parts
}

// TestReloadsUnderLoadDropNothing sends one message after the other over one connection while the configuration changes.
func TestReloadsUnderLoadDropNothing(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "millrace.conf")
	write := func(connections int) {
		require.NoError(t, os.WriteFile(file, fmt.Appendf(nil, "limits.connections = %d\ntopic.retention = %dd\n", connections, connections), 0o600))
	}
	write(100)
	p := launchBroker(t, t.TempDir(), "--config", file)
	c, err := client.Open(t.Context(), p.ports.Client)
	require.NoError(t, err)
	producer, err := c.NewProducer(client.NoRetry())
	require.NoError(t, err)
	for n := range 20 {
		write(101 + n)
		reloaded := make(chan outcome, 1)
		go func() { reloaded <- p.ask("reload") }()
		for sent := 0; ; sent++ {
			_, err := producer.Send(t.Context(), client.Message{Topic: "t", Value: []byte("v")})
			require.NoError(t, err)
			if len(reloaded) > 0 && sent > 0 {
				break
			}
		}
		require.Contains(t, (<-reloaded).stdout, fmt.Sprintf("%d → %d", 100+n, 101+n))
	}
	_, body := askHTTP(t, p, "/metrics")
	for _, why := range []string{"drain", "error", "killed", "protocol", "slow"} {
		require.Contains(t, body, `millrace_connections_closed_total{reason="`+why+`"} 0`+"\n")
	}
	require.NoError(t, c.Close())
}
