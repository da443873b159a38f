package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv"
)

func TestAnOutdatedCommandSaysSoAndAppliesWithAHigherRevision(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		run := func(line string) string {
			got := talk(b, "", strings.Fields(line)...)
			require.Zero(t, got.code, got.stderr)
			return got.stdout + got.stderr
		}
		run("topics create t revision=2")
		run("queues create t q revision=2")
		run("cron set t s @daily --revision 2")
		for _, c := range []struct{ change, show, value string }{
			{"topics set t max_ids=777 revision=", "topics show t", "777"},
			{"queues set t q --match type=old revision=", "queues show t q", "type=old"},
			{"cron set t s @hourly --revision ", "cron show t s", "@hourly"},
		} {
			require.Contains(t, run(c.change+"1"), "revision 2 is in force; to apply it, give it a higher number")
			require.Regexp(t, `revision +2\n`, run(c.show))
			require.NotContains(t, run(c.show), " "+c.value)
			run(c.change + "3")
			require.Contains(t, run(c.show), " "+c.value)
		}

		run("cron rm t s --revision 4")
		require.Contains(t, run("cron set t s @daily --revision 3"), "revision 4 is in force")
		_, advice, _ := strings.Cut(talk(b, "", "cron", "show", "t", "s").stderr, "run: millrace ")
		run(advice)
		require.Contains(t, run("cron set t s @daily --revision 3"), "created s")
	})
}

func TestAnOutdatedCommandKeepsTheBacklog(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		run := func(line string) string { return must(t, b, "", strings.Fields(line)...) }
		run("queues create t q")
		must(t, b, "job\n", "produce", "t", "-H", "type=old")
		run("queues set t q revision=2")
		run("queues set t q --match type=new revision=1 --filter-backlog")
		require.EqualValues(t, 1, parsed(t, run("queues show t q -o json"))["ready"])
		run("queues set t q --match type=new revision=2 --filter-backlog")
		require.EqualValues(t, 0, parsed(t, run("queues show t q -o json"))["ready"])
	})
}

func TestSetWithARevisionIsComplete(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		run := func(line string) (stdout, stderr string) {
			got := talk(b, "", strings.Fields(line)...)
			require.Zero(t, got.code, got.stderr)
			return got.stdout, got.stderr
		}
		run("topics create t partitions=4 max_ids=777 retention=30d revision=2")
		run("queues create t q --match type=new --dead-letters other rate=5/s retain=no revision=2")
		for _, c := range []struct{ set, change, reset, protected string }{
			{"queues set t q ", "max_attempts=3", `(?s)rate +5/s +0.*retain +no +yes.*dead_letters +other +t.dlq.*match +type=new +none`, ""},
			{"topics set t ", "ttl=1h", `max_ids +777 +1000000`, "retention=30d\n"},
		} {
			_, warning := run(c.set + c.change)
			require.NotContains(t, warning, "stay")
			for _, dry := range []string{" --dry-run", " --yes"} {
				table, warning := run(c.set + c.change + " revision=3" + dry)
				require.Regexp(t, c.reset, table)
				_, protected, _ := strings.Cut(warning, "could remove or move messages: ")
				require.Equal(t, c.protected, protected)
			}
			table, _ := run(c.set + c.change + " --complete")
			require.NotRegexp(t, c.reset, table)
		}
	})
}

func TestSetAsksBeforeARevisionResetsAQueue(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", strings.Fields("queues create t q --match type=a --dead-letters private ordered=yes revision=1")...)
		raise := strings.Fields("queues set t q max_attempts=10 revision=2")
		refused := talk(b, "", raise...)
		require.NotZero(t, refused.code)
		require.Contains(t, refused.stderr, "does not name: ordered=yes dead_letter=private match=")

		must(t, b, "", strings.Fields("queues set t q max_attempts=10 revision=1")...)
		require.Contains(t, must(t, b, "", "queues", "show", "t", "q"), "type=a")
		must(t, b, "q\n", raise...)
		require.NotContains(t, must(t, b, "", "queues", "show", "t", "q"), "type=a")
	})
}
