package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/topics"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/freeport"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

const (
	patience = system.Patience
	look     = system.Poll

	anyHTTPPort = "MILLRACE_LISTEN_HTTP=127.0.0.1:0" // brokers of tests run side by side
)

// process is a running millrace program.
type process struct {
	*system.Process
	ports system.Ports // of a broker
}

// launch starts the program; it is killed at the end of the test.
func launch(t *testing.T, stdin io.Reader, args ...string) *process {
	t.Helper()
	cmd := exec.Command(system.Binary(t), args...)
	cmd.Stdin = stdin
	cmd.Env = []string{anyHTTPPort}
	return &process{Process: system.Start(t, cmd)}
}

// launchBroker starts a broker and waits until it is ready.
func launchBroker(t *testing.T, dir string, args ...string) *process {
	t.Helper()
	return launchBrokerAt(t, freeport.Reserve(t), dir, args...)
}

func launchBrokerAt(t *testing.T, addr, dir string, args ...string) *process {
	t.Helper()
	return launchServer(t, exec.Command(system.Binary(t), append([]string{"server", "--data-dir", dir, "--listen", addr}, args...)...))
}

func launchDev(t *testing.T, args ...string) *process {
	t.Helper()
	return launchServer(t, exec.Command(system.Binary(t), append([]string{"dev", "--listen", "127.0.0.1:0"}, args...)...))
}

// launchServer returns once the broker listens and its start-up output has arrived.
func launchServer(t *testing.T, cmd *exec.Cmd) *process {
	t.Helper()
	cmd.Env = append(cmd.Env, anyHTTPPort)
	s := system.StartServer(t, cmd).Ready(t)
	system.Await(t, "the log", func() bool { return strings.Contains(s.Stderr.String(), "ready") })
	return &process{s.Process, s.Ports}
}

// wait returns the exit code.
func (p *process) wait(t *testing.T) cli.ExitCode {
	t.Helper()
	return cli.ExitCode(p.Wait(t))
}

// ask runs a command line in this process against the broker.
func (p *process) ask(args ...string) outcome {
	return runLine(commands, []string{"MILLRACE_ADDR=" + p.ports.Client}, args...)
}

func TestTerminatedBrokerExitsCleanly(t *testing.T) {
	t.Parallel()
	for _, s := range []os.Signal{syscall.SIGTERM, os.Interrupt} {
		dir := t.TempDir()
		p := launchBroker(t, dir)
		require.Equal(t, cli.ExitOK, p.ask("produce", "t", "a").code)
		p.Signal(t, s)
		require.Equal(t, cli.ExitOK, p.wait(t), p.Stderr.String())
		require.Equal(t, cli.ExitUnreachable, p.ask("health").code)
		again := launchBroker(t, dir)
		require.Contains(t, again.Stderr.String(), `"clean":true`)
		require.Equal(t, "a\n", again.ask("consume", "t").stdout)
	}
}

func TestPortFileExistsWhileClientsCanConnect(t *testing.T) {
	t.Parallel()
	dir, file := t.TempDir(), filepath.Join(t.TempDir(), "ports")
	require.NoError(t, os.WriteFile(file, []byte(`{"client":"127.0.0.1:1","pid":1}`), 0o600)) // of an earlier run
	p := launch(t, nil, "server", "--data-dir", dir, "--listen", "127.0.0.1:0", "--port-file", file)
	require.Eventually(t, func() bool {
		text, err := os.ReadFile(file)
		return err == nil && strings.Contains(string(text), strconv.Itoa(p.Cmd.Process.Pid))
	}, patience, look)
	p.ReadPorts(t, file, &p.ports)
	require.Equal(t, p.Cmd.Process.Pid, p.ports.PID)
	require.Equal(t, cli.ExitOK, p.ask("health").code)
	left, err := filepath.Glob(filepath.Join(filepath.Dir(file), "*"))
	require.NoError(t, err)
	require.Equal(t, []string{file}, left)
	p.Signal(t, syscall.SIGTERM)
	require.Equal(t, cli.ExitOK, p.wait(t))
	require.NoFileExists(t, file)
}

// Reported elsewhere (materialize#6383): two processes share one data directory.
func TestSecondBrokerReportsTheLockHolder(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	first := launchBroker(t, dir)
	second := launch(t, nil, "server", "--data-dir", dir, "--listen", "127.0.0.1:0")
	require.Equal(t, cli.ExitRuntime, second.wait(t))
	host, err := os.Hostname()
	require.NoError(t, err)
	require.Contains(t, second.Stderr.String(), fmt.Sprintf("pid %d on %s", first.Cmd.Process.Pid, host))
	require.Contains(t, second.Stderr.String(), dir)
	require.Equal(t, cli.ExitOK, first.ask("health").code)
}

