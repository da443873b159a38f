package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestCompactSaysWhatHoldsItBack(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "t", "-p", "2", "cleanup=compact")
		must(t, b, "", "queues", "create", "t", "q")
		produceEach(t, b, "t", 0, 10)
		for _, line := range []string{"topics compact t -o json", "topics compact t --wait -o json"} {
			got := talk(b, "", strings.Fields(line)...)
			require.Equal(t, cli.ExitRuntime, got.code, line)
			require.Contains(t, got.stdout, `"status":"held"`)
			require.Contains(t, got.stderr, "nothing in t can be compacted now: in partition 0, compaction skips the messages from offset 0 on, because queue q")
		}
		require.Contains(t, warningsOf(t, b, "topics compact t --dry-run"), "because queue q")

		must(t, b, "", "consume", "t", "--queue", "q", "-n", "6")
		require.Contains(t, warningsOf(t, b, "topics compact t --wait"), "warning: t/0: compaction skips the messages from offset 6 on, because queue q")

		must(t, b, "", "queues", "rm", "t", "q", "--yes")
		producer, err := b.Client().NewTransactionalProducer(t.Context(), "billing")
		require.NoError(t, err)
		tx, err := producer.Begin(t.Context())
		require.NoError(t, err)
		_, err = tx.Send(t.Context(), client.Message{Topic: "t", Key: []byte("key")})
		require.NoError(t, err)
		require.Contains(t, warningsOf(t, b, "topics compact t --wait"), `because the transaction of "billing" is still open`)
		require.NoError(t, tx.Commit(t.Context()))
		testenv.Sleep(time.Second)
		require.Empty(t, warningsOf(t, b, "topics compact t --wait"))

		must(t, b, "", "topics", "set", "t", "min_compaction_lag=1h")
		produceEach(t, b, "t", 1, 2)
		require.Contains(t, warningsOf(t, b, "topics compact t --wait"), "younger than min_compaction_lag")
	})
}

func TestCompactDoesNotReportAnEarlierRunAsItsOwn(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "t", "cleanup=compact")
		produceEach(t, b, "t", 0, 10)
		require.EqualValues(t, 9, parsed(t, must(t, b, "", "topics", "compact", "t", "--wait", "-o", "json"))["records_removed"])
		require.EqualValues(t, 9, parsed(t, must(t, b, "", "topics", "compact", "t", "--dry-run", "-o", "json"))["records_removed"])
		started := parsed(t, must(t, b, "", "topics", "compact", "t", "-o", "json"))
		require.Equal(t, "ok", started["status"])
		require.Zero(t, started["records_removed"])
		require.Zero(t, started["bytes_freed"])
		require.Regexp(t, `started\n$`, must(t, b, "", "topics", "compact", "t"))
	})
}

func TestCommandsFailWithAReasonIfNothingCanBeWritten(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "t", "-p", "2", "cleanup=compact")
		must(t, b, "", "topics", "create", "jobs", "-p", "2")
		must(t, b, "", "queues", "create", "jobs", "q", "max_attempts=1")
		produceEach(t, b, "t", 0, 3)
		produceEach(t, b, "jobs", 0, 3)
		must(t, b, "", "jobs", "dead-letter", "q", "jobs/0@0")
		testenv.Sleep(time.Second)
		b.DiskFull(true)
		testenv.Sleep(5 * time.Second)
		for line, reason := range map[string]string{
			"topics compact t --wait":    "no space left on device",
			"topics set t min_dirty=10%": "no space left on device",
			"queues purge jobs q --yes":  "the disk is full",
			"dlq drop jobs --yes":        "no space left on device",
		} {
			got := talk(b, "", strings.Fields(line)...)
			require.NotEqual(t, cli.ExitOK, got.code, line)
			require.Contains(t, got.stderr, reason, line)
		}
		require.Contains(t, warningsOf(t, b, "topics compact t"), "t/0: the previous compaction failed: no space")
		b.DiskFull(false)
	})
}
