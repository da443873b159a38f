package main

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// tenKB is a value of which ten fit in 100 KiB, and eleven do not.
var tenKB = strings.Repeat("x", 10_000)

// produceEach publishes n values of tenKB with one key to a partition, each in a frame of its own.
func produceEach(t *testing.T, b *brokertest.Broker, topic string, partition, n int) {
	t.Helper()
	for range n {
		must(t, b, "", "produce", topic, tenKB, "-k", "key", "--partition", fmt.Sprint(partition), "-q")
	}
}

// warningsOf returns the standard error of a command that succeeds.
func warningsOf(t *testing.T, b *brokertest.Broker, line string) string {
	t.Helper()
	got := talk(b, "", strings.Fields(line)...)
	require.Equal(t, cli.ExitOK, got.code, got.stderr)
	return got.stderr
}

func TestAChangeOfSettingsSaysWhatItRemoves(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "t", "-p", "3")
		produceEach(t, b, "t", 0, 7)
		b.Advance(2 * time.Hour)
		produceEach(t, b, "t", 0, 23)
		produceEach(t, b, "t", 1, 15)
		produceEach(t, b, "t", 2, 4)
		before := must(t, b, "", "topics", "show", "t", "-o", "json")

		for settings, want := range map[string]string{
			"retention_bytes=100KiB":                       "removes 25 messages (246 KiB) from t\n",
			"retention=1h":                                 "removes 7 messages (68.9 KiB) from t\n",
			"retention=1h retention_bytes=250KiB":          "removes 7 messages",
			"retention=1h archive=yes":                     "moves 7 messages (68.9 KiB) of t to its archive\n",
			"retention=1h archive=yes archive_bytes=64KiB": "removes 7 messages (68.9 KiB) from the archive of t\n",
			"cleanup=compact": "t keeps only the latest message of each key; " +
				"it has at most 49 messages\n",
		} {
			require.Contains(t, warningsOf(t, b, "topics set t --dry-run "+settings), want, settings)
		}
		for _, harmless := range []string{"retention=1d", "retention=30d", "retention_bytes=1MiB", "partitions=4"} {
			require.Empty(t, warningsOf(t, b, "topics set t --dry-run "+harmless), harmless)
		}
		require.Equal(t, before, must(t, b, "", "topics", "show", "t", "-o", "json"))

		require.Contains(t, warningsOf(t, b, "topics set t retention_bytes=100KiB --yes"), "warning: this change removes 25 messages")
		refused := talk(b, "", "topics", "set", "t", "retention=1s", "partitions=1")
		require.NotEqual(t, cli.ExitOK, refused.code)
		require.NotContains(t, refused.stderr, "removes")
	})
}

func TestARemovalIsAnUpperBoundWhileAQueueMayHoldMessages(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "t", "retention_policy=interest")
		must(t, b, "", "queues", "create", "t", "q")
		for range 30 { // the queue's records lie between the messages, and do not count
			produceEach(t, b, "t", 0, 1)
			must(t, b, "", "consume", "t", "--queue", "q", "-n", "1")
		}
		const change = "topics set t retention_bytes=98KiB --dry-run"
		require.Contains(t, warningsOf(t, b, change), "removes 21 messages")
		must(t, b, "", "queues", "create", "t", "idle", "--from", "start")
		require.Contains(t, warningsOf(t, b, change), "removes at most 21 messages")
	})
}

func TestLimitsThatBeginToApplySayWhatTheyRemove(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "t", "retention=1h")
		must(t, b, "", "topics", "set", "t", "cleanup=compact")
		must(t, b, "", "topics", "create", "a", "archive=yes", "retention=1h")
		produceEach(t, b, "t", 0, 5)
		produceEach(t, b, "a", 0, 5)
		b.Advance(3 * time.Hour)
		testenv.Sleep(time.Minute)
		require.Contains(t, warningsOf(t, b, "topics set t cleanup=compact,delete --dry-run"), "removes 5 messages")
		require.Regexp(t, `removes 5 messages \(.*\) from the archive of a`, warningsOf(t, b, "topics set a archive_retention=2h --yes"))
		testenv.Sleep(time.Minute)
		require.Zero(t, parsed(t, must(t, b, "", "topics", "show", "a", "-o", "json"))["archived_bytes"])
	})
}

func TestARemovalIsCountedOnEveryLeader(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		node := c.Nodes[0]
		run := func(line string) string {
			got := startOnMemnet(t.Context(), node.Addr, nil, strings.Fields(line+" --no-routing")...).wait()
			require.Equal(t, cli.ExitOK, got.code, got.stderr)
			return got.stderr
		}
		run("topics create t -p 3 replicas=1")
		c.Settle()
		for i := range 36 {
			run(fmt.Sprintf("produce t %s --partition %d", tenKB, i%3))
		}
		require.Contains(t, run("topics set t retention_bytes=100KiB --dry-run"), "removes 6 messages")

		dead := c.Leader("t", 0)
		node = c.Others(dead)[0]
		dead.Kill()
		c.Leader("", 0)
		testenv.Sleep(5 * time.Second)
		warnings := run("topics set t retention_bytes=100KiB --yes")
		require.Contains(t, warnings, "removes 4 messages")
		require.Contains(t, warnings, "may remove messages from 1 partition of t in which they could not be counted")
	})
}

