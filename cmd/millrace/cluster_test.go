package main

import (
	"encoding/json"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/test/testenv/soak"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// awaitStatus asks for the status of a cluster until accept accepts it.
func awaitStatus(t *testing.T, addr, topic string, accept func(*adminwire.Status) bool) (s adminwire.Status) {
	t.Helper()
	require.Eventually(t, func() bool {
		r := runLine(commands, nil, strings.Fields("cluster status -o json -a "+addr+" "+topic)...)
		s = adminwire.Status{}
		return json.Unmarshal([]byte(r.stdout), &s) == nil && accept(&s)
	}, system.Patience, 10*time.Millisecond)
	return s
}

func inSync(s *adminwire.Status) bool {
	return s.Metadata.Leader != "" && s.WithoutLeader+s.UnderReplicated == 0 &&
		!slices.ContainsFunc(s.Metadata.Replicas, func(r adminwire.Replica) bool { return !r.State.Current() || r.Client == "" })
}

func fetchPage(addr, path string) (int, string) {
	response, err := http.Get("http://" + addr + path)
	if err != nil {
		return 0, err.Error()
	}
	defer response.Body.Close()
	body, _ := io.ReadAll(response.Body)
	return response.StatusCode, string(body)
}

func TestBenchSurvivesAKillOfTheLeader(t *testing.T) {
	t.Parallel()
	program, dev := system.Binary(t), system.Dev(t, "--nodes", "3", "--data", t.TempDir())
	all := dev.Clients()
	awaitStatus(t, all, "", inSync)

	// The rate makes the run last two seconds, so that the kill falls into it.
	messages, rate := "100k", "50000"
	if soak.Enabled() {
		messages, rate = "1M", "500000"
	}
	bench := system.Start(t, exec.Command(program, "bench", "e2e", "-n", messages, "--rate", rate, "--verify", "--topic", "e2e", "--addr", all))
	before := awaitStatus(t, all, "e2e", func(s *adminwire.Status) bool { return s.Partitions[0].Commit > 200 && inSync(s) }).Partitions[0]
	leader := slices.Index(strings.Split(all, ","), before.Leader)
	require.NoError(t, syscall.Kill(dev.Nodes[leader].PID, syscall.SIGKILL))
	require.Zero(t, bench.Wait(t), "%s\n%s\n%s", &bench.Stdout, &bench.Stderr, &dev.Stderr)
	require.Contains(t, bench.Stdout.String(), "0 lost, 0 duplicated, 0 reordered, 0 altered")
	awaitStatus(t, all, "e2e", func(s *adminwire.Status) bool { return s.Partitions[0].Term > before.Term && s.UnderReplicated == 1 })

	survivor := dev.Nodes[(leader+1)%3].HTTP
	code, text := fetchPage(survivor, "/restartz")
	require.Equal(t, http.StatusServiceUnavailable, code, text)
	code, text = fetchPage(survivor, "/readyz")
	require.Equal(t, http.StatusOK, code, text)
	_, text = fetchPage(survivor, "/metrics")
	require.Contains(t, text, "\nmillrace_cluster_nodes 3\n")
	_, text = fetchPage(survivor, "/healthz")
	require.Contains(t, text, "of the other nodes")

	dev.Stop(t)
	require.Contains(t, dev.Stderr.String(), "To start it again")
	require.NoFileExists(t, dev.PortFile)
}

func TestStandaloneBrokerGrowsToThreeNodes(t *testing.T) {
	t.Parallel()
	program, dir := system.Binary(t), t.TempDir()
	secret := filepath.Join(dir, "secret")
	require.NoError(t, os.WriteFile(secret, []byte("sixteen bytes or more\n"), 0o600))
	serve := func(name string, more ...string) *system.Server {
		return system.StartServer(t, exec.Command(program, append([]string{"server", "--data-dir", filepath.Join(dir, name),
			"--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--cluster.secret_file", secret}, more...)...))
	}
	must := func(args ...string) string {
		r := runLine(commands, nil, args...)
		require.Zero(t, r.code, r.stderr)
		return r.stdout
	}
	a := serve("a").Ready(t)
	must("produce", "-a", a.Client, "orders", "before")
	a.Kill()
	require.Contains(t, must("cluster", "init", "--data-dir", filepath.Join(dir, "a")), "with 1 topic")

	alone := serve("a")
	require.EqualValues(t, cli.ExitConfig, alone.Wait(t))
	require.Contains(t, alone.Stderr.String(), "--peer")

	a = serve("a", "--peer", "127.0.0.1:0").Ready(t)
	stranger := serve("other-auth", "--peer", "127.0.0.1:0", "--join", a.Peer, "--auth", "on")
	require.NotZero(t, stranger.Wait(t))
	require.Contains(t, stranger.Stderr.String(), "all nodes need the same")
	b := serve("b", "--peer", "127.0.0.1:0", "--join", a.Peer).Ready(t)
	serve("c", "--peer", "127.0.0.1:0", "--join", b.Peer).Ready(t)
	awaitStatus(t, b.Client, "orders", func(s *adminwire.Status) bool { return inSync(s) && len(s.Partitions[0].Replicas) == 3 })
	require.Eventually(t, func() bool {
		code, _ := fetchPage(a.HTTP, "/restartz")
		return code == http.StatusOK
	}, system.Patience, 10*time.Millisecond)

	a.Stop(t)
	must("produce", "-a", b.Client, "orders", "after")
	require.Equal(t, "before\nafter\n", must("consume", "-a", b.Client, "orders", "--from", "start", "-n", "2"))
	require.Zero(t, runLine(commands, nil, "verify", filepath.Join(dir, "a")).code)
}
