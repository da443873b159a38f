package main

import (
	"io"
	"os"
	"os/exec"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// crashExitCode is that of the Go runtime, which handles SIGABRT like a panic.
const crashExitCode = 2

func serveWithBrokenLog(t *testing.T, log *os.File) (s *system.Server, crash func()) {
	cmd := exec.Command(system.Binary(t), "server", "--data-dir", t.TempDir(), "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0")
	cmd.Stderr = log
	s = system.StartServer(t, cmd).Ready(t)
	awaitPage(t, s.HTTP, "/metrics", "\nmillrace_log_blocked 1\n")
	return s, func() {
		require.NoError(t, cmd.Process.Signal(syscall.SIGABRT))
		require.Equal(t, crashExitCode, s.Wait(t))
	}
}

func TestACrashDoesNotWaitForABrokenLog(t *testing.T) {
	t.Parallel()
	system.WithBrokenLogs(t, func(t *testing.T, log *os.File) {
		_, crash := serveWithBrokenLog(t, log)
		crash()
	})
}

func TestALogThatWorksAgainGetsTheReportOfACrash(t *testing.T) {
	t.Parallel()
	reader, log := system.FullPipe(t)
	s, crash := serveWithBrokenLog(t, log)
	require.NoError(t, log.Close())

	logged := make(chan []byte, 1)
	go func() {
		text, _ := io.ReadAll(reader) // the assertion shows what is missing
		logged <- text
	}()
	awaitPage(t, s.HTTP, "/metrics", "\nmillrace_log_blocked 0\n")
	crash()
	require.Contains(t, string(<-logged), "SIGABRT")
}

func TestJobsAreNotAckedWithoutTheirOutputInAPipeline(t *testing.T) {
	t.Parallel()
	p := launchBroker(t, t.TempDir())
	require.Equal(t, cli.ExitOK, p.ask("produce", "t", "a", "b", "c").code)
	reader, pipe, err := os.Pipe()
	require.NoError(t, err)
	defer pipe.Close()
	require.NoError(t, reader.Close())

	cmd := exec.Command(system.Binary(t), "consume", "t", "--queue", "q", "-a", p.ports.Client, "-n", "3", "--exec", "cat")
	cmd.Stdout, cmd.Stderr = pipe, pipe // as in 2>&1 | head
	require.NotZero(t, system.Start(t, cmd).Wait(t))

	left := p.ask("consume", "t", "--queue", "q", "-n", "3", "--exec", "cat")
	require.ElementsMatch(t, []byte("abc"), []byte(left.stdout), left.stderr)
}
