package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestATrimCountsArchivedMessages(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "arc", "--partitions", "2")
		must(t, b, "", "topics", "set", "arc", "archive=1", "segment_bytes=64KiB", "retention_bytes=128KiB")
		for range 8 { // one segment each
			for _, partition := range []string{"0", "1"} {
				must(t, b, "", "produce", "arc", strings.Repeat("x", 60<<10), "--partition", partition)
			}
		}
		testenv.Sleep(70 * time.Second)
		count := func() string {
			return must(t, b, "", "consume", "arc", "--include-deleted", "--from", "start", "--to", "end", "--count")
		}
		require.Contains(t, count(), `{"records":16,`)

		got := talk(b, "", "topics", "trim", "arc", "--to", "3", "--dry-run", "-o", "json")
		require.Equal(t, 2, strings.Count(got.stdout, `"start":3,"records":3,`), got.stdout)
		require.Contains(t, got.stderr, "would be removed, including archived messages")
		did := talk(b, "arc\n", "topics", "trim", "arc", "--to", "3", "-o", "json")
		require.Regexp(t, `removes at most 6 records \(.*\) of arc, including archived messages`, did.stderr)
		require.Equal(t, got.stdout, did.stdout)
		require.Contains(t, count(), `{"records":10,`)

		did = talk(b, "", "topics", "trim", "arc", "--to", "end", "--yes", "-o", "json")
		require.Equal(t, 2, strings.Count(did.stdout, `"start":8,"records":5,`), did.stdout)
	})
}

func TestATrimThatCannotFreeItsSpaceSaysThatTheMessagesAreGone(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t, clustertest.Options{Nodes: 1})
		ask := func(args ...string) outcome { return startOnMemnet(t.Context(), c.Nodes[0].Addr, nil, args...).wait() }
		require.Equal(t, cli.ExitOK, ask("topics", "create", "q").code)
		for range 3 {
			require.Equal(t, cli.ExitOK, ask("produce", "q", strings.Repeat("x", 600<<10)).code)
		}
		c.Nodes[0].Disk.SetSpace(1<<20, 1<<40) // half of it is less than one message
		testenv.Sleep(5 * time.Second)

		got := ask("topics", "trim", "q", "--to", "2", "--yes", "-o", "json")
		require.Equal(t, cli.ExitRuntime, got.code)
		require.Contains(t, got.stdout, `"start":2,"records":2,"bytes":0`)
		require.Contains(t, got.stderr, "the messages are removed, but their space is not free yet")
		require.Contains(t, ask("topics", "trim", "q", "--to", "9", "--yes").stderr, "[2, 3)")

		c.Nodes[0].Disk.SetSpace(1<<30, 1<<40)
		testenv.Sleep(time.Minute)
		require.Regexp(t, `"bytes":6\d{5},`, ask("topics", "show", "q", "-o", "json").stdout)
	})
}

func TestATrimOfSeveralPartitionsOnFullDisksSaysWhy(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		ask := func(args ...string) outcome { return startOnMemnet(t.Context(), c.Nodes[0].Addr, nil, args...).wait() }
		require.Equal(t, cli.ExitOK, ask("topics", "create", "q", "--partitions", "2").code)
		require.Equal(t, cli.ExitOK, ask("topics", "create", "delayed", "--partitions", "2").code)
		c.Settle()
		for _, partition := range []string{"0", "1"} {
			require.Equal(t, cli.ExitOK, ask("produce", "q", "a", "b", "--partition", partition).code)
			require.Equal(t, cli.ExitOK, ask("produce", "delayed", "a", "--partition", partition).code)
			require.Equal(t, cli.ExitOK, ask("produce", "delayed", strings.Repeat("x", 8000), "--delay", "1h", "--partition", partition).code)
		}
		for _, n := range c.Nodes {
			n.Disk.SetSpace(1<<20, 1<<40)
		}
		testenv.Sleep(5 * time.Second)
		for _, mode := range []string{"--dry-run", "--yes"} {
			got := ask("topics", "trim", "delayed", "--to", "end", mode)
			require.Equal(t, cli.ExitRuntime, got.code, mode)
			require.Regexp(t, `partition 0, 1: BAD_REQUEST: the disk is full.*delayed messages`, got.stderr)
		}
		for _, mode := range []string{"--dry-run", "--yes"} {
			got := ask("topics", "trim", "q", "--to", "end", mode, "-o", "json")
			require.Equal(t, 2, strings.Count(got.stdout, `"start":2,"records":2,`), got)
		}
	})
}