func TestPortInUseFailsAndLeavesDataClean(t *testing.T) {
	t.Parallel()
	first, dir := launchBroker(t, t.TempDir()), t.TempDir()
	second := launch(t, nil, "server", "--data-dir", dir, "--listen", first.ports.Client)
	require.Equal(t, cli.ExitRuntime, second.wait(t))
	require.Contains(t, second.Stderr.String(), "listen.client: "+first.ports.Client+" is taken")
	require.Contains(t, second.Stderr.String(), "--listen")
	require.Contains(t, second.Stderr.String(), "address already in use")
	require.Contains(t, launchBroker(t, dir).Stderr.String(), `"clean":true`)
}

func TestCheckConfigListsEveryProblemAndOpensNothing(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file := filepath.Join(dir, "m.conf")
	require.NoError(t, os.WriteFile(file, []byte("topic.segment_bytes = 1GBB\nstorage.fsync = 1\n"), 0o600))
	p := launch(t, nil, "server", "--check-config", "--config", file, "--listen", ":99999", "--data-dir", filepath.Join(dir, "data"))
	require.Equal(t, cli.ExitConfig, p.wait(t))
	for _, want := range []string{"m.conf:1", "m.conf:2", "flag --listen", "3 problems"} {
		require.Contains(t, p.Stderr.String(), want)
	}
	p = launch(t, nil, "server", "--config", file)
	require.Equal(t, cli.ExitConfig, p.wait(t))

	p = launch(t, nil, "server", "--check-config", "--data-dir", filepath.Join(dir, "data"))
	require.Equal(t, cli.ExitOK, p.wait(t))
	require.NoDirExists(t, filepath.Join(dir, "data"))

	p = launch(t, nil, "server", "--check-config", "--data-dir", filepath.Join(file, "data"))
	require.Equal(t, cli.ExitConfig, p.wait(t))
	for _, want := range []string{"is not a directory", "1 problem"} {
		require.Contains(t, p.Stderr.String(), want)
	}

	cert, key := selfSigned(t, "broker")
	_, other := selfSigned(t, "other")
	for _, files := range [][]string{{cert, other}, {cert, filepath.Join(dir, "none.pem")}} {
		p = launch(t, nil, "server", "--check-config", "--data-dir", filepath.Join(dir, "data"), "--tls.cert", files[0], "--tls.key", files[1])
		require.Equal(t, cli.ExitConfig, p.wait(t))
		require.Contains(t, p.Stderr.String(), files[1])
	}
	p = launch(t, nil, "server", "--check-config", "--data-dir", filepath.Join(dir, "data"), "--tls.cert", cert, "--tls.key", key)
	require.Equal(t, cli.ExitOK, p.wait(t))
}

func TestDevRemovesItsDataByDefault(t *testing.T) {
	t.Parallel()
	p := launchDev(t)
	require.Equal(t, cli.ExitOK, p.ask("produce", "hello", "world").code)
	require.Contains(t, p.Stderr.String(), "millrace consume -a "+p.ports.Client+" hello --from start -n 1")
	_, rest, ok := strings.Cut(p.Stderr.String(), "data       ")
	require.True(t, ok, p.Stderr.String())
	data, _, _ := strings.Cut(rest, " ")
	require.DirExists(t, data)
	p.Signal(t, os.Interrupt)
	require.Equal(t, cli.ExitOK, p.wait(t), p.Stderr.String())
	require.NoDirExists(t, data)

	kept := filepath.Join(t.TempDir(), "kept")
	for _, flags := range [][]string{{"--data", kept}, {"--data-dir", kept}} {
		p = launchDev(t, flags...)
		require.Equal(t, cli.ExitOK, p.ask("produce", "t", "a").code)
		p.Signal(t, syscall.SIGTERM)
		require.Equal(t, cli.ExitOK, p.wait(t))
	}
	require.Contains(t, runLine(commands, nil, "verify", kept).stdout, "2 records")
}

// lineFeed is standard input that gives numbered lines until it is stopped.
type lineFeed struct {
	n    atomic.Int64
	stop atomic.Bool
}

const feedPadding = "............................................................"

// Read gives whole lines.
func (f *lineFeed) Read(p []byte) (int, error) {
	if f.stop.Load() {
		return 0, io.EOF
	}
	size := 0
	for len(p)-size > 20+len(feedPadding) {
		size += copy(p[size:], fmt.Sprintf("%d %s\n", f.n.Add(1)-1, feedPadding))
	}
	return size, nil
}

// The producer continues after the broker is killed. Durably acknowledged lines survive the restart, and every line is
// finally stored once and in order.
func TestAckedSurvivesAKilledBroker(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	p := launchBroker(t, dir)
	feed := &lineFeed{}
	producer := launch(t, feed, "produce", "t", "-", "-a", p.ports.Client, "--durable", "durable", "-o", "json", "--timeout", "60s")
	for range 3 {
		before := p.records()
		require.Eventually(t, func() bool { return p.records() > before+1000 }, patience, look)
		p.Signal(t, syscall.SIGKILL)
		p.wait(t)
		p = launchBrokerAt(t, p.ports.Client, dir)
	}
	before := p.records()
	require.Eventually(t, func() bool { return p.records() > before }, patience, look)
	feed.stop.Store(true)
	require.Equal(t, cli.ExitOK, producer.wait(t), producer.Stderr.String())

	lines := strings.Split(strings.TrimSpace(p.ask("consume", "t").stdout), "\n")
	next := int64(0)
	for _, line := range lines {
		number, _, _ := strings.Cut(line, " ")
		n, err := strconv.ParseInt(number, 10, 64)
		require.NoError(t, err, line)
		require.Equal(t, next, n, "each line once, in order")
		next++
	}
	require.Equal(t, feed.n.Load(), next)
	p.Signal(t, syscall.SIGTERM)
	require.Equal(t, cli.ExitOK, p.wait(t))
	got := runLine(commands, nil, "verify", dir, "-o", "json")
	require.Equal(t, cli.ExitOK, got.code, got.stdout)
	require.Contains(t, got.stdout, `"ok":true`)
}

