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

func TestSchemaSetChecksRecentMessagesFirst(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const schema = "\ufeff{\r\n \"required\": [\"id\"]\r\n}\r\n"
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "t", "-p", "1")
		must(t, b, "{\"id\":1}\n{}\n", "produce", "t")
		require.Equal(t, cli.ExitNotFound, talk(b, "", "schema", "show", "t").code)
		require.Contains(t, talk(b, "{\n\"type\":,}", "schema", "set", "t", "-").stderr, "line 2")

		got := talk(b, schema, "schema", "set", "t", "-")
		require.Equal(t, cli.ExitRuntime, got.code)
		require.Contains(t, got.stderr, "t/0@1: $: required")
		require.Contains(t, got.stderr, "--yes")
		require.Equal(t, "set: version 1 of the schema of t, mode warn\n", must(t, b, schema, "schema", "set", "t", "-", "--mode", "warn"))
		require.Contains(t, must(t, b, schema, "schema", "set", "t", "-", "--yes"), "set: version 2")
		require.Contains(t, must(t, b, must(t, b, "", "schema", "show", "t", "--version", "1"), "schema", "set", "t", "-"), "unchanged: version 2")
		require.Equal(t, "topic,version,oldest,mode,created\nt,2,1,enforce,2000-01-01T00:00:00Z\n", must(t, b, "", "schema", "ls", "-o", "csv"))

		got = talk(b, "{}\n", "produce", "t")
		require.Equal(t, cli.ExitRuntime, got.code)
		require.Contains(t, got.stderr, "$: required")
		require.EqualValues(t, 1, parsed(t, must(t, b, "", "schema", "show", "t", "-o", "json"))["violations"])
		require.Equal(t, cli.ExitRuntime, talk(b, "", "schema", "check", "t").code)
		require.Equal(t, "2 messages checked, 0 failed\n", must(t, b, "true", "schema", "check", "t", "-"))
		require.Contains(t, talk(b, must(t, b, "", "schema", "show", "t", "-o", "json"), "schema", "check", "t", "-").stderr, "accepts any JSON value")
		require.NotContains(t, talk(b, schema, "schema", "check", "t", "-").stderr, "accepts any JSON value")

		require.Equal(t, cli.ExitRuntime, talk(b, "", "schema", "rm", "t").code)
		must(t, b, "", "schema", "rm", "t", "--yes")
		must(t, b, "{}\n", "produce", "t")
	})
}

func TestSchemaRefusalsAreExplainedByEachCommand(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "t", "-p", "1")
		must(t, b, "1\n"+strings.Repeat("0\n", 12)+"1\n", "produce", "t")
		c, err := client.Open(t.Context(), b.Addr(), client.Dialer(b.Dial))
		require.NoError(t, err)
		defer c.Close()
		q, err := c.Queue("t", "worker")
		require.NoError(t, err)
		for d, err := range q.Deliveries(t.Context()) {
			require.NoError(t, err)
			require.NoError(t, d.Dead(t.Context(), "rejected"))
			if d.Offset == 13 {
				break
			}
		}
		testenv.Sleep(time.Second)
		must(t, b, "", "topics", "create", "u", "-p", "1")
		must(t, b, `{"const":1}`, "schema", "set", "u", "-")
		require.Contains(t, must(t, b, "", "topics", "show", "u"), "schema: version 1, mode enforce")

		require.Contains(t, talk(b, "", "replay", "t", "--into", "u").stderr, "t/0@1 was refused")
		require.Contains(t, must(t, b, "", "replay", "t", "--into", "u", "--resume", "--skip-invalid"), "skipped 12 invalid records")
		require.Equal(t, "2 messages checked, 0 failed\n", must(t, b, "", "schema", "check", "u"))

		require.Contains(t, talk(b, "1\n0\n1\n", "produce", "u").stderr, "first failure at line 2 ")
		require.Contains(t, talk(b, "1\n0\n1\n", "produce", "u", "--atomic").stderr, "stored: message 2: ")

		must(t, b, `{"const":1}`, "schema", "set", "t", "-", "--yes")
		require.Contains(t, must(t, b, "", "dlq", "redrive", "t", "--dry-run"), "would put back 2 ")
		got := talk(b, "", "dlq", "redrive", "t", "--yes")
		require.Equal(t, cli.ExitRuntime, got.code)
		require.Contains(t, got.stdout, "put back 2 ")
		require.Equal(t, 10, strings.Count(got.stderr, "millrace: redrive t.dlq/0@"), got.stderr)
		require.Contains(t, got.stderr, "\nmillrace: 2 more dead letters")
	})
}

func TestSchemaCheckFillsItsSampleFromLargePartitions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "t", "-p", "3")
		must(t, b, strings.Repeat("1\n", 3000), "produce", "t", "--partition", "0")
		must(t, b, "1\n1\n", "produce", "t", "--partition", "2")
		require.Equal(t, "1000 messages checked, 0 failed\n", strings.Replace(must(t, b, "true", "schema", "check", "t", "-"), "1,000", "1000", 1))
	})
}

func TestSchemaSetWarnsAboutKeywordsWithoutEffect(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "t")
		r := talk(b, `{"requried":["to"],"properties":{"to":{"format":"email"}}}`, "schema", "set", "t", "-")
		require.Zero(t, r.code)
		require.Contains(t, r.stderr, `"requried" has no effect; did you mean required?`)
		require.Contains(t, r.stderr, "$.properties.to.format: format is not enforced")
	})
}
