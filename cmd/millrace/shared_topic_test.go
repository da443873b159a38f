package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/testenv"
)

func TestARedriveNamesTheOtherQueuesThatItReaches(t *testing.T) {
	withTwoServices(t, func(t *testing.T, b *brokertest.Broker) {
		notices := func(line string) string { return talk(b, "", strings.Fields(line)...).stderr }
		must(t, b, "", strings.Fields("dlq drop orders --queue billing --yes")...)
		must(t, b, "", strings.Fields("queues create orders audit --from end --match type=placed")...)
		must(t, b, "", strings.Fields("queues create orders refunds --from end --match type=refunded")...)

		require.Contains(t, notices("dlq redrive orders --dry-run"), "again: audit, billing;")
		require.Regexp(t, `(?s)again: audit, billing;.*Type orders`, notices("dlq redrive orders"))
		require.Contains(t, notices("dlq redrive orders --queue mailer --into orders --dry-run"), "did not fail: audit, billing\n")
		for _, line := range []string{"redrive orders --only-failed", "redrive orders --queue mailer", "drop orders"} {
			require.NotContains(t, notices("dlq "+line+" --dry-run"), "warning", line)
		}
	})
}

func TestAMistypedQueueIsToldWhichHaveLetters(t *testing.T) {
	withTwoServices(t, func(t *testing.T, b *brokertest.Broker) {
		for _, command := range []string{"ls", "ls --group-by reason", "export", "redrive --dry-run", "drop --dry-run"} {
			line := "dlq " + command + " orders --queue bil"
			require.Contains(t, talk(b, "", strings.Fields(line)...).stderr, "queue bil, but 3 of billing, 3 of mailer", line)
			require.NotContains(t, talk(b, "", strings.Fields(line+"ling")...).stderr, "found no", line)
		}
	})
}

func TestAWiderFilterAdvisesARewindToTheQueuesOwnStart(t *testing.T) {
	for from, want := range map[string]uint64{"start": 3, "end": 1, "-1": 2} {
		t.Run(from, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				b := testenv.Start(t)
				run := func(line string) {
					must(t, b, "", strings.Fields(line)...)
					testenv.Sleep(time.Second)
				}
				run("produce orders first second -H type=c")
				run("queues create orders q --match type=a,b --from=" + from)
				run("produce orders third -H type=c")

				narrowed := talk(b, "", strings.Fields("queues set orders q --match type=a")...)
				require.NotContains(t, narrowed.stderr, "rewind")
				widened := talk(b, "", strings.Fields("queues set orders q --match type=a,c")...)
				run(strings.Join(advised(t, widened.stderr, `finished jobs again: millrace (.*)`), " ") + " --yes")
				require.Equal(t, want, readyJobs(t, b, "q"))
			})
		})
	}
}

func TestANewQueueThatBlocksPublishersNamesWhatAvoidsIt(t *testing.T) {
	for advice, want := range map[string]uint64{`counting them \((.*?)\)`: 6, `skips them \((.*?)\)`: 1} {
		testenv.Run(t, func(t *testing.T) {
			b := testenv.Start(t)
			must(t, b, "", strings.Fields("produce orders a b c d e")...)
			must(t, b, "", strings.Fields("topics set orders max_backlog=3")...)
			create := strings.Fields("queues create orders q")
			warning := talk(b, "", create...).stderr
			require.Contains(t, warning, "starts with 5 messages in orders/0, where max_backlog allows 3")

			must(t, b, "", strings.Fields("queues rm orders q --yes")...)
			require.NotContains(t, talk(b, "", append(create, advised(t, warning, advice)...)...).stderr, "warning")
			must(t, b, "", "produce", "orders", "f")
			testenv.Sleep(time.Second)
			require.Equal(t, want, readyJobs(t, b, "q"))
		})
	}
}

func TestAWorkerWithAnOlderFilterIsToldOfRevisions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", strings.Fields("queues create orders q --match type=a,b")...)
		must(t, b, "", strings.Fields("produce orders x -H type=b")...)
		worker := strings.Fields("consume orders --queue q --match type=a -n 1")
		require.Contains(t, talk(b, "", worker...).stderr, "give each deployment a revision")

		must(t, b, "", strings.Fields("queues set orders q revision=2")...)
		older, err := b.Client().Queue("orders", "q", client.Match("type=a"), client.Revision(1))
		require.NoError(t, err)
		for d, err := range older.Deliveries(t.Context()) {
			require.NoError(t, err)
			require.Equal(t, "x", string(d.Value))
			break
		}
	})
}

func TestAQueueOfLastMessagesIsRewoundByPartition(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		run := func(line string) string { return must(t, b, "", strings.Fields(line)...) }
		run("topics create orders partitions=2")
		run("produce orders a b c --partition 1 -H type=c")
		run("queues create orders q --match type=a --from=-1")
		testenv.Sleep(time.Second)
		widened := talk(b, "", strings.Fields("queues set orders q --match type=a,c")...)
		rewind := strings.Join(advised(t, widened.stderr, `millrace (.*), for each partition`), " ")

		start := advised(t, run("queues show orders q -o csv"), `\n1,\d+,(\d+),`)[0]
		run(strings.NewReplacer("START", start, " N", " 1").Replace(rewind) + " --yes")
		testenv.Sleep(time.Second)
		require.EqualValues(t, 1, readyJobs(t, b, "q"))
	})
}
