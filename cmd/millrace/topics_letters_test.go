package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
)

// withTwoLetters runs a test on a broker whose topic orders has two waiting dead letters.
func withTwoLetters(t *testing.T, test func(t *testing.T, b *brokertest.Broker, run func(string) string)) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		run := func(line string) string { return must(t, b, "", strings.Fields(line)...) }
		run("produce orders a b")
		run("queues create orders mailer --from start")
		require.NotContains(t, run("topics rm orders --dry-run"), "dead letter")
		run("jobs dead-letter mailer orders/0@0 orders/0@1")
		testenv.Sleep(time.Second)
		test(t, b, run)
	})
}

func TestRemovingATopicNeedsADecisionAboutItsDeadLetters(t *testing.T) {
	withTwoLetters(t, func(t *testing.T, b *brokertest.Broker, run func(string) string) {
		refused := talk(b, "", "topics", "rm", "orders", "--yes")
		require.Equal(t, cli.ExitRuntime, refused.code)
		require.Contains(t, refused.stderr, "would leave the topic orders.dlq and 2 waiting dead letters behind")

		run("topics rm orders --yes --dead-letters keep")
		require.Contains(t, run("dlq drop orders --yes"), "dropped 2 dead letters")
	})
}

func TestRemovingATopicDeletesItsOwnDeadLetterTopic(t *testing.T) {
	withTwoLetters(t, func(t *testing.T, b *brokertest.Broker, run func(string) string) {
		require.Contains(t, run("topics rm orders --dry-run --dead-letters delete"), "would also remove the topic orders.dlq")
		got := talk(b, "orders\n", "topics", "rm", "orders", "--dead-letters", "delete")
		require.Equal(t, cli.ExitOK, got.code, got.stderr)
		require.Contains(t, got.stderr, "It also removes the topic orders.dlq and 2 waiting dead letters.")
		require.NotContains(t, run("topics ls"), "orders")
	})
}

func TestRemovingATopicSparesADeadLetterTopicThatOthersUse(t *testing.T) {
	const shares = "produce bills x; queues create bills payer --from start dead_letters=orders.dlq"
	for name, c := range map[string]struct {
		use  string
		left int // letters
	}{
		"named by another queue":     {shares, 0},
		"letters of a deleted topic": {shares + "; jobs dead-letter payer bills/0@0; topics rm bills --yes --dead-letters keep", 1},
		"messages of a program":      {"produce orders.dlq own", 1},
		"another queue":              {"queues create orders.dlq alerts", 0},
		"a group":                    {"consume orders.dlq -g archive -n 1", 0},
	} {
		t.Run(name, func(t *testing.T) {
			withTwoLetters(t, func(t *testing.T, b *brokertest.Broker, run func(string) string) {
				for line := range strings.SplitSeq(c.use, ";") {
					run(line)
					testenv.Sleep(time.Second)
				}
				got := talk(b, "", "topics", "rm", "orders", "--yes", "--dead-letters", "delete")
				require.Equal(t, cli.ExitOK, got.code, got.stderr)
				require.Contains(t, got.stderr, "Dropped 2 dead letters. The topic orders.dlq stays")
				waiting := run("dlq export orders.dlq")
				require.Equal(t, c.left, strings.Count(waiting, "\n"), waiting)
				require.NotContains(t, waiting, `"orders/0@`)
			})
		})
	}
}

func TestALowerRetentionRemovesOldSettledLettersAfterAQuestion(t *testing.T) {
	withTwoLetters(t, func(t *testing.T, b *brokertest.Broker, run func(string) string) {
		run("topics set orders retention=90d")
		run("dlq drop orders --address orders/0@0 --yes")
		b.Advance(20 * 24 * time.Hour)

		refused := talk(b, "", "topics", "set", "orders", "retention=1d")
		require.Equal(t, cli.ExitRuntime, refused.code)
		require.Contains(t, refused.stderr, "the retention of orders.dlq falls too")

		run("topics set orders retention=1d --yes")
		require.Regexp(t, `retention +(14d|2w)`, run("topics show orders.dlq"))
		testenv.Sleep(10 * time.Minute)
		require.Contains(t, run("dlq ls orders"), "orders/0@1", "a waiting letter stays")
	})
}

func TestAWaitingDeadLetterDoesNotKeepATopicFromGrowing(t *testing.T) {
	withTwoLetters(t, func(t *testing.T, b *brokertest.Broker, run func(string) string) {
		run("queues set orders mailer ordered=yes")
		testenv.Sleep(time.Minute)
		run("topics set orders partitions=4")
		run("dlq redrive orders --yes")
		require.Equal(t, "a\nb\n", run("consume orders --queue mailer --idle 5s"))
	})
}