// records counts what readers see of topic t; 0 when it is not there yet.
func (p *process) records() int64 {
	var facts struct{ Partitions []topics.PartitionFacts }
	if json.Unmarshal([]byte(p.ask("topics", "show", "t", "-o", "json").stdout), &facts) != nil || len(facts.Partitions) == 0 {
		return 0
	}
	return int64(facts.Partitions[0].Records)
}

// heldConn stops reading on demand, like a hung client.
type heldConn struct {
	net.Conn
	left atomic.Int64 // bytes
	hold chan struct{}
}

// Read reads while there are bytes left.
func (c *heldConn) Read(p []byte) (int, error) {
	if c.left.Load() <= 0 {
		<-c.hold
		return 0, io.EOF
	}
	n, err := c.Conn.Read(p)
	c.left.Add(-int64(n))
	return n, err
}

// awaitStuck waits until all buffers between the broker and a client that does not read are full: nothing was sent
// during twenty consecutive polls.
func awaitStuck(t *testing.T, addr string) {
	t.Helper()
	c, err := client.Open(context.Background(), addr)
	require.NoError(t, err)
	defer func() { require.NoError(t, c.Close()) }()
	var sent uint64
	same := 0
	require.Eventually(t, func() bool {
		stats, err := c.Stats(context.Background())
		if now := stats.Get("bytes_sendfile"); err == nil && now == sent && now > 0 {
			same++
		} else {
			sent, same = now, 0
		}
		return same >= 20
	}, patience, look)
}

// A client that does not read delays a drain. A second signal ends the wait without losing accepted messages.
func TestSecondSignalDisconnectsHungClientsAndSyncs(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	p := launchBroker(t, dir, "--drain.timeout", "1h", "--durability", "written")
	file := filepath.Join(t.TempDir(), "m")
	require.NoError(t, os.WriteFile(file, make([]byte, 1<<20-1000), 0o600))
	require.Equal(t, cli.ExitOK, p.ask("produce", "t", "--file", file, "--count", "48").code)

	hold := make(chan struct{})
	ctx, cancel := context.WithCancel(context.Background())
	cl, err := client.Open(ctx, p.ports.Client, client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
		nc, err := new(net.Dialer).DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		c := &heldConn{Conn: nc, hold: hold}
		c.left.Store(2 << 20)
		return c, nil
	}))
	require.NoError(t, err)
	first, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		for _, err := range cl.Read(ctx, "t", client.From(protocol.Start), client.CreditBytes(1<<30)) {
			if err != nil {
				return
			}
			select {
			case <-first:
			default:
				close(first)
			}
		}
	}()
	<-first
	awaitStuck(t, p.ports.Client)
	p.Signal(t, syscall.SIGTERM)
	require.Eventually(t, func() bool { return strings.Contains(p.Stderr.String(), `"stopping"`) }, patience, look)
	require.Eventually(t, func() bool { _, err := net.Dial("tcp", p.ports.Client); return err != nil }, patience, look)
	require.False(t, p.Exited())
	p.Signal(t, syscall.SIGTERM)
	require.Equal(t, cli.ExitOK, p.wait(t), p.Stderr.String())
	require.Contains(t, p.Stderr.String(), "second signal")
	close(hold)
	cancel()
	<-done
	require.NoError(t, cl.Close())
	again := launchBroker(t, dir)
	require.Contains(t, again.Stderr.String(), `"clean":true`)
	require.Contains(t, again.ask("consume", "t", "--count").stdout, `"records":48,`)
}

func TestConfigurationReachesTheTopics(t *testing.T) {
	t.Parallel()
	p := launchBroker(t, t.TempDir(), "--topic.partitions", "3", "--topic.retention", "2d", "--durability", "written", "--auto_create", "a*")
	require.Equal(t, cli.ExitOK, p.ask("produce", "abc", "x").code)
	require.Equal(t, cli.ExitNotFound, p.ask("produce", "xyz", "x").code)
	var facts topics.Facts
	require.NoError(t, json.Unmarshal([]byte(p.ask("topics", "show", "abc", "-o", "json").stdout), &facts))
	require.Len(t, facts.Partitions, 3)
	require.Equal(t, "written", facts.Settings["durability"])
	require.Equal(t, float64(2*24*3600*1000), facts.Settings["retention"])
}
