package main

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
)

// processEnded reports whether a process is gone or a zombie.
func processEnded(pid int) bool {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	return err != nil || strings.Contains(string(status), "State:\tZ")
}

func TestStoppingAnExecWorker(t *testing.T) {
	t.Parallel()
	p := launchBroker(t, t.TempDir())
	// Each script prints the ID of a process that must end with the worker.
	const (
		sleeps = `echo $$; exec sleep 600`
		// The child has its own process group and ignores SIGTERM. Its parent handles no signal, so its status names the
		// first one that was sent, however late it is scheduled.
		stubborn = `timeout 600 sh -c 'trap "" TERM; echo $$; exec sleep 600' & exec sleep 600`
		ready    = `"ready":1,"leased":0,"retrying":0,"acked":0,"dead":0,`
		acked    = `"ready":0,"leased":0,"retrying":0,"acked":1,"dead":0,`
	)
	type stopFunc func(t *testing.T, worker *process, pid int)
	term := func(t *testing.T, worker *process, _ int) { worker.Signal(t, syscall.SIGTERM) }
	drain := func(t *testing.T, worker *process) {
		worker.Signal(t, syscall.SIGTERM)
		require.Eventually(t, func() bool { return strings.Contains(worker.Stderr.String(), "waiting for 1 command") }, patience, look)
	}
	twice := func(t *testing.T, worker *process, _ int) {
		drain(t, worker)
		worker.Signal(t, syscall.SIGINT)
	}
	kill := func(t *testing.T, worker *process, _ int) { worker.Signal(t, syscall.SIGKILL) }
	for name, c := range map[string]struct {
		flags, script string
		stop          stopFunc
		code          cli.ExitCode
		said, counts  string
	}{
		"both": {"--queue q", `trap 'exit 1' TERM; echo $$; sleep 600 & wait`, func(t *testing.T, worker *process, pid int) {
			drain(t, worker)
			require.NoError(t, syscall.Kill(pid, syscall.SIGTERM))
		}, cli.ExitCutShort, "exit 1 → released", ready},
		"drain":        {"--queue q --drain-timeout 1ms", sleeps, term, cli.ExitCutShort, "signal: terminated", ready},
		"late-success": {"--queue q --drain-timeout 1ms", `trap 'exit 0' TERM; sh -c '` + sleeps + `' & wait`, term, cli.ExitOK, "1 message acked", acked},
		"abort":        {"--queue q --drain-timeout 0", stubborn, twice, cli.ExitCutShort, "signal: terminated", ready},
		"killed":       {"--queue q", stubborn, kill, -1, "", ""},
		"left-behind":  {"--queue q -n 1", `sleep 600 >&- 2>&- & echo $!`, func(*testing.T, *process, int) {}, cli.ExitOK, "", acked},
		"group-drain":  {"-g g --drain-timeout 1ms", sleeps, term, cli.ExitCutShort, "does not advance past it", ready},
		"group-killed": {"-g g", sleeps, kill, -1, "", ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			require.Equal(t, cli.ExitOK, p.ask("subs", "create", name, "q", "--max-attempts", "1").code)
			require.Equal(t, cli.ExitOK, p.ask("produce", name, "job").code)
			worker := launch(t, nil, append([]string{"consume", name, "-a", p.ports.Client, "--exec", c.script}, strings.Fields(c.flags)...)...)
			require.Eventually(t, func() bool { return strings.HasSuffix(worker.Stdout.String(), "\n") }, patience, look)
			pid, err := strconv.Atoi(strings.TrimSpace(worker.Stdout.String()))
			require.NoError(t, err)
			c.stop(t, worker, pid)
			require.Equal(t, c.code, worker.wait(t), worker.Stderr.String())
			require.Contains(t, worker.Stderr.String(), c.said)
			require.Eventually(t, func() bool { return processEnded(pid) }, patience, look)
			require.Contains(t, p.ask("subs", "show", name, "q", "-o", "json").stdout, c.counts)
		})
	}
}
