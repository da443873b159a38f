package main

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestQueuesRewindPreviewsAndAsksFirst(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "t", "partitions=2")
		must(t, b, "", "queues", "create", "t", "q")
		must(t, b, "a\nb\n", "produce", "t", "--partition", "0")
		must(t, b, "c\n", "produce", "t", "--partition", "1")
		must(t, b, "", "consume", "t", "--queue", "q", "-n", "3")
		require.Equal(t, "would replay at most 3 finished messages in the queue q of t\n"+
			"  t/0: 2 from offset 0\n  t/1: 1 from offset 0\n",
			must(t, b, "", "queues", "rewind", "t", "q", "--to", "-1h", "--dry-run"))
		require.Contains(t, talk(b, "", "queues", "rewind", "t", "q", "--to", "start").stderr, "nothing was done")
		require.Contains(t, talk(b, "", "queues", "rewind", "t", "q", "--to", "2", "--yes").stderr, "OFFSET_OUT_OF_RANGE")
		require.Equal(t, cli.ExitUsage, talk(b, "", "queues", "rewind", "t", "q").code)

		require.Equal(t, 1.0, parsed(t, must(t, b, "q\n", "queues", "rewind", "t", "q", "--to", "start", "--partition", "1", "-o", "json"))["messages"])
		require.Equal(t, "c\n", must(t, b, "", "consume", "t", "--queue", "q", "-n", "1"))
	})
}

func TestFollowingTheAdviceToRewindDeliversTheEarlierMessages(t *testing.T) {
	for _, mistake := range []string{"queues set t q --match type=a,b", "groups seek q t --to start --yes"} {
		testenv.Run(t, func(t *testing.T) {
			b := testenv.Start(t)
			must(t, b, "", "queues", "create", "t", "q", "--match", "type=a")
			must(t, b, "filtered\n", "produce", "t", "-H", "type=b")
			must(t, b, "handled\n", "produce", "t", "-H", "type=a")
			must(t, b, "", "consume", "t", "--queue", "q", "-n", "1")

			advice := regexp.MustCompile(`millrace (queues rewind .*)`).FindStringSubmatch(talk(b, "", strings.Fields(mistake)...).stderr)
			require.NotNil(t, advice, mistake)
			must(t, b, "q\n", strings.Fields(strings.Replace(advice[1], "POSITION", "start", 1))...)
			want := "handled\n"
			if strings.Contains(mistake, "--match") {
				want = "filtered\n"
			}
			require.Equal(t, want, must(t, b, "", "consume", "t", "--queue", "q", "-n", "1"))
		})
	}
}

func TestQueuesRewindWithdrawsAReplay(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "a\nb\n", "produce", "t")
		must(t, b, "", "consume", "t", "--queue", "q", "-n", "2")
		require.Equal(t, "the queue q of t has no rewind to withdraw\n", must(t, b, "", "queues", "rewind", "t", "q", "--withdraw", "--yes"))
		must(t, b, "", "queues", "rewind", "t", "q", "--to", "start", "--yes")
		must(t, b, "new\n", "produce", "t")
		require.Equal(t, "would withdraw the rewind of the queue q of t\n  2 finished jobs left out of the replay\n",
			must(t, b, "", "queues", "rewind", "t", "q", "--withdraw", "--dry-run"))
		require.Contains(t, talk(b, "", "queues", "rewind", "t", "q", "--withdraw").stderr, "nothing was done")
		require.Equal(t, cli.ExitUsage, talk(b, "", "queues", "rewind", "t", "q", "--withdraw", "--to", "start").code)

		require.Equal(t, 2.0, parsed(t, must(t, b, "q\n", "queues", "rewind", "t", "q", "--withdraw", "-o", "json"))["messages"])
		require.Equal(t, "new\n", must(t, b, "", "consume", "t", "--queue", "q", "-n", "1"))
	})
}
