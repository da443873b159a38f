package main

import (
	"bytes"
	"io"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestProduceInACommandOfExecExceedsTheBacklogOfItsTopic(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "t", "max_backlog=1")
		must(t, b, "", "produce", "t", "job")
		for handled, stored := range map[string]bool{"t": true, "other": false} {
			for _, message := range []string{"event", "-"} {
				var stderr bytes.Buffer
				world := worldOf(b, strings.NewReader("line\n"), io.Discard, &stderr)
				world.Env = append(world.Env, "MILLRACE_TOPIC="+handled, "MILLRACE_GROUP=q")
				code := cli.Run(t.Context(), commands, []string{"produce", "t", message}, world)
				require.Equal(t, stored, code == cli.ExitOK, "%s", &stderr)
			}
		}
	})
}

func TestTheAdviceOfRequireMatchCreatesAQueueForTheMessage(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "t", "require_match=yes")
		must(t, b, "", "queues", "create", "t", "orders", "--match", "type=order")
		publish := []string{"produce", "t", "paid", "-H", "type=payment"}
		refusal := talk(b, "", publish...).stderr
		advice := regexp.MustCompile(`queues create .*VALUE`).FindString(refusal)
		require.NotEmpty(t, advice, refusal)

		advice = strings.NewReplacer("QUEUE", "payments", "HEADER=VALUE", "type=payment").Replace(advice)
		must(t, b, "", strings.Fields(advice)...)
		must(t, b, "", publish...)
		require.Equal(t, "paid\n", must(t, b, "", "consume", "t", "--queue", "payments", "-n", "1"))
	})
}
