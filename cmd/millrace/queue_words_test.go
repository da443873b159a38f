package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestImplicitCreationIsReportedOnce(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		got := talk(b, "", "consume", "slip", "--queue", "w", "--idle", "10ms")
		require.Equal(t, cli.ExitOK, got.code, got.stderr)
		require.Equal(t, "created topic slip\ncreated queue w, from the start\n", got.stderr)
		require.Empty(t, talk(b, "", "consume", "slip", "--queue", "w", "--idle", "10ms").stderr)
		require.Equal(t, "created queue late, from end\n", talk(b, "", "consume", "slip", "--queue", "late", "--from", "end", "--idle", "10ms").stderr)
		require.Equal(t, "created topic other\n", talk(b, "", "subs", "create", "other", "w").stderr)
		require.Empty(t, talk(b, "", "subs", "create", "other", "v").stderr)
	})
}

func TestTooFewMessagesIsATimeout(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "1\n2\n3\n", "produce", "t", "-", "-q")
		got := talk(b, "", "consume", "t", "--queue", "w", "-n", "5", "--idle", "2s", "-f", `%s %a\n`)
		require.Equal(t, cli.ExitTimeout, got.code, got.stderr)
		require.Equal(t, "1 1\n2 1\n3 1\n", got.stdout)
		require.Contains(t, got.stderr, "3 messages of 5")
		require.Equal(t, "3 acked", account(t, b, "t", "w"))
		got = talk(b, "", "consume", "t", "--queue", "exec", "-n", "5", "--idle", "50ms", "--exec", "true")
		require.Equal(t, cli.ExitTimeout, got.code, got.stderr)
	})
}

func TestEachTicketThatWasNotWaitingIsNamed(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		ticket, _, _ := strings.Cut(must(t, b, "", "produce", "t", "m", "--delay", "1h"), " ")
		must(t, b, "", "delay", "cancel", ticket)
		got := talk(b, "", "delay", "cancel", ticket, "t/0#77")
		require.Equal(t, cli.ExitNotFound, got.code)
		require.Contains(t, got.stderr, ticket+", t/0#77 are not waiting")
		got = talk(b, "", "delay", "cancel", "nothing/0#1")
		require.Equal(t, cli.ExitNotFound, got.code)
		require.Empty(t, got.stdout, "no head without a table")
		got = talk(b, "", "trace", "t/0#77")
		require.Equal(t, cli.ExitNotFound, got.code, got.stderr)
		require.Contains(t, got.stderr, "no such ticket: t/0#77")
		got = talk(b, "", "trace", "nope")
		require.Equal(t, cli.ExitUsage, got.code)
		require.Contains(t, got.stderr, "TOPIC/PARTITION#INDEX")
	})
}

func TestFiredMessageReportsLatenessInJSON(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		ticket, _, _ := strings.Cut(must(t, b, "", "produce", "t", "m", "--delay", "1h"), " ")
		b.Advance(time.Hour + time.Second)
		must(t, b, "", "consume", "t", "-n", "1")
		require.Regexp(t, `"kind":"FIRED",.*"reason":"[^"]+ after it was due"`, must(t, b, "", "trace", ticket, "-o", "json"))
	})
}

func TestAllSettingsThatAreRefusedAreNamed(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		got := talk(b, "", "subs", "create", "t", "g", "--visibility", "1ms", "--max-attempts", "1000", "ordered=3")
		require.Equal(t, cli.ExitUsage, got.code)
		for _, name := range []string{"visibility", "max_attempts", "ordered"} {
			require.Contains(t, got.stderr, name)
		}
	})
}

func TestErrorOfADeadLetterIsIndented(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "produce", "jobs", "m")
		talk(b, "", "consume", "jobs", "--queue", "w", "-n", "1", "--exec", "printf 'one\\n\\ttwo\\n' >&2; exit 65")
		testenv.Sleep(settle)
		require.Equal(t, cli.ExitOK, talk(b, "", "dlq", "show", "jobs.dlq/0@0").code)
		out := must(t, b, "", "dlq", "show", "jobs.dlq/0@0")
		require.Regexp(t, `\nerror +\S.*one\n {19}two\n`, out)
		require.Regexp(t, `DYING .*one…`, out)
	})
}
