package main

import (
	"encoding/json"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
)

// keyedLines returns n KEY:VALUE lines over ten keys, and one whose key is never overwritten.
func keyedLines(n int) string {
	var s strings.Builder
	s.WriteString("once:first\n")
	for i := range n {
		fmt.Fprintf(&s, "k%d:%d %s\n", i%10, i, strings.Repeat("x", 500))
	}
	return s.String()
}

// produceInParts sends lines in batches of at most 100. On a fast machine they would otherwise form one batch, which
// cannot span segments.
func produceInParts(t *testing.T, b *brokertest.Broker, lines, topic string, flags ...string) {
	t.Helper()
	for part := range slices.Chunk(strings.SplitAfter(lines, "\n"), 100) {
		must(t, b, strings.Join(part, ""), append([]string{"produce", topic, "-", "-q"}, flags...)...)
	}
}

func TestCompactedTopicShowsTheLatestOfEachKey(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{Dir: t.TempDir()})
		must(t, b, "", "topics", "create", "users", "--cleanup", "compact", "--segment", "64KiB", "--min-dirty", "20%")
		shown := must(t, b, "", "topics", "show", "users")
		require.Regexp(t, `cleanup +compact\n`, shown)
		require.Regexp(t, `min_dirty +20%\n`, shown)
		require.Equal(t, "compact", parsed(t, must(t, b, "", "topics", "show", "users", "-o", "json"))["settings"].(map[string]any)["cleanup"])
		produceInParts(t, b, keyedLines(600), "users", "--split-key", ":")

		before := parsed(t, must(t, b, "", "topics", "compact", "users", "--dry-run", "-o", "json"))
		require.Equal(t, before["sealed"], before["dirty"])
		require.Positive(t, before["dirty"])
		after := parsed(t, must(t, b, "", "topics", "compact", "users", "--wait", "-o", "json"))
		require.Equal(t, "ok", after["status"])
		require.Zero(t, after["dirty"])
		require.Positive(t, after["records_removed"])
		require.Positive(t, after["bytes_freed"])

		out := must(t, b, "", "consume", "users", "--from", "start", "--to", "end", "-o", "json")
		last, count := map[string]string{}, 0
		for line := range strings.Lines(out) {
			var m struct{ Key, Value string }
			require.NoError(t, json.Unmarshal([]byte(line), &m))
			last[m.Key] = m.Value
			count++
		}
		require.Equal(t, 601-after["records_removed"].(float64), float64(count))
		require.Len(t, last, 11)
		require.Equal(t, "first", last["once"])
		for key := range 10 {
			require.True(t, strings.HasPrefix(last[fmt.Sprint("k", key)], fmt.Sprint(590+key, " ")), key)
		}

		must(t, b, "", "subs", "create", "users", "index")
		require.Equal(t, fmt.Sprintf("%d ready %d expired", count, 601-count), account(t, b, "users", "index"))
		out = must(t, b, "", "consume", "users", "--queue", "index", "-n", fmt.Sprint(count))
		require.Equal(t, count, strings.Count(out, "\n"))
		require.Equal(t, fmt.Sprintf("%d acked %d expired", count, 601-count), account(t, b, "users", "index"))

		got := talk(b, "", "topics", "compact", "nothing")
		require.Equal(t, cli.ExitNotFound, got.code)
		must(t, b, "", "topics", "create", "plain")
		got = talk(b, "", "topics", "compact", "plain")
		require.Equal(t, cli.ExitRuntime, got.code)
		require.Contains(t, got.stderr, "cleanup = delete")

		b.Stop() // the data must pass verification
		facts := parsed(t, must(t, b, "", "verify", b.Dir(), "-o", "json"))
		require.Equal(t, true, facts["ok"])
		require.Equal(t, float64(count), facts["records"])
		dumped := 0
		require.NoError(t, filepath.WalkDir(b.Dir(), func(name string, e fs.DirEntry, err error) error {
			if filepath.Ext(name) == ".wal" || filepath.Ext(name) == ".idx" {
				dumped++
				must(t, b, "", "dump", name, "--records")
			}
			return err
		}))
		require.Equal(t, 4, dumped, "the merged segment and the active one, with their indexes")
	})
}

func TestTrimmedTopicBeginsAtThePosition(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "t", "--segment", "64KiB")
		produceInParts(t, b, keyedLines(600), "t")
		must(t, b, "", "subs", "create", "t", "x")
		would := parsed(t, must(t, b, "", "topics", "trim", "t", "--to", "300", "--dry-run", "-o", "json"))
		require.Equal(t, 300.0, would["records"])
		require.Equal(t, 300.0, would["start"])
		require.Equal(t, 0.0, parsed(t, must(t, b, "", "topics", "trim", "t", "--to", "0", "--dry-run", "-o", "json"))["records"])
		got := talk(b, "", "topics", "trim", "t", "--to", "0", "--yes")
		require.Regexp(t, `(?m) unchanged$`, got.stdout)
		require.Contains(t, got.stderr, "nothing was removed: no message lies before the position")
		got = talk(b, "no\n", "topics", "trim", "t", "--to", "300")
		require.Equal(t, cli.ExitRuntime, got.code)
		require.Contains(t, got.stderr, "nothing was done")
		require.Equal(t, would, parsed(t, must(t, b, "t\n", "topics", "trim", "t", "--to", "300", "-o", "json")))
		require.Equal(t, fmt.Sprintf("%v ready %v expired", 601-would["start"].(float64), would["start"]), account(t, b, "t", "x"))
		all := parsed(t, must(t, b, "", "topics", "trim", "t", "--to", "end", "--yes", "-q", "-o", "json"))
		require.Equal(t, 601.0, all["start"])
		require.Equal(t, "601 expired", account(t, b, "t", "x"))
		require.Empty(t, must(t, b, "", "consume", "t", "--from", "start", "--to", "end"))
		got = talk(b, "", "topics", "trim", "t", "--to", "9999", "--yes")
		require.NotEqual(t, cli.ExitOK, got.code)
		got = talk(b, "", "topics", "trim", "t")
		require.Equal(t, cli.ExitUsage, got.code)
	})
}