func TestALimitWithoutEffectIsRefused(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		require.Empty(t, warningsOf(t, b, "topics create t cleanup=compact"))
		require.Empty(t, warningsOf(t, b, "topics create both cleanup=compact,delete retention_bytes=1GiB"))
		for _, refused := range []string{
			"topics create new cleanup=compact retention=1h",
			"topics create t retention=7d --if-missing",
			"topics set t retention_bytes=20MiB",
			"topics set t retention=30d",
			"topics set both cleanup=compact retention=30d",
		} {
			for _, line := range []string{refused + " --dry-run", refused} {
				got := talk(b, "", strings.Fields(line)...)
				require.NotEqual(t, cli.ExitOK, got.code, line)
				require.Regexp(t, `(?s)has no effect with cleanup=compact.*set cleanup=compact,delete`, got.stderr, line)
			}
		}
		for _, harmless := range []string{"t retention=0", "t cleanup=compact,delete retention=1h", "both cleanup=compact", "both --complete"} {
			require.NotContains(t, warningsOf(t, b, "topics set "+harmless), "effect", harmless)
		}
	})
}

// requireAsks checks that a command changes nothing without an answer, says what it would remove, and takes the name.
func requireAsks(t *testing.T, b *brokertest.Broker, line, name, removal string) {
	t.Helper()
	for _, answer := range []string{"", "other\n"} {
		got := talk(b, answer, strings.Fields(line)...)
		require.NotEqual(t, cli.ExitOK, got.code, line)
		require.Contains(t, got.stderr, removal)
		require.Contains(t, got.stderr, "nothing was done")
	}
	got := talk(b, name+"\n", strings.Fields(line)...)
	require.Equal(t, cli.ExitOK, got.code, got.stderr)
	require.Contains(t, got.stderr, removal, "the refused attempts have changed nothing")
	require.NotContains(t, warningsOf(t, b, line), removal)
}

func TestAChangeThatRemovesMessagesAsksFirst(t *testing.T) {
	for _, c := range []struct{ line, name, removal string }{
		{"topics set t retention=1m", "t", "removes at most 3 messages"},
		{"topics set t retention_bytes=25KiB", "t", "removes 3 messages"},
		{"topics set t ttl=1m", "t", "expires at most 3 unfinished jobs"},
		{"topics set t cleanup=compact", "t", "it has at most 5 messages"},
		{"queues set t q retain=no", "q", "removes at most 3 unfinished jobs of q"},
		{"queues set t q --match type=a", "q", "makes dead letters of at most 5 unfinished jobs of q"},
		{"queues set t q latest=yes", "q", "removes at most 4 unfinished jobs of q"},
		{"queues set t q disconnect_timeout=1d", "q", "removes at most 5 unfinished jobs of q"},
	} {
		t.Run(c.line, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				b := testenv.Start(t)
				must(t, b, "", "topics", "create", "t", "retention=1h")
				must(t, b, "", "queues", "create", "t", "q")
				produceEach(t, b, "t", 0, 3)
				testenv.Sleep(61 * time.Minute)
				produceEach(t, b, "t", 0, 2)
				requireAsks(t, b, c.line, c.name, c.removal)
			})
		})
	}
}

func TestAChangeThatRemovesNothingDoesNotAsk(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "queues", "create", "t", "q")
		produceEach(t, b, "t", 0, 1)
		for _, line := range []string{"topics set t retention=1h ttl=1h retention_bytes=1MiB", "queues set t q retain=no latest=yes"} {
			require.Empty(t, warningsOf(t, b, line), line)
		}
	})
}

func TestPreviewsSayWhatQueuesAndGroupsLose(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "t", "-p", "2")
		must(t, b, "", "queues", "create", "t", "keeps")
		must(t, b, "", "queues", "create", "t", "drops", "retain=no")
		produceEach(t, b, "t", 0, 3)
		produceEach(t, b, "t", 1, 2)
		must(t, b, "", "consume", "t", "--queue", "drops", "-n", "1")
		must(t, b, "", "groups", "seek", "g", "t", "--to", "1", "--yes")
		b.Advance(2 * time.Hour)

		const group = "warning: the group g loses at most 3 unread messages\n"
		require.Contains(t, warningsOf(t, b, "topics trim t --to end --dry-run"),
			"the queue keeps loses 5 unfinished jobs\nwarning: the queue drops loses 4 unfinished jobs\n"+group)
		lowered := warningsOf(t, b, "topics set t retention=1h --dry-run")
		require.Contains(t, lowered, "the queue drops loses at most 4 unfinished jobs\n"+group)
		require.NotContains(t, lowered, "keeps")
	})
}
