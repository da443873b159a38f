package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestACompactedTopicGetsMorePartitionsByTheAdviceOfTheRefusal(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "prices", "--cleanup", "compact")
		must(t, b, "a:1\nb:2\nc:3\n", "produce", "prices", "--split-key", ":")
		advice := []string{"topics create prices.new partitions=4 key_hash=murmur2 cleanup=compact", "replay prices --into prices.new --from start --to end"}
		for _, line := range []string{"topics set prices partitions=4 --dry-run", "topics set prices partitions=4"} {
			got := talk(b, "", strings.Fields(line)...)
			require.NotEqual(t, cli.ExitOK, got.code, line)
			require.Contains(t, got.stderr, "millrace "+strings.Join(advice, "; then millrace "))
		}
		for _, line := range advice {
			must(t, b, "", strings.Fields(line)...)
		}
		for _, key := range []string{"a", "b"} {
			must(t, b, "", "produce", "prices.new", "-k", key, "--tombstone")
		}
		must(t, b, "", "topics", "compact", "prices.new", "--wait")
		require.Equal(t, []string{"3"}, strings.Fields(must(t, b, "", "consume", "prices.new", "--from", "start", "--to", "end")))
	})
}

func TestARefusalToMoveKeysNamesTheCommandThatOverridesIt(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		u := &user{T: t, broker: testenv.Start(t), advice: "or give up the order of the keys that move"}
		u.run("queues create t q key_in_flight=1", "produce t reminder -k k --delay 30d")
		u.try("topics set t partitions=2")
		u.run(u.command("topics set") + " --dry-run")
		require.Regexp(t, `partitions +1 +2`, u.follows("topics set"))
	})
}
