package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestBacklogPauseAndOnlyFailedFromTheCommandLine(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "t", "--max-backlog", "2")
		must(t, b, "", "subs", "create", "t", "other")
		must(t, b, "", "produce", "t", "x")
		q, err := b.Client().Queue("t", "failing", client.Prefetch(1))
		require.NoError(t, err)
		for d, err := range q.Deliveries(t.Context()) {
			require.NoError(t, err)
			require.NoError(t, d.Dead(t.Context(), "bad"))
			break
		}
		testenv.Sleep(time.Second)

		require.Equal(t, "paused other of t\n", must(t, b, "", "subs", "pause", "t", "other"))
		require.Regexp(t, `\nfailing .* false +0 +failing\nother .* true +0 +paused\n`, must(t, b, "", "subs", "ls", "t"))
		require.Contains(t, must(t, b, "", "subs", "show", "t", "other"), "millrace queues resume t other")
		require.Regexp(t, `The queue is paused, and \d+ jobs? waits?\.\n\n  per second +[\d.]+ published, 0 acked, 0 failed\n`, must(t, b, "", "subs", "show", "t", "other"))
		require.Contains(t, talk(b, "", "consume", "t", "--queue", "other", "--idle", "1s").stderr, "queue other is paused")
		require.Equal(t, cli.ExitUsage, talk(b, "", "dlq", "redrive", "t", "--only-failed", "--into", "u").code)
		must(t, b, "", "dlq", "redrive", "t", "--only-failed", "--yes")
		must(t, b, "", "produce", "t", "y")
		require.Contains(t, must(t, b, "", "topics", "show", "t"), "backlog: 2 of 2 messages, 2 allowed per partition; 1 of 1 partition is full and refuses publishes")
		must(t, b, "", "subs", "resume", "t", "other")
		other := parsed(t, must(t, b, "", "subs", "show", "t", "other", "-o", "json"))
		require.Equal(t, []any{false, 2.0, 0.0}, []any{other["paused"], other["ready"], other["acked"]})
		require.Contains(t, must(t, b, "", "queues", "show", "t", "other"), "0 acked + 1 skipped + 0 dead")
		require.Contains(t, talk(b, "", "queues", "ls", "t").stderr, "other of t: 1 of 3 accepted were skipped")
	})
}
