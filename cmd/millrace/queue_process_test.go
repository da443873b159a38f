package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
)

// The worker continues after the broker is killed. Every message, including a delayed one, is finally printed and
// acked, and the counts add up.
func TestWorkerSurvivesAKilledBroker(t *testing.T) {
	t.Parallel()
	const total = 600
	dir := t.TempDir()
	p := launchBroker(t, dir)
	var lines strings.Builder
	for n := range total {
		fmt.Fprintf(&lines, "m%d\n", n)
	}
	produced := cli.Run(context.Background(), commands, []string{"produce", "t", "-", "-q"},
		cli.World{Env: []string{"MILLRACE_ADDR=" + p.ports.Client}, Stdin: strings.NewReader(lines.String()), Stdout: &strings.Builder{}, Stderr: &strings.Builder{}, Now: time.Now})
	require.Equal(t, cli.ExitOK, produced)
	require.Equal(t, cli.ExitOK, p.ask("produce", "t", "late", "--delay", "100ms").code)

	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	r := startLine(ctx, p.ports.Client, nil, "consume", "t", "--queue", "g")
	require.Eventually(t, func() bool { return strings.Count(r.Stdout.String(), "\n") > 20 }, patience, look)
	p.Signal(t, syscall.SIGKILL)
	p.wait(t)
	p = launchBrokerAt(t, p.ports.Client, dir)
	var got outcome
	require.Eventually(t, func() bool {
		got = p.ask("subs", "show", "t", "g", "-o", "json")
		return strings.HasPrefix(got.stdout, fmt.Sprintf(`{"accepted":%d,"ready":0,"leased":0,"retrying":0,"acked":%d,"dead":0,"expired":0,`, total+1, total+1))
	}, patience, look, "%s", got.stdout)
	cancel()
	require.Equal(t, cli.ExitOK, <-r.code, r.Stderr.String())
	printed := map[string]bool{}
	for line := range strings.Lines(r.Stdout.String()) {
		printed[strings.TrimSpace(line)] = true
	}
	require.Len(t, printed, total+1)
	require.True(t, printed["late"])
	require.Equal(t, 1, strings.Count(r.Stderr.String(), "connection to "+p.ports.Client+" lost"), r.Stderr.String())
}

// A terminated worker lets its commands finish, and releases unstarted messages at once without counting an attempt.
func TestTerminatedWorkerLetsItsCommandFinish(t *testing.T) {
	t.Parallel()
	p := launchBroker(t, t.TempDir())
	for range 3 {
		require.Equal(t, cli.ExitOK, p.ask("produce", "t", "m").code)
	}
	flag := t.TempDir() + "/go"
	worker := launch(t, nil, "consume", "t", "--queue", "g", "-a", p.ports.Client, "--exec", "echo begun >&2; until test -e "+flag+"; do :; done")
	require.Eventually(t, func() bool { return strings.Contains(worker.Stderr.String(), "begun") }, patience, look)
	worker.Signal(t, syscall.SIGTERM)
	require.Eventually(t, func() bool {
		return strings.Contains(p.ask("peek", "t", "--queue", "g", "-o", "csv").stdout, "t/0@1,ready,0")
	}, patience, look)
	require.False(t, worker.Exited())
	require.Eventually(t, func() bool {
		return strings.Contains(worker.Stderr.String(), "waiting for 1 command; press Ctrl-C again to abort")
	}, patience, look)
	require.NoError(t, os.WriteFile(flag, nil, 0o600))
	require.Equal(t, cli.ExitOK, worker.wait(t), worker.Stderr.String())
	require.Contains(t, worker.Stderr.String(), "1 message acked, 0 dead, 0 failed attempts")
	out := p.ask("subs", "show", "t", "g", "-o", "json").stdout
	require.Contains(t, out, `{"accepted":3,"ready":2,"leased":0,"retrying":0,"acked":1,`)
}

// A message that kills its worker process each time costs its attempts and nothing else.
func TestMessageThatKillsItsWorkerIsDeadLettered(t *testing.T) {
	t.Parallel()
	p := launchBroker(t, t.TempDir())
	for _, line := range []string{"topics create jobs", "subs create jobs w --backoff-min 0s --max-attempts 3", "subs create jobs other", "produce jobs a poison b c"} {
		require.Equal(t, cli.ExitOK, p.ask(strings.Fields(line)...).code, line)
	}
	for range 3 {
		worker := launch(t, nil, "consume", "jobs", "--queue", "w", "-a", p.ports.Client, "--exec", `test "$(cat)" != poison || kill -9 $PPID`)
		require.Equal(t, cli.ExitCode(-1), worker.wait(t), worker.Stderr.String())
	}
	var got outcome
	require.Eventually(t, func() bool {
		got = p.ask("subs", "show", "jobs", "w", "-o", "json")
		return strings.HasPrefix(got.stdout, `{"accepted":4,"ready":0,"leased":0,"retrying":0,"acked":3,"dead":1,"expired":0,`)
	}, patience, look)
	require.Contains(t, p.ask("subs", "show", "jobs", "other", "-o", "json").stdout, `{"accepted":4,"ready":4,`)
	letters := p.ask("dlq", "ls", "jobs", "-o", "csv").stdout
	require.Contains(t, letters, "jobs.dlq/0@0,jobs/0@1,w,3,")
	require.Contains(t, letters, "max-attempts")
}

// A worker suspended beyond its lease loses only that message and continues, even if the command exits just as the loss
// is detected.
func TestWorkerContinuesAfterALostLease(t *testing.T) {
	t.Parallel()
	p := launchBroker(t, t.TempDir())
	for _, line := range []string{"topics create t", "subs create t w --visibility 100ms --backoff-min 0s --max-attempts 0", "produce t a b c d e f g h"} {
		require.Equal(t, cli.ExitOK, p.ask(strings.Fields(line)...).code, line)
	}
	worker := launch(t, nil, "consume", "t", "--queue", "w", "-a", p.ports.Client, "-n", "8",
		"--exec", `test $MILLRACE_ATTEMPT != 1 || { kill -STOP $PPID; (sleep 0.3; kill -CONT $PPID) > /dev/null 2>&1 & }`)
	require.Equal(t, cli.ExitOK, worker.wait(t), worker.Stderr.String())
	require.Contains(t, p.ask("subs", "show", "t", "w", "-o", "json").stdout, `{"accepted":8,"ready":0,"leased":0,"retrying":0,"acked":8,`)
}
