package docstest

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/bench/gauge"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// TestCatchUpIsServedBySendfile reads a topic from a broker in a process of its own. What came
// out of its files came out by sendfile, and the number of its read calls says so too: had it
// read what it sent, in pieces of 32 KiB or so, there would be far more of them.
func TestCatchUpIsServedBySendfile(t *testing.T) {
	dir := t.TempDir()
	build(t, filepath.Join(dir, "bin", "millrace"))
	at := startBroker(t, dir)
	const n = 150_000
	cmd := exec.Command(filepath.Join(dir, "bin", "millrace"), "bench", "produce", "-n", "150000", "--keep", "--topic", "claims", "-q")
	cmd.Env = append(os.Environ(), "MILLRACE_ADDR="+at.Client)
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, string(out))

	ctx := context.Background()
	c, err := client.Open(ctx, at.Client)
	require.NoError(t, err)
	defer func() { require.NoError(t, c.Close()) }()
	before, err := c.Stats(ctx)
	require.NoError(t, err)
	calls, err := gauge.ReadCalls(at.PID)
	require.NoError(t, err)
	records := 0
	// The kernel counts each sendfile as a read, too, and a socket that is full takes many of them. With credit for
	// all of it the client empties the socket, however slow this loop is.
	for rec, err := range c.Read(ctx, "claims", client.Until(protocol.End), client.CreditBytes(1<<30)) {
		require.NoError(t, err)
		require.NotEmpty(t, rec.Value)
		records++
	}
	require.Equal(t, n, records)
	after, err := c.Stats(ctx)
	require.NoError(t, err)
	callsAfter, err := gauge.ReadCalls(at.PID)
	require.NoError(t, err)

	sent := after.Get("bytes_sendfile") - before.Get("bytes_sendfile")
	copied := after.Get("bytes_copied") - before.Get("bytes_copied")
	require.Greater(t, sent, uint64(n*100))
	require.Less(t, copied, sent/100)
	require.Less(t, uint64(callsAfter.Reads-calls.Reads), sent/(128<<10), "read calls of the broker for %d bytes", sent)
}
