package main

import (
	"context"
	"fmt"
	"net"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// launchLimited is launchBroker with a limit on open files.
func launchLimited(t *testing.T, files int, dir string, args ...string) *process {
	t.Helper()
	line := append([]string{"-c", fmt.Sprintf(`ulimit -n %d && exec "$@"`, files), "sh", system.Binary(t), "server", "--data-dir", dir, "--listen", "127.0.0.1:0"}, args...)
	return launchServer(t, exec.Command("sh", line...))
}

// dialMany dials until it has n connections or one fails. They are closed when the test ends.
func dialMany(t *testing.T, addr string, n int) (list []net.Conn) {
	t.Helper()
	for range n {
		nc, err := net.DialTimeout("tcp", addr, patience)
		require.NoError(t, err)
		t.Cleanup(func() { nc.Close() })
		list = append(list, nc)
		go greet(nc) // those that are not accepted wait
	}
	return list
}

// greet sends HELLO and reads the response.
func greet(nc net.Conn) error {
	var h protocol.Header
	m := protocol.Hello{MinVersion: protocol.Version, MaxVersion: protocol.Version, Client: "flood"}
	args := m.AppendTo(nil)
	h.PutRequest(protocol.OpHello, 0, 0, 1, 0, 0, len(args))
	if _, err := nc.Write(append(h[:], args...)); err != nil {
		return err
	}
	_, err := protocol.NewReader(nc).Next()
	return err
}

// Connections use up their share of the open file limit. Existing clients are still served, segments still roll, and a
// new client is accepted once the others leave.
func TestConnectionFloodLeavesDescriptorsForStorage(t *testing.T) {
	t.Parallel()
	p := launchLimited(t, 120, t.TempDir(), "--topic.segment_bytes", "64KiB")
	c, err := client.Open(context.Background(), p.ports.Client)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	producer, err := c.NewProducer()
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	send := func(n int) {
		for range n {
			_, err := producer.Send(ctx, client.Message{Topic: "t", Value: make([]byte, 10<<10)})
			require.NoError(t, err, p.Stderr.String())
		}
	}
	send(1)
	list := dialMany(t, p.ports.Client, 200)
	send(40) // six segments
	list = append(list, dialMany(t, p.ports.Client, 50)...)
	send(10)
	require.NotContains(t, p.Stderr.String(), "accept failed", "files are kept")
	for _, nc := range list {
		require.NoError(t, nc.Close())
	}
	require.Eventually(t, func() bool { return p.ask("health").code == cli.ExitOK }, patience, look)
	send(10)
	require.Contains(t, p.ask("consume", "t", "--count").stdout, `"records":61,`)
}
