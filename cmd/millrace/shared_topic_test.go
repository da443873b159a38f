package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestARedriveSparesTheOtherQueuesAndReaders(t *testing.T) {
	withTwoServices(t, func(t *testing.T, b *brokertest.Broker) {
		run := func(line string) string { return must(t, b, "", strings.Fields(line)...) }
		run("dlq drop orders --queue billing --yes")
		run("dlq redrive orders --yes")
		require.EqualValues(t, 3, readyJobs(t, b, "mailer"))
		require.Zero(t, readyJobs(t, b, "billing"))

		require.Contains(t, run("consume orders --count"), `"records":3`)
		require.Contains(t, run("consume orders --count --include-queue-only"), `"records":6`)
		require.Equal(t, 3, strings.Count(run("consume orders -g audit --to end -o json"), "\n"))
		run("replay orders --into again")
		require.Contains(t, run("consume again --count"), `"records":3`)
		require.Contains(t, run("jobs status mailer orders/0@3"), "ready")
		require.Contains(t, run("trace orders/0@3"), "mailer")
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

		must(t, b, "", strings.Fields("queues set orders q revision=2 --yes")...)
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
