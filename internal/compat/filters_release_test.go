//go:build compat

package compat

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/testenv/system"
)

// workFilteredQueueWithRelease uses a filtered queue with a released command. Before 0.7.0, that knows no filters.
func workFilteredQueueWithRelease(t *testing.T, old string) {
	dir, today := t.TempDir(), system.Binary(t)
	broker, err := startServer(today, dir)
	require.NoError(t, err)
	defer func() { require.NoError(t, broker.stop()) }()
	command := func(binary, line string) string {
		got, err := run(binary, dir, adminEnv(broker.Client), "", strings.Fields(line)...)
		require.NoError(t, err)
		require.Zero(t, got.exit, "%s: %s", line, got.stderr)
		return got.stdout
	}
	command(today, "queues create t q --match type=pa*")
	command(old, "subs set t q max_attempts=3") // must keep the filter
	for _, event := range []string{"placed", "paid", "sent", "packed"} {
		command(old, "produce t "+event+" -H type:"+event)
	}
	require.Equal(t, "paid\npacked\n", command(old, "consume t --queue q --max-attempts 3 -n 2"))

	shown := command(old, "subs show t q -o json")
	require.Contains(t, shown, `"acked":4`)
	require.Contains(t, shown, `"dead_letters":"t.dlq"`)
	command(old, "subs ls t")
	command(old, "trace t/0@0")
}
