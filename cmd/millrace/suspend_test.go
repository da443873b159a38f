package main

import (
	"context"
	"errors"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/platform"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// suspension is how long processes are stopped: MILLRACE_SUSPEND, 300 ms by default.
func suspension() time.Duration {
	if d, err := time.ParseDuration(os.Getenv("MILLRACE_SUSPEND")); err == nil {
		return d
	}
	return 300 * time.Millisecond
}

// The broker is suspended, then the producer, then both. Each line is stored once and in order, and a group member that
// was also suspended reads each once.
func TestSuspendedProcessesLoseAndRepeatNothing(t *testing.T) {
	t.Parallel()
	p := launchBroker(t, t.TempDir())
	require.Equal(t, cli.ExitOK, p.ask("topics", "create", "t").code)
	feed := &lineFeed{}
	producer := launch(t, feed, "produce", "t", "-", "-a", p.ports.Client, "--timeout", "60s")
	output, err := os.Create(filepath.Join(t.TempDir(), "output")) // through a pipe, the member could not keep up
	require.NoError(t, err)
	defer output.Close()
	member := exec.Command(system.Binary(t), "consume", "t", "-g", "g", "--from", "start", "-a", p.ports.Client)
	member.Stdout = output
	consumer := &process{Process: system.Start(t, member)}
	printed := func() string {
		text, err := os.ReadFile(output.Name())
		require.NoError(t, err)
		return string(text)
	}
	read := func() int { return strings.Count(printed(), "\n") }
	for _, list := range [][]*process{{p}, {producer}, {consumer}, {p, producer, consumer}} {
		before, seen := p.records(), read()
		require.Eventually(t, func() bool {
			return p.records() > before+100 && read() > seen+100 || consumer.Exited() || producer.Exited()
		}, patience, look)
		require.False(t, consumer.Exited(), consumer.Stderr.String())
		require.False(t, producer.Exited(), producer.Stderr.String())
		for _, s := range list {
			s.Signal(t, syscall.SIGSTOP)
		}
		<-time.After(suspension())
		for _, s := range list {
			s.Signal(t, syscall.SIGCONT)
		}
	}
	before := p.records()
	require.Eventually(t, func() bool { return p.records() > before+100 }, patience, look)
	feed.stop.Store(true)
	require.Equal(t, cli.ExitOK, producer.wait(t), producer.Stderr.String())
	all := int(p.records())
	require.Equal(t, int(feed.n.Load()), all)
	require.Eventually(t, func() bool { return read() >= all }, patience, look)
	consumer.Signal(t, syscall.SIGTERM)
	require.Equal(t, cli.ExitOK, consumer.wait(t), consumer.Stderr.String())
	for i, line := range strings.Split(strings.TrimSpace(printed()), "\n") {
		number, _, _ := strings.Cut(line, " ")
		require.Equal(t, strconv.Itoa(i), number, "each line once, in order")
	}
}

// This client sends no BIND, so only the broker's pause shows that its request is late.
func TestResumedBrokerRefusesADeletionThatWaitedInItsSocket(t *testing.T) {
	t.Parallel()
	p := launchBroker(t, t.TempDir())
	require.Equal(t, cli.ExitOK, p.ask("topics", "create", "t").code)
	nc, err := net.Dial("tcp", p.ports.Client)
	require.NoError(t, err)
	c, err := native.Connect(t.Context(), nc, "released")
	require.NoError(t, err)
	defer c.Close()

	p.Signal(t, syscall.SIGSTOP)
	<-time.After(platform.PauseRecovery)
	answer := make(chan error, 2) // the response, and the end of the connection
	c.Follow(protocol.OpTopicDelete, 0, "t", nil, func(_ []byte, err error) { answer <- err })
	p.Signal(t, syscall.SIGCONT)
	require.ErrorIs(t, <-answer, protocol.Throttled)
	require.Equal(t, cli.ExitOK, p.ask("topics", "rm", "t", "--yes", "--timeout", "0").code, "a client that waits retries")
}

// The test logs the time to restart a killed broker with many segments, and to stop one under load. It asserts only
// that the broker becomes ready and stops cleanly without loss.
func TestStartWithManySegmentsAndStopUnderLoad(t *testing.T) {
	t.Parallel()
	segments, dir := max(30, overloadClients()/10), t.TempDir()
	args := []string{"--topic.segment_bytes", "64KiB", "--durability", "written"}
	p := launchBroker(t, dir, args...)
	file := filepath.Join(t.TempDir(), "m")
	require.NoError(t, os.WriteFile(file, make([]byte, 60<<10), 0o600))
	require.Equal(t, cli.ExitOK, p.ask("produce", "t", "--file", file, "--count", strconv.Itoa(segments)).code)
	p.Signal(t, syscall.SIGKILL)
	p.wait(t)
	began := time.Now()
	p = launchBroker(t, dir, args...)
	t.Logf("ready after %v with %d segments and an unclean stop", time.Since(began), segments)

	c, err := client.Open(context.Background(), p.ports.Client)
	require.NoError(t, err)
	acked, over := 0, make(chan struct{})
	producer, err := c.NewProducer(client.DeliveryTimeout(time.Second))
	require.NoError(t, err)
	go func() {
		defer close(over)
		for {
			_, err := producer.Send(context.Background(), client.Message{Topic: "t", Value: make([]byte, 1000)})
			late := errors.Is(err, protocol.Timeout) || errors.Is(err, protocol.UnknownOutcome)
			if err == nil {
				acked++
			} else if !late || p.Exited() { // a slow flush must not end the load that is waited for
				return
			}
		}
	}()
	idle := dialMany(t, p.ports.Client, overloadClients()/2)
	before := p.records()
	require.Eventually(t, func() bool { return p.records() > before+200 }, patience, look)
	began = time.Now()
	p.Signal(t, syscall.SIGTERM)
	require.Equal(t, cli.ExitOK, p.wait(t), p.Stderr.String())
	t.Logf("ended %v after SIGTERM with %d connections and a producer", time.Since(began), len(idle)+1)
	<-over
	require.NoError(t, c.Close())
	p = launchBroker(t, dir, args...)
	require.Contains(t, p.Stderr.String(), `"clean":true`)
	require.GreaterOrEqual(t, int(p.records()), segments+acked)
}
