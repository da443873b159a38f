package main

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestATombstoneIsAKeyWithoutAValue(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "kv", "--cleanup", "compact")
		must(t, b, "", "produce", "kv", "-k", "a", "")
		must(t, b, "not read\n", "produce", "kv", "-k", "a", "--tombstone", "-H", "by:me")
		must(t, b, "", "produce", "kv", "-k", "a", "--tombstone", "--count", "2")
		var nulls []bool
		for line := range strings.Lines(must(t, b, "", "consume", "kv", "--from", "start", "--to", "end", "-o", "json")) {
			var m struct {
				Key   string
				Value *string
			}
			require.NoError(t, json.Unmarshal([]byte(line), &m))
			require.Equal(t, "a", m.Key)
			nulls = append(nulls, m.Value == nil)
		}
		require.Equal(t, []bool{false, true, true, true}, nulls, "an empty value is none of it")
		for say, args := range map[string][]string{
			"needs the --key": {"--tombstone"},
			"has no value":    {"--tombstone", "-k", "a", "value"},
			"--split-key":     {"--tombstone", "--split-key", ":"},
			"--file":          {"--tombstone", "-k", "a", "--file", "x"},
		} {
			got := talk(b, "", append([]string{"produce", "kv"}, args...)...)
			require.Equal(t, cli.ExitUsage, got.code, args)
			require.Contains(t, got.stderr, say)
		}
	})
}

func TestTrimReportsOnlyActualRemovals(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "kv", "--partitions", "2")
		must(t, b, "", "produce", "kv", "a", "b", "--partition", "0")
		got := talk(b, "", "topics", "trim", "kv", "--to", "99999999", "--yes")
		require.Equal(t, cli.ExitRuntime, got.code)
		require.Contains(t, got.stderr, "2 partitions of kv not trimmed")
		require.Contains(t, got.stderr, "nothing was removed")
		got = talk(b, "", "topics", "trim", "kv", "--to", "0", "--yes")
		require.Equal(t, cli.ExitOK, got.code)
		require.Contains(t, got.stderr, "nothing was removed")
		got = talk(b, "", "topics", "trim", "kv", "--to", "end", "--yes")
		require.Equal(t, cli.ExitOK, got.code)
		require.Contains(t, got.stderr, "removed")
		require.NotContains(t, got.stderr, "nothing")
	})
}
