package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestProduceAtomicStoresAllOrNothing(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		require.Contains(t, must(t, b, "", "produce", "a", "--atomic", "1", "2"), "2 messages in 1 topic")
		must(t, b, "k:3\nk:\n", "produce", "a", "--atomic", "--split-key", ":")
		const lines = `{"value":"4"}` + "\n\n" + `{"topic":"b","value":"5"}` + "\n"
		for _, c := range []struct{ in, flags, say string }{
			{strings.ReplaceAll(lines, "\n", "\r") + "{\r", "--input json", "line 4 of standard input"},
			{lines + "{\n", "--input json", "line 4 of standard input, and nothing was sent"},
			{lines + `{"topic":7,"value":""}`, "--input json --line-topics", `"topic" is not a string`},
			{lines + `{"topic":"no good","value":""}`, "--input json --line-topics", "no message was stored"},
			{"6\n" + strings.Repeat("x", 1<<20+1), "", "no message was stored"},
			{strings.Repeat("x", 1<<20), "--count 4", "bytes of a transaction"},
			{"6", "--count 5000 -H a:" + strings.Repeat("x", 1000), "line 1 of standard input, and nothing was sent"},
			{"6", "--id x", "cannot be used with --id"},
			{`{"id":"x","value":""}`, "--input json", "cannot have an ID"},
			{"6", "--line-topics", "needs --atomic and --input json"},
		} {
			got := talkContext(t.Context(), b, strings.NewReader(c.in), append([]string{"produce", "a", "--atomic"}, strings.Fields(c.flags)...)...)
			require.NotEqual(t, cli.ExitOK, got.code)
			require.Contains(t, got.stderr, c.say)
		}
		require.Contains(t, must(t, b, lines, "produce", "a", "--atomic", "--input", "json", "--line-topics", "-o", "json"), `"records":2,"topics":2`)
		require.Equal(t, "|1;|2;k|3;k|;|4;", must(t, b, "", "consume", "a", "-f", "%k|%s;"))
		require.Equal(t, "5;", must(t, b, "", "consume", "b", "-f", "%s;"))
	})
}
