package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/testenv"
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
		require.Regexp(t, `FILTERED +q +it does not match`, output("trace t/0@0"))
		require.Contains(t, output("queues show t q"), "1 ready + 0 leased + 0 retrying + 1 acked (of which 1 filtered)")
		require.Contains(t, talk(b, "", "queues", "ls").stderr, "q of t takes only type=a,b*")
		require.Equal(t, "wanted\n", output("consume t --queue q --no-ack"))

		output("queues set t q max_attempts=2")
		require.Regexp(t, `match +type=a,b\* +none\n`, output("queues set t q --match none --dry-run"))
		for _, line := range []string{"queues ls", "queues ls t", "queues show t q"} {
			require.Equal(t, "type=a,b*", parsed(t, output(line+" -o json"))["match"], line)
		}
		require.Regexp(t, `match +type=a,b\* +type=c\n`, output("queues set t q match=type=c"))
		require.Regexp(t, `match +type=c +none\n`, output("queues set t q --set match=none"))
	})
}

func TestNoAckFindsAMatchBehindALongBacklog(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		unwanted := strings.Repeat("x", 500_000) + "\n"
		must(t, b, strings.Repeat(unwanted, 40), "produce", "t", "-", "--raw", "-q")
		must(t, b, "", "produce", "t", "wanted", "-H", "type=a")
		require.Equal(t, "wanted\n", must(t, b, "", "consume", "t", "--queue", "q", "--match", "type=a", "--no-ack"))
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
