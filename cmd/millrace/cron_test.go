package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestRecurringSchedulesAreSetShownPausedAndRemoved(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "jobs", "-p", "3")
		set := []string{"cron", "set", "jobs", "tick", "@every 2s", "run", "-k", "k", "-H", "h:v", "--lane", "high"}
		require.Equal(t, "created tick of jobs: @every 2s (UTC); next at 2000-01-01T00:00:02Z\n", must(t, b, "", set...))
		require.Contains(t, must(t, b, "", set...), "unchanged tick")
		must(t, b, "", "cron", "set", "jobs", "daily", "CRON_TZ=Europe/Berlin 0 9 * * *")
		testenv.Sleep(3 * time.Second)
		must(t, b, "", "cron", "pause", "jobs", "tick")
		require.Equal(t, "topic,name,cron,zone,state,next,last,fired,skipped,owner,revision\n"+
			"jobs,daily,0 9 * * *,Europe/Berlin,active,2000-01-01T09:00:00+01:00,,0,0,,0\n"+
			"jobs,tick,'@every 2s,UTC,paused,,2000-01-01T00:00:02Z,1,0,,0\n", must(t, b, "", "cron", "ls", "-o", "csv"))
		require.Contains(t, must(t, b, "", "cron", "resume", "jobs", "tick"), "next at 2000-01-01T00:00:04Z")
		facts := parsed(t, must(t, b, "", "cron", "show", "jobs", "tick", "-o", "json"))
		require.Len(t, facts["next"], 5)
		require.Equal(t, "high", facts["lane"])
		require.Equal(t, parsed(t, `{"key":"k","value":"run","headers":[{"name":"h","value":"v"}]}`), facts["message"])
		must(t, b, "", "cron", "rm", "jobs", "tick")
		require.Equal(t, cli.ExitNotFound, talk(b, "", "cron", "show", "jobs", "tick").code)

		for cause, args := range map[string][]string{"quote the schedule": {"0", "9", "*", "*", "*"}, "never fires": {"0 0 30 2 *"},
			"latest, all or skip": {"@daily", "--missed", "some"}} {
			got := talk(b, "", append([]string{"cron", "set", "jobs", "bad"}, args...)...)
			require.Equal(t, cli.ExitUsage, got.code)
			require.Contains(t, got.stderr, cause)
		}
	})
}

func TestCronRunPublishesTheMessageNow(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "jobs", "-p", "1")
		must(t, b, "", "cron", "set", "jobs", "close", "@monthly", "month", "-k", "k")
		require.Equal(t, "published close as jobs/0@0\n", must(t, b, "", "cron", "run", "jobs", "close"))
		stored := must(t, b, "", "consume", "jobs", "--from", "start", "--to", "end", "-f", `%k %s\n`)
		require.Equal(t, "k month\n", stored)
		require.Equal(t, cli.ExitNotFound, talk(b, "", "cron", "run", "jobs", "missing").code)
	})
}
