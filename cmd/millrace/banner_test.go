package main

import (
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
)

func TestBannerReportsRecovery(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	p := launchBroker(t, dir)
	require.Equal(t, cli.ExitOK, p.ask("produce", "t", "a").code)
	p.Signal(t, syscall.SIGKILL)
	p.wait(t)
	p = launchDev(t, "--data", dir)
	banner := p.Stderr.String()
	require.Regexp(t, `(?m)^  data +`+dir+`, .*1 topic, 1 partition$`, banner)
	require.Regexp(t, `(?m)^  recovery +t/0: scanned 1 frame, \d+ bytes`, banner)
	require.Regexp(t, `(?m)^  durability durable: .*power loss$`, banner)
	require.Regexp(t, `(?m)^  clients +`+p.ports.Client, banner)
	require.Regexp(t, `(?m)^  limits +open files \d+, GOMAXPROCS \d+, memory limit ([\d.]+ [MGT]iB|none)$`, banner)
	require.Equal(t, cli.ExitOK, p.ask("produce", "t", "b").code)
	p.Signal(t, syscall.SIGTERM)
	require.Equal(t, cli.ExitOK, p.wait(t))

	p = launchDev(t, "--data", dir)
	require.Contains(t, p.Stderr.String(), "clean stop")
}
