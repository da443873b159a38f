package main

import (
	"bytes"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

func TestAClosedPipeCostsUnstartedMessagesNoAttempt(t *testing.T) {
	t.Parallel()
	p := launchBroker(t, t.TempDir())
	for _, line := range []string{"topics create t -p 2", "subs create t print --backoff-min 1h --backoff-max 1h", "subs create t exec --max-attempts 1", "produce t a b c d e f g h"} {
		require.Equal(t, cli.ExitOK, p.ask(strings.Fields(line)...).code, line)
	}
	consume := func(args ...string) (syscall.WaitStatus, string) {
		syscall.ForkLock.RLock() // a process that another test forks meanwhile would hold the read end until its exec
		r, w, err := os.Pipe()
		if err == nil {
			err = r.Close()
		}
		syscall.ForkLock.RUnlock()
		require.NoError(t, err)
		defer w.Close()
		var stderr bytes.Buffer
		cmd := exec.CommandContext(t.Context(), system.Binary(t), append([]string{"consume", "t", "-a", p.ports.Client, "-n", "8"}, args...)...)
		cmd.Env, cmd.Stdout, cmd.Stderr = []string{"PATH=" + os.Getenv("PATH")}, w, &stderr
		require.Error(t, cmd.Run())
		return cmd.ProcessState.Sys().(syscall.WaitStatus), stderr.String()
	}

	status, stderr := consume("--queue", "print", "--auto-ack")
	require.Equal(t, syscall.SIGPIPE, status.Signal(), stderr)
	require.Contains(t, p.ask("subs", "show", "t", "print", "-o", "json").stdout, `{"accepted":8,"ready":8,"leased":0,"retrying":0,`)

	_, stderr = consume("--queue", "exec", "--exec", "echo done")
	require.Contains(t, stderr, "the output of the commands is closed")
	require.Contains(t, p.ask("subs", "show", "t", "exec", "-o", "json").stdout, `{"accepted":8,"ready":7,"leased":0,`)
}

// pipeKinds make the two ends of each kind of output that a program can read from.
var pipeKinds = map[string]func(fds []int) error{
	"pipe": func(fds []int) error { return syscall.Pipe2(fds, syscall.O_CLOEXEC) },
	"socket": func(fds []int) error {
		pair, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
		copy(fds, pair[:])
		return err
	},
}

func TestOnlyWhatTheProgramHasReadIsAckedOrCommitted(t *testing.T) {
	t.Parallel()
	p := launchBroker(t, t.TempDir())
	require.Equal(t, cli.ExitOK, p.ask("produce", "t", "a", "b", "c", "d", "e", "f").code)
	for kind, open := range pipeKinds {
		for _, mode := range []string{"--queue", "--group"} {
			for _, end := range []string{"close", "stop"} {
				name := kind + mode + "-" + end
				fds := make([]int, 2)
				require.NoError(t, open(fds))
				r, w := os.NewFile(uintptr(fds[0]), "r"), os.NewFile(uintptr(fds[1]), "w")
				cmd := exec.CommandContext(t.Context(), system.Binary(t), "consume", "t", "-a", p.ports.Client, mode, name, "--auto-ack")
				cmd.Env, cmd.Stdout = []string{"PATH=" + os.Getenv("PATH")}, w
				require.NoError(t, cmd.Start())
				require.NoError(t, w.Close())

				// The program has a large buffer, as most do, and gives up when the third message is waiting.
				buffer := make([]byte, 4096)
				for _, want := range []string{"a\n", "b\n"} {
					n, err := r.Read(buffer)
					require.NoError(t, err, name)
					require.Equal(t, want, string(buffer[:n]), name)
				}
				require.Eventually(t, func() bool {
					unread, err := unix.IoctlGetUint32(fds[0], unix.TIOCINQ)
					return err == nil && unread > 0
				}, patience, look, name)
				if end == "close" {
					require.NoError(t, r.Close())
					require.Error(t, cmd.Wait(), name)
				} else {
					require.NoError(t, cmd.Process.Signal(syscall.SIGTERM))
					require.NoError(t, cmd.Wait(), name)
					require.NoError(t, r.Close())
				}

				rest := p.ask("consume", "t", mode, name, "-n", "4")
				require.ElementsMatch(t, []string{"c", "d", "e", "f"}, strings.Fields(rest.stdout), "%s: %s", name, rest.stderr)
			}
		}
	}
}

func TestAPipeOrAClosedOutputSettlesNothingByDefault(t *testing.T) {
	t.Parallel()
	p := launchBroker(t, t.TempDir())
	require.Equal(t, cli.ExitOK, p.ask("produce", "t", "a", "b").code)
	for _, mode := range []string{"--queue", "--group"} {
		for _, output := range []string{"| cat", "-n 2 | cat | false", ">&-", "> /dev/null"} {
			script := `"$0" consume t -a "$1" "$2" name --idle 1s ` + output
			printed, _ := exec.CommandContext(t.Context(), "sh", "-c", script, system.Binary(t), p.ports.Client, mode).CombinedOutput()
			require.Contains(t, string(printed), "--exec CMD", "%s %s", mode, output)
		}
		require.Equal(t, "a\nb\n", p.ask("consume", "t", mode, "name", "-n", "2").stdout, mode)
	}
}

func TestACommandIsKilledAfterTheExecLimit(t *testing.T) {
	t.Parallel()
	p := launchBroker(t, t.TempDir())
	for _, line := range []string{"subs create t w --visibility 200ms --max-attempts 1", "produce t a"} {
		require.Equal(t, cli.ExitOK, p.ask(strings.Fields(line)...).code, line)
	}
	worker := launch(t, nil, "consume", "t", "--queue", "w", "-a", p.ports.Client, "--exec-limit", "200ms", "--exec", "sleep 600")
	require.Eventually(t, func() bool {
		return strings.Contains(p.ask("subs", "show", "t", "w", "-o", "json").stdout, `"dead":1,`)
	}, patience, look)
	worker.Signal(t, syscall.SIGTERM)
	require.Equal(t, cli.ExitOK, worker.wait(t), worker.Stderr.String())
}
