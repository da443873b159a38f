package main

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestJobsAreRetriedDeadLetteredAndPurged(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "subs", "create", "emails", "mailer")
		must(t, b, "a\nb\nc\n", "produce", "emails")
		q, err := b.Client().Queue("emails", "mailer")
		require.NoError(t, err)
		for d, err := range q.Deliveries(t.Context()) {
			require.NoError(t, errors.Join(err, d.NackIn(t.Context(), time.Hour, "no user "+d.String())))
			if d.Offset == 2 {
				break
			}
		}
		require.Regexp(t, `retrying .* no user emails/0@1\n`, must(t, b, "", "peek", "emails", "--queue", "mailer"))
		require.Equal(t, "no user emails/0@0", parsed(t, must(t, b, "", "peek", "emails", "--queue", "mailer", "-n", "1", "-o", "json"))["error"])
		require.Regexp(t, `emails/0@0 +done`, must(t, b, "", "jobs", "retry", "mailer", "emails/0@0"))
		require.Contains(t, must(t, b, "", "jobs", "purge", "mailer", "emails/0@0", "--dry-run"), "would be purged")
		require.Contains(t, talk(b, "", "jobs", "purge", "mailer", "emails/0@0").stderr, "nothing was done")
		require.Regexp(t, `emails/0@0 +done`, must(t, b, "mailer\n", "jobs", "purge", "mailer", "emails/0@0"))
		got := talk(b, "", "jobs", "dead-letter", "mailer", "emails/0@0", "emails/0@1", "emails/0@2", "-o", "csv")
		require.Equal(t, cli.ExitNotFound, got.code)
		require.Equal(t, "message,outcome\nemails/0@0,settled\nemails/0@1,done\nemails/0@2,done\n", got.stdout)

		testenv.Sleep(time.Second)
		group := parsed(t, must(t, b, "", "dlq", "ls", "emails", "--group-by", "pattern", "-o", "json"))
		require.Equal(t, []any{2.0, "rejected: moved by an operator: no user emails/<id>"}, []any{group["count"], group["pattern"]})
		require.Equal(t, []any{"mailer"}, group["queues"])
		require.Contains(t, must(t, b, "", "dlq", "redrive", "emails", "--pattern", group["pattern"].(string), "--contains", "0@2", "--yes"), "put back 1 dead letter")
		require.Contains(t, must(t, b, "", "trace", "emails/0@2"), "of mailer: redriven to emails/0@3\n")
	})
}

func TestSearchAndDelayPeekShowDelayedMessages(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "produce", "orders", "paid", "-k", "o-1")
		must(t, b, "", "produce", "emails", "second", "-k", "o-1", "--delay", "2h")
		must(t, b, "", "produce", "emails", "first", "-k", "o-2", "--delay", "1h")
		require.Regexp(t, `\nemails/0#\d+ .* delayed\norders/0@0 `, must(t, b, "", "search", "o-1"))
		require.Equal(t, cli.ExitNotFound, talk(b, "", "search", "o").code)
		require.Regexp(t, `o-2 +first\n.*o-1 +second\n$`, must(t, b, "", "delay", "peek", "emails"))
		require.Equal(t, "first", parsed(t, must(t, b, "", "delay", "peek", "emails", "-n", "1", "-o", "json"))["value"])
		require.Contains(t, must(t, b, "", "trace", "emails", "--key", "o-2"), "SCHEDULED")

		ticket := parsed(t, must(t, b, "", "delay", "peek", "emails", "-n", "1", "-o", "json"))["ticket"].(string)
		must(t, b, "", "delay", "move", ticket, "--at", "+3h")
		require.Regexp(t, `MOVED .* due at 2000-01-01T03:00`, must(t, b, "", "trace", "emails", "--key", "o-2"))
		must(t, b, "", "produce", "long", "\x1b[2J"+strings.Repeat("x", 100), "--delay", "1h")
		require.Regexp(t, ` \\u001b\[2Jx{56}…\n$`, must(t, b, "", "delay", "peek", "long"))
	})
}

func TestQueuesShowHasTheLastMinute(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "queues", "create", "emails", "mailer")
		must(t, b, "a\nb\nc\n", "produce", "emails")
		must(t, b, "", "produce", "emails", "later", "--delay", "72h")
		must(t, b, "", "jobs", "purge", "mailer", "emails/0@0", "--yes")
		testenv.Sleep(15 * time.Second)
		require.Contains(t, must(t, b, "", "queues", "show", "emails", "mailer"), `
Last minute (15 s; * marks what is unusual)
  entered the queue      3 stored
  in the queue now       2 wait for a worker
  left the queue         1 purged*
  did not enter          1 delayed
  outside the queue now  1 delayed publishes
  deliveries ended       0
  backlog                0 before + 3 entered - 1 left = 2 now
  with workers           0 before + 0 delivered - 0 ended = 0 now
`)
		require.Contains(t, must(t, b, "", "queues", "show", "emails", "mailer", "-o", "json"), `"jobs":{"before":0,"added":3,"removed":1,"now":2}`)
	})
}

func TestQueuesLsWithoutATopicListsAllQueues(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "queues", "create", "emails", "mailer")
		must(t, b, "", "queues", "create", "reports", "render")
		must(t, b, "a\nb\n", "produce", "emails")
		must(t, b, "", "produce", "without-a-queue", "x")
		require.Equal(t, "topic,queue,state,backlog,ready,leased,retrying,workers\nemails,mailer,no_worker,2,2,0,0,0\nreports,render,idle,0,0,0,0,0\n",
			must(t, b, "", "queues", "ls", "-o", "csv"))
	})
}
