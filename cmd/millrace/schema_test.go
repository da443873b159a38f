package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/testenv"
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
