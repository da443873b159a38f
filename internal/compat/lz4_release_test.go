//go:build compat

package compat

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/testenv/system"
	"github.com/millrace-mq/millrace/protocol"
)

// readLZ4WithRelease reads a topic of LZ4 and plain frames with a released command, which uses the release's Go client.
func readLZ4WithRelease(t *testing.T, old string) {
	dir, today := t.TempDir(), system.Binary(t)
	broker, err := startServer(today, dir)
	require.NoError(t, err)
	defer func() {
		require.NoError(t, broker.stop())
		require.Contains(t, storedLayouts(t, filepath.Join(dir, "data")), protocol.LayoutLZ4)
	}()
	command := func(binary, line string, input ...string) []string {
		got, err := run(binary, dir, adminEnv(broker.Client), strings.Join(input, "\n"), strings.Fields(line)...)
		require.NoError(t, err)
		require.Zero(t, got.exit, "%s: %s", line, got.stderr)
		return strings.Fields(got.stdout)
	}
	want := paddedNumbers(0, 5000) // more than one delivery after decompression
	command(today, "topics create t compression=lz4")
	command(today, "produce t -", want[:100]...)
	command(old, "produce t -", want[100:200]...)
	command(today, "produce t -", want[200:]...)
	for _, reader := range []string{"", "--group g", "--queue q"} {
		require.Equal(t, want, command(old, "consume t --from start -n 5000 "+reader), reader)
	}
}
