package main

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// manager listens as a service manager does, for the brokers that the test launches.
func manager(t *testing.T) (next func() string) {
	name := filepath.Join(t.TempDir(), "notify")
	conn, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: name, Net: "unixgram"})
	require.NoError(t, err)
	t.Cleanup(func() { conn.Close() })
	t.Setenv("NOTIFY_SOCKET", name)
	return func() string {
		buf := make([]byte, 4096)
		require.NoError(t, conn.SetReadDeadline(time.Now().Add(patience)))
		n, err := conn.Read(buf)
		require.NoError(t, err)
		return string(buf[:n])
	}
}

func TestServiceManagerIsNotifiedFromStartToStop(t *testing.T) {
	next := manager(t)
	t.Setenv("WATCHDOG_USEC", "40000")
	p := launchBroker(t, t.TempDir())
	require.Equal(t, "STATUS=starting\nEXTEND_TIMEOUT_USEC=30000000", next())
	until := func(want string) {
		for {
			said := next()
			if strings.HasPrefix(said, want) {
				return
			}
			require.True(t, strings.HasPrefix(said, "WATCHDOG=1") || strings.HasPrefix(said, "STATUS=recovering"), said)
		}
	}
	until("READY=1\nSTATUS=serving clients at " + p.ports.Client)
	until("WATCHDOG=1")
	until("WATCHDOG=1")
	p.Signal(t, syscall.SIGTERM)
	until("STOPPING=1\nSTATUS=draining")
	require.Equal(t, cli.ExitOK, p.wait(t), p.Stderr.String())
}

func TestSocketsOfTheServiceManagerAreServed(t *testing.T) {
	dir := t.TempDir()
	var files []*os.File
	var addrs []string
	for range 2 {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		f, err := l.(*net.TCPListener).File()
		require.NoError(t, err)
		files, addrs = append(files, f), append(addrs, l.Addr().String())
		require.NoError(t, l.Close())
	}
	cmd := exec.Command("sh", "-c", `LISTEN_PID=$$ exec "$@"`, "sh", system.Binary(t), "server", "--data-dir", dir)
	cmd.Env, cmd.ExtraFiles = []string{"LISTEN_FDS=2", "LISTEN_FDNAMES=http:client"}, files
	p := launchServer(t, cmd)
	require.Equal(t, addrs[0], p.ports.HTTP)
	require.Equal(t, addrs[1], p.ports.Client)
	require.Equal(t, cli.ExitOK, p.ask("produce", "t", "a").code)
	p.Signal(t, syscall.SIGTERM)
	require.Equal(t, cli.ExitOK, p.wait(t))
}

func TestServiceManagerThatCannotBeReachedIsAnError(t *testing.T) {
	t.Setenv("NOTIFY_SOCKET", "/nowhere/at/all")
	p := launch(t, nil, "server", "--data-dir", t.TempDir(), "--listen", "127.0.0.1:0")
	require.Equal(t, cli.ExitRuntime, p.wait(t))
	require.Contains(t, p.Stderr.String(), "NOTIFY_SOCKET")
}

func TestSIGHUPReloadsTheConfiguration(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "millrace.conf")
	write := func(text string) { require.NoError(t, os.WriteFile(file, []byte(text), 0o600)) }
	write("topic.partitions = 1\nauto_create = on\n")
	p := launchBroker(t, t.TempDir(), "--config", file)
	said := func(text string) {
		t.Helper()
		require.Eventually(t, func() bool { return strings.Contains(p.Stderr.String(), text) }, patience, look, text)
	}
	require.Equal(t, cli.ExitOK, p.ask("produce", "one", "x").code)

	write("topic.partitions = 3\nauto_create = two*\nstorage.parallel_syncs = 2\nlimits.connections = 7\nlog.level = debug\n")
	p.Signal(t, syscall.SIGHUP)
	said("auto_create: on → two*; topic.partitions: 1 → 3; limits.connections: 10000 → 7; log.level: info → debug")
	said("storage.parallel_syncs: 8 → 2")
	require.Equal(t, cli.ExitOK, p.ask("produce", "two", "x").code)
	require.Contains(t, p.ask("topics", "show", "two", "-o", "json").stdout, `"partition":2`)
	require.NotContains(t, p.ask("topics", "show", "one", "-o", "json").stdout, `"partition":2`, "what there is stays")
	require.Equal(t, cli.ExitNotFound, p.ask("produce", "three", "x").code)

	write("topic.partitions = none\nauto_crate = on\n")
	p.Signal(t, syscall.SIGHUP)
	said("configuration not reloaded")
	said("did you mean auto_create")
	told := func(line string) {
		t.Helper()
		require.Eventually(t, func() bool {
			_, body := askHTTP(t, p, "/metrics")
			return strings.Contains(body, "\n"+line+"\n")
		}, patience, look, line)
	}
	told("millrace_config_last_reload_successful 0")
	require.Equal(t, cli.ExitOK, p.ask("produce", "two-b", "x").code, "what held holds")
	require.Equal(t, cli.ExitNotFound, p.ask("produce", "three", "x").code)

	write("topic.partitions = 3\nauto_create = two*\nlimits.connections = 7\nlog.level = debug\n")
	p.Signal(t, syscall.SIGHUP)
	said("nothing changed")
	told("millrace_config_last_reload_successful 1")
}

// The broker logs to a file that JOURNAL_STREAM identifies as journald's.
func TestJournaldLinesHavePriorities(t *testing.T) {
	dir := t.TempDir()
	log, err := os.Create(filepath.Join(dir, "log"))
	require.NoError(t, err)
	defer log.Close()
	info, err := log.Stat()
	require.NoError(t, err)
	stat := info.Sys().(*syscall.Stat_t)
	for stream, priority := range map[string]string{fmt.Sprintf("%d:%d", stat.Dev, stat.Ino): "<6>", "1:2": ""} {
		require.NoError(t, log.Truncate(0))
		_, err := log.Seek(0, 0)
		require.NoError(t, err)
		cmd := exec.Command(system.Binary(t), "server", "--data-dir", filepath.Join(dir, "data"), "--listen", "127.0.0.1:0", "--http", "off")
		cmd.Env, cmd.Stderr = []string{"JOURNAL_STREAM=" + stream}, log
		system.StartServer(t, cmd).Ready(t).Stop(t)
		text, err := os.ReadFile(log.Name())
		require.NoError(t, err)
		require.Regexp(t, `(?m)^`+priority+`\{"time":"[^"]+","level":"INFO","msg":"ready"`, string(text))
	}
}
