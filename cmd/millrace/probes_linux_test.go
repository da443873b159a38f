package main

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv/freeport"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

func TestABrokerWithABrokenLogRevokesAndRecordsIt(t *testing.T) {
	t.Parallel()
	system.WithBrokenLogs(t, func(t *testing.T, log *os.File) {
		dir, password := t.TempDir(), filepath.Join(t.TempDir(), "password")
		require.NoError(t, os.WriteFile(password, []byte("a-long-password"), 0o600))
		for _, user := range []string{"ann", "bob"} {
			added := runLine(commands, nil, "user", "add", user, "--role", "admin", "--new-password", password, "--data-dir", dir)
			require.Equal(t, cli.ExitOK, added.code, added.stderr)
		}
		cmd := exec.Command(system.Binary(t), "server", "--data-dir", dir, "--auth", "on", "--log.level", "warn", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0")
		cmd.Stderr = log
		s := system.StartServer(t, cmd).Ready(t)
		as := func(user, line string) outcome {
			return runLine(commands, nil, append(strings.Fields(line), "-a", s.Client, "--user", user, "--password-file", password)...)
		}

		require.Equal(t, cli.ExitOK, as("bob", "produce t a").code)
		removed := as("ann", "user rm bob --yes")
		require.Equal(t, cli.ExitOK, removed.code, removed.stderr)
		require.Contains(t, as("bob", "produce t b").stderr, "UNAUTHENTICATED")
		awaitPage(t, s.HTTP, "/healthz", "the log does not accept lines")
		awaitPage(t, s.HTTP, "/metrics", "\nmillrace_log_blocked 1\n")
		code, _ := fetchPage(s.HTTP, "/readyz")
		require.Equal(t, http.StatusOK, code)
		require.Contains(t, as("ann", "debug log").stdout, "USER_DELETE")
		s.Stop(t)
		require.Equal(t, cli.ExitOK, runLine(commands, nil, "verify", dir).code)

		again := launchBroker(t, dir)
		system.Await(t, "the audit record", func() bool { return strings.Contains(again.Stderr.String(), `"what":"USER_DELETE","on":"bob"`) })
	})
}

func awaitPage(t *testing.T, addr, path, text string) {
	t.Helper()
	system.Await(t, path+" to say "+text, func() bool {
		_, page := fetchPage(addr, path)
		return strings.Contains(page, text)
	})
}

func TestWorkersAndBackupsOutliveABrokenLog(t *testing.T) {
	t.Parallel()
	system.WithBrokenLogs(t, func(t *testing.T, log *os.File) {
		dir := t.TempDir()
		p := launchBroker(t, dir)
		require.Equal(t, cli.ExitOK, p.ask("produce", "t", "a", "b", "c").code)
		var stream syscall.Stat_t
		require.NoError(t, syscall.Fstat(int(log.Fd()), &stream))
		start := func(args ...string) *system.Process {
			cmd := exec.Command(system.Binary(t), args...)
			cmd.Stdout, cmd.Stderr = log, log // as under systemd
			cmd.Env = append(cmd.Env, fmt.Sprintf("JOURNAL_STREAM=%d:%d", stream.Dev, stream.Ino))
			return system.Start(t, cmd)
		}
		metrics := freeport.Reserve(t)
		backup := start("backup", dir, "--follow", t.TempDir(), "--http", metrics)

		for _, mode := range []string{"--queue=q", "--group=g"} {
			done := filepath.Join(t.TempDir(), "done")
			job := "seq 100000 && seq 100000 >&2 && cat >>'" + done + "'"
			require.Zero(t, start("consume", "t", mode, "-a", p.ports.Client, "-n", "3", "--exec", job).Wait(t))
			handled, err := os.ReadFile(done)
			require.NoError(t, err)
			require.Equal(t, "abc", string(handled))
		}
		awaitPage(t, metrics, "/metrics", "\nmillrace_backup_log_blocked 1\n")
		backup.Stop(t)
	})
}

func TestCommandsThatCopyDataOutliveABrokenLog(t *testing.T) {
	t.Parallel()
	system.WithBrokenLogs(t, func(t *testing.T, log *os.File) {
		dir, files := t.TempDir(), t.TempDir()
		p := launchBroker(t, dir)
		require.Equal(t, cli.ExitOK, p.ask("produce", "t", "a", "b").code)
		start := func(args ...string) *system.Process {
			cmd := exec.Command(system.Binary(t), append(args, "--progress", "json")...)
			cmd.Dir, cmd.Stdin, cmd.Stderr = files, strings.NewReader("a\nb\n"), log
			cmd.Env = []string{"MILLRACE_ADDR=" + p.ports.Client}
			return system.Start(t, cmd)
		}
		require.Zero(t, start("backup", dir, "t.tar").Wait(t))

		refused := start("cluster", "backup", "cluster.tar") // the broker is standalone
		for _, command := range []*system.Process{
			start("produce", "produced"),
			start("replay", "t", "--into", "replayed"),
			start("topics", "restore", "t", "t.tar", "--as", "restored"),
			start("restore", "t.tar", "data"),
		} {
			require.Zero(t, command.Wait(t), command.Cmd.Args)
		}
		require.EqualValues(t, p.ask("cluster", "backup", filepath.Join(files, "cluster.tar")).code, refused.Wait(t))
		require.DirExists(t, filepath.Join(files, "data", "topics"))
		for _, topic := range []string{"produced", "replayed", "restored"} {
			require.Equal(t, "a\nb\n", p.ask("consume", topic, "--from", "start", "--to", "end").stdout, topic)
		}
	})
}

func TestOnlyANodeWithoutAMajorityIsNotReady(t *testing.T) {
	t.Parallel()
	dev := system.Dev(t, "--nodes", "3", "--data", t.TempDir())
	awaitStatus(t, dev.Clients(), "", inSync)
	node := dev.Nodes[0]
	health := func(flags ...string) cli.ExitCode {
		return runLine(commands, nil, append([]string{"health", "-a", node.Client}, flags...)...).code
	}
	status := func(path string) int {
		code, _ := fetchPage(node.HTTP, path)
		return code
	}

	require.NoError(t, syscall.Kill(dev.Nodes[1].PID, syscall.SIGKILL))
	awaitPage(t, node.HTTP, "/healthz", "cannot reach 1 of the other nodes")
	require.Equal(t, http.StatusOK, status("/readyz"))
	require.Equal(t, cli.ExitRuntime, health())
	require.Equal(t, cli.ExitOK, health("--ready"))

	require.NoError(t, syscall.Kill(dev.Nodes[2].PID, syscall.SIGSTOP))
	awaitPage(t, node.HTTP, "/readyz", "cannot reach a majority")
	require.Equal(t, http.StatusServiceUnavailable, status("/readyz"))
	require.Equal(t, http.StatusOK, status("/readyz?exclude=cluster"))
	require.Equal(t, http.StatusBadRequest, status("/readyz?exclude=clutser"))
	require.Equal(t, http.StatusOK, status("/livez"))
	require.Equal(t, cli.ExitRuntime, health("--ready"))

	require.NoError(t, syscall.Kill(dev.Nodes[2].PID, syscall.SIGCONT))
	system.Await(t, "readiness", func() bool { return status("/readyz") == http.StatusOK })
}
