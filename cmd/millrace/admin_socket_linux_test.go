package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// launchSecured starts a broker that requires TLS, a client certificate and a login.
func launchSecured(t *testing.T, dir string) *process {
	if _, err := os.Stat(filepath.Join(dir, "ACCESS")); err != nil {
		got := runLine(commands, nil, "user", "add", "admin", "--role", "admin", "--new-password", writeSecret(t, "password", "s3cret"), "--data-dir", dir)
		require.Equal(t, cli.ExitOK, got.code, got.stderr)
	}
	cert, key := selfSigned(t, "broker")
	return launchBroker(t, dir, "--auth", "on", "--tls.cert", cert, "--tls.key", key, "--tls.client_ca", cert)
}

func TestCommandsOnANodeNeedNoFlags(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), strings.Repeat("long", 30)) // more than a socket's address holds
	socket := filepath.Join(dir, netutil.AdminSocket)
	crashed := launchSecured(t, dir)
	crashed.Signal(t, syscall.SIGKILL)
	crashed.wait(t)
	p := launchSecured(t, dir)
	info, err := os.Stat(socket)
	require.NoError(t, err)
	require.Equal(t, os.ModeSocket|0o600, info.Mode())

	inPod := []string{"MILLRACE_STORAGE_DATA_DIR=" + dir}
	onMachine := []string{"MILLRACE_CONFIG=" + writeSecret(t, "millrace.conf", "a mistake\r\nstorage.data_dir = \""+dir+"\"\r\n")}
	succeed := func(env []string, line ...string) string {
		got := runLine(commands, env, line...)
		require.Equal(t, cli.ExitOK, got.code, "%s: %s", line, got.stderr)
		return got.stdout
	}
	for _, env := range [][]string{inPod, onMachine} {
		succeed(env, "health")
		succeed(env, "reload")
		succeed(env, "produce", "orders", "x")
	}
	require.Equal(t, "x\nx\n", succeed(inPod, "consume", "orders", "--from", "start", "-n", "2"))
	succeed(inPod, "user", "add", "shop")

	// No user owns the schedule, so it fires although "local:uid=N" does not exist.
	succeed(inPod, "topics", "create", "ticks")
	succeed(inPod, "cron", "set", "ticks", "tick", "@every 1s", "tock")
	require.Equal(t, "tock\n", succeed(inPod, "consume", "ticks", "--from", "start", "-n", "1", "--follow"))

	// An address is taken literally, even if it is this node's.
	require.Contains(t, runLine(commands, inPod, "health", "--addr", p.ports.Client).stderr, "A broker with TLS")
	require.Contains(t, runLine(commands, append(inPod, "MILLRACE_ADDR="+p.ports.Client), "health").stderr, "A broker with TLS")

	p.Signal(t, syscall.SIGTERM)
	require.Equal(t, cli.ExitOK, p.wait(t), p.Stderr.String())
	require.NoFileExists(t, socket)
	user := "local:uid=" + strconv.Itoa(os.Geteuid())
	require.Regexp(t, user+`.*pid \d+.*admin socket`, p.Stderr.String())
	require.Regexp(t, user+`.*USER_`, p.Stderr.String())
}

func TestAdminSocketRefusesOtherUsers(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("only root can run a command as another user")
	}
	dir, err := os.MkdirTemp("", "millrace") // t.TempDir is inside a directory that others cannot search
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(dir)) })
	p := launchSecured(t, dir)
	program, err := os.ReadFile(system.Binary(t))
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "program"), program, 0o755))
	require.NoError(t, os.Chmod(dir, 0o755))

	require.NoError(t, os.Chmod(filepath.Join(dir, netutil.AdminSocket), 0o666))
	cmd := exec.Command(filepath.Join(dir, "program"), "user", "add", "intruder", "--timeout", "1s")
	cmd.Env = []string{"MILLRACE_STORAGE_DATA_DIR=" + dir, "HOME=" + dir, "XDG_CONFIG_HOME=" + dir}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 12345, Gid: 12345}}
	other := system.Start(t, cmd)
	require.NotZero(t, other.Wait(t))
	require.Contains(t, other.Stderr.String(), "127.0.0.1:7654", "it did not get as far as connecting")
	system.Await(t, "the audit record", func() bool { return strings.Contains(p.Stderr.String(), "neither root nor the broker's user") })
	require.NotContains(t, p.Stderr.String(), "intruder")
}
