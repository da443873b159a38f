package main

import (
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestFilterIsShownChangedAndRemoved(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		output := func(line string) string { return must(t, b, "", strings.Fields(line)...) }
		require.Regexp(t, `match +type=a,b\*\n`, output("queues create t q --match type=a,b*"))
		output("produce t unwanted -H type=c")
		output("produce t wanted -H type=a")

		waited := talk(b, "", "jobs", "status", "q", "t/0@0", "--wait", "1m")
		require.Equal(t, cli.ExitRuntime, waited.code)
		require.Contains(t, waited.stdout, "settled (filtered)")
		require.Contains(t, waited.stderr, "settled (filtered)")
		require.Regexp(t, `FILTERED +q +it did not match`, output("trace t/0@0"))
		require.Contains(t, output("queues show t q"), "1 ready + 0 leased + 0 retrying + 0 acked + 1 filtered")
		require.Contains(t, talk(b, "", "queues", "ls").stderr, "q of t takes only type=a,b*")
		require.Equal(t, "wanted\n", output("consume t --queue q --no-ack"))

		refused := talk(b, "", strings.Fields("consume t --queue q --match none")...)
		require.Regexp(t, `(?s)asks for no filter.*leave match out`, refused.stderr)
		require.Contains(t, talk(b, "", strings.Fields("queues set t q --match type=c --dry-run")...).stderr, "already filtered stay out")

		output("queues set t q max_attempts=2")
		require.Regexp(t, `match +type=a,b\* +none\n`, output("queues set t q --match none --dry-run"))
		for _, line := range []string{"queues ls", "queues ls t", "queues show t q"} {
			require.Equal(t, "type=a,b*", parsed(t, output(line+" -o json"))["match"], line)
		}
		require.Regexp(t, `match +type=a,b\* +type=c\n`, output("queues set t q match=type=c --yes"))
		require.Regexp(t, `match +type=c +none\n`, output("queues set t q --set match=none"))
	})
}

func TestOnlyFilterBacklogDiscardsTheJobsThatANewFilterExcludes(t *testing.T) {
	for flag, state := range map[string]string{"--yes": "dead", "--filter-backlog": "settled (filtered)"} {
		testenv.Run(t, func(t *testing.T) {
			b := testenv.Start(t)
			for _, line := range []string{"produce t job -H type=b", "queues create t q", "queues set t q --match type=a " + flag} {
				must(t, b, "", strings.Fields(line)...)
			}
			require.Contains(t, talk(b, "", strings.Fields("jobs status q t/0@0 --wait 1m")...).stdout, state)
		})
	}
}

func TestUnexaminedMessagesAreNamedAndAwaited(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var unreadable atomic.Bool
		failReads := func(_ *clustertest.Node, op vfs.Op) error {
			if unreadable.Load() && op.Kind == vfs.OpRead {
				return syscall.EMFILE
			}
			return nil
		}
		node := clustertest.New(t, clustertest.Options{Standalone: true, Fault: failReads}).NewNode()
		node.Start()
		start := func(line string) *runningLine {
			return startOnMemnet(t.Context(), node.Addr, nil, strings.Fields(line)...)
		}
		require.Equal(t, cli.ExitOK, <-start("topics create t max_backlog=1").code)
		require.Equal(t, cli.ExitOK, <-start("queues create t q --match type=a").code)

		unreadable.Store(true)
		require.Equal(t, cli.ExitOK, <-start("produce t wanted -H type=a").code)
		for _, line := range []string{"queues purge t q --dry-run", "queues rm t q --dry-run"} {
			preview := start(line)
			require.Equal(t, cli.ExitOK, <-preview.code, "%s", &preview.Stderr)
			require.Contains(t, preview.Stdout.String(), "1 message left to examine", line)
		}
		refused := start("produce t more")
		require.NotEqual(t, cli.ExitOK, <-refused.code)
		require.Contains(t, refused.Stderr.String(), "queue q has 1 message that its filter has not examined yet")
		created := start("queues create t second --match type=a")
		require.Equal(t, cli.ExitOK, <-created.code, "%s", &created.Stderr)
		require.Contains(t, created.Stderr.String(), "counts may be incomplete")

		run := start("consume t --queue q --no-ack")
		testenv.Sleep(time.Second)
		unreadable.Store(false)
		require.Equal(t, cli.ExitOK, <-run.code, "%s", &run.Stderr)
		require.Equal(t, "wanted\n", run.Stdout.String())
	})
}

func TestBadFilterCreatesNothing(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		for line, reason := range map[string]string{
			"queues create t q --match type=a*b":              "*",
			"queues create t q --match=":                      "match is empty",
			"queues create t q match=":                        "match is empty",
			"queues create t q --match type=a --match type=b": "given twice",
			"queues create t q --match type=a match=type=b":   "given twice",
			"consume t --queue q --match type":                "it has no =",
			"consume t --match type=a":                        "requires --queue",
			"consume t -g g --match type=a":                   "requires --queue",
			"topics create t match=type=a":                    "unknown setting",
		} {
			got := talk(b, "", strings.Fields(line)...)
			require.Equal(t, cli.ExitUsage, got.code, line)
			require.Contains(t, got.stderr, reason, line)
		}
		require.Empty(t, must(t, b, "", "topics", "ls", "-o", "json"))
	})
}

// advisedCommand returns the arguments of the command with which a line of a text ends.
func advisedCommand(t *testing.T, text string) []string {
	_, command, found := strings.Cut(text, ": millrace queues ")
	require.True(t, found, text)
	command, _, _ = strings.Cut(command, "\n")
	return strings.Fields("queues " + strings.ReplaceAll(command, "'", ""))
}

func TestAdviceLeadsToAQueueWithOnlyMatches(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		output := func(line string) string { return must(t, b, "", strings.Fields(line)...) }
		output("topics create t partitions=3")
		output("queues create t q --ordered")
		output("produce t one two three -H type=c")
		output("produce t wanted -H type=a")

		advice := talk(b, "", strings.Fields("consume t --queue q --match type=a*")...).stderr
		require.Contains(t, advice, "EXISTS")
		must(t, b, "q\n", advisedCommand(t, advice)...)
		require.Equal(t, "wanted\n", output("consume t --queue q --match type=a* --no-ack"))
		output("produce t later -H type=c")
		testenv.Sleep(time.Second)
		require.Contains(t, talk(b, "", "queues", "ls", "t").stderr, "1 of 5 accepted")
		shown := parsed(t, output("queues show t q -o json"))
		require.EqualValues(t, 3, shown["dead"])
		require.EqualValues(t, 1, shown["filtered"])
		require.EqualValues(t, 0, shown["acked"])
	})
}

func TestEachCommandRefusesAForeignWildcard(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "queues", "create", "t", "old")
		for _, command := range []string{"queues create t q", "queues set t old", "consume t --queue q -n 1"} {
			got := talk(b, "", strings.Fields(command+" --match type=order.>")...)
			require.NotEqual(t, cli.ExitOK, got.code)
			require.Equal(t, 1, strings.Count(got.stderr, "you probably mean type=order.*"), got.stderr)
		}
	})
}
