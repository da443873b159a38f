package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
)

// spoilt restarts a broker on which partitions, by their directories below topics, cannot be opened.
func spoilt(t *testing.T, b *brokertest.Broker, patterns ...string) {
	t.Helper()
	b.Stop()
	for _, pattern := range patterns {
		dirs, err := filepath.Glob(filepath.Join(b.Dir(), "topics", pattern))
		require.NoError(t, err)
		require.Len(t, dirs, 1)
		for _, name := range []string{"MANIFEST", "MANIFEST.prev"} {
			require.NoError(t, os.RemoveAll(filepath.Join(dirs[0], name)))
			require.NoError(t, os.Mkdir(filepath.Join(dirs[0], name), 0o700))
		}
	}
	b.Restart(true)
}

// An unreadable partition is reported, and the other partitions keep working.
func TestUnreadablePartitionIsReportedAndDoesNotBlockGroups(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{Dir: t.TempDir()})
		fill(t, b, 2, 10)
		must(t, b, "x\n", "produce", "other", "-", "-q")
		must(t, b, "", "consume", "t", "-g", "g", "-n", "20", "-q")
		must(t, b, "", "groups", "seek", "h", "t", "--to", "end", "--yes") // it has no member that could reconnect
		must(t, b, "", "groups", "seek", "g", "t/0", "--to", "-3", "--yes")
		spoilt(t, b, "other.*/0", "t.*/1")

		require.Equal(t, "7+3 <nil>+<nil>", standing(t, b))
		got := talk(b, "", "groups", "show", "g")
		require.Equal(t, cli.ExitOK, got.code)
		require.Regexp(t, `(?m)^t +1 +- +- +- +- `, got.stdout)
		require.Contains(t, got.stderr, "group g: t/1 cannot be read, and is not included in the lag: ")
		require.Contains(t, got.stderr, "STORAGE_FAILED")

		got = talk(b, "", "check", "lag", "g", "--warn", "10")
		require.Equal(t, cli.ExitCode(3), got.code)
		require.Regexp(t, `^LAG UNKNOWN - g: at most 3 records in the readable partitions.*, t/1 cannot be read: .*STORAGE_FAILED`, got.stdout)
		require.Equal(t, cli.ExitCode(2), talk(b, "", "check", "lag", "g", "--crit", "3").code, "what is bad counts more than what is not known")

		got = talk(b, "", "consume", "t", "-g", "g", "-n", "3", "-q")
		require.Equal(t, cli.ExitOK, got.code, got.stderr)
		require.Equal(t, "0:7\n0:8\n0:9\n", got.stdout)
		require.Contains(t, got.stderr, "group g continues without t/1: ")

		got = talk(b, "", "groups", "rm", "h", "--yes")
		require.Contains(t, got.stderr, "topic t, partition 1", "whether it is there is not known")
		require.NotContains(t, got.stderr, "other", "it was never there")
		require.NotContains(t, must(t, b, "", "groups", "ls"), "h ")
	})
}
