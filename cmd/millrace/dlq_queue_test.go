package main

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/test/testenv"
)

// withTwoServices runs a test in which the queues billing and mailer of the topic orders have three dead letters each.
func withTwoServices(t *testing.T, test func(t *testing.T, b *brokertest.Broker)) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		for _, queue := range []string{"billing", "mailer"} {
			must(t, b, "", "queues", "create", "orders", queue)
		}
		must(t, b, "", "produce", "orders", "a", "b", "c", "-H", "type=placed")
		for _, address := range []string{"orders/0@0", "orders/0@1", "orders/0@2"} {
			must(t, b, "", "jobs", "dead-letter", "billing", address)
			must(t, b, "", "jobs", "dead-letter", "mailer", address)
			testenv.Sleep(time.Second)
		}
		test(t, b)
	})
}

func readyJobs(t *testing.T, b *brokertest.Broker, queue string) uint64 {
	info, err := b.Client().DescribeSubscription(t.Context(), "orders", queue)
	require.NoError(t, err)
	return info.Counts.Ready
}

// advised returns the words that the first group of a pattern finds in some advice.
func advised(t *testing.T, advice, pattern string) []string {
	found := regexp.MustCompile(pattern).FindStringSubmatch(advice)
	require.NotNil(t, found, advice)
	return strings.Fields(found[1])
}

func TestDlqSelectsTheLettersOfOneQueue(t *testing.T) {
	withTwoServices(t, func(t *testing.T, b *brokertest.Broker) {
		others := must(t, b, "", "dlq", "export", "orders", "--queue", "billing")
		require.Equal(t, 3, strings.Count(others, "\n"))
		require.Contains(t, talk(b, "", "dlq", "redrive", "orders", "--dry-run").stderr, "(3 of billing, 3 of mailer); --queue")

		require.Contains(t, must(t, b, "", "dlq", "redrive", "orders", "--queue", "mailer", "--limit", "2", "--yes"), "put back 2 ")
		require.Contains(t, must(t, b, "", "dlq", "drop", "orders", "--queue", "mailer", "--yes"), "dropped 1 ")
		require.EqualValues(t, 2, readyJobs(t, b, "mailer"))
		require.Zero(t, readyJobs(t, b, "billing"))
		require.Equal(t, others, must(t, b, "", "dlq", "export", "orders"))
	})
}

func TestTheDiagnosisLeadsToTheLettersOfItsQueue(t *testing.T) {
	withTwoServices(t, func(t *testing.T, b *brokertest.Broker) {
		must(t, b, strings.Repeat("x\n", 20), "produce", "orders")
		q, err := b.Client().Queue("orders", "mailer")
		require.NoError(t, err)
		for d, err := range q.Deliveries(t.Context()) {
			require.NoError(t, err)
			require.NoError(t, d.Dead(t.Context(), "bug"))
			if d.Offset == 22 {
				break
			}
		}
		testenv.Sleep(12 * time.Second)
		shown := strings.Join(strings.Fields(must(t, b, "", "queues", "show", "orders", "mailer")), " ")
		listed := must(t, b, "", advised(t, shown, `millrace (dlq ls .*?) lists those not yet redriven`)...)
		require.Equal(t, 23, strings.Count(listed, "mailer"))
		require.NotContains(t, listed, "billing")
	})
}

func TestTheAdviceForALetterThatStaysWorks(t *testing.T) {
	remove := []string{"queues", "rm", "orders", "mailer", "--yes"}
	for _, c := range []struct {
		name     string
		change   []string
		advice   string
		receiver string
	}{
		{"to the remaining queues", remove, `\((--queue \S+ --into \S+)\)`, "billing"},
		{"to a new queue", remove, `\(millrace (queues create [^)]+)\)`, "mailer"},
	} {
		t.Run(c.name, func(t *testing.T) {
			withTwoServices(t, func(t *testing.T, b *brokertest.Broker) {
				must(t, b, "", c.change...)
				must(t, b, "", "dlq", "drop", "orders", "--queue", "billing", "--yes")
				redrive := []string{"dlq", "redrive", "orders", "--yes"}
				refused := talk(b, "", redrive...)
				require.NotZero(t, refused.code)
				require.Zero(t, readyJobs(t, b, "billing"))

				words := advised(t, refused.stderr, c.advice)
				if words[0] == "queues" {
					must(t, b, "", words...)
				} else {
					redrive = append([]string{"dlq", "redrive", "orders", "--yes"}, words...)
				}
				before := readyJobs(t, b, c.receiver)
				require.Contains(t, must(t, b, "", redrive...), "put back 3 ")
				require.Equal(t, before+3, readyJobs(t, b, c.receiver))
			})
		})
	}
}

// A letter outlasts its topic, so the letters of two jobs can have one origin.
func TestDlqDropLeavesTheLetterOfAnEarlierTopic(t *testing.T) {
	for _, selection := range []string{"--cancelled", "--address=orders/0@0"} {
		t.Run(selection, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				b := testenv.Start(t)
				failJob := func(value string) {
					must(t, b, "", "queues", "create", "orders", "mailer")
					must(t, b, "", "produce", "orders", value)
					must(t, b, "", "jobs", "dead-letter", "mailer", "orders/0@0")
					testenv.Sleep(2 * time.Minute)
				}
				failJob("earlier")
				earlier := must(t, b, "", "dlq", "export", "orders")
				require.NoError(t, b.Client().DeleteTopic(t.Context(), "orders"))
				failJob("later")
				must(t, b, "", "jobs", "cancel", "mailer", "orders/0@0")
				must(t, b, "", "consume", "orders", "-g", "x", "--to", "end")

				require.Contains(t, must(t, b, "", "dlq", "drop", "orders", selection, "--yes"), "dropped 1 ")
				require.Equal(t, earlier, must(t, b, "", "dlq", "export", "orders"))
				require.Contains(t, must(t, b, "", "dlq", "redrive", "orders", "--yes"), "put back 1 ")
			})
		})
	}
}
