package main

import (
	"flag"
	"reflect"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/backup"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestHelpListsEveryCommandUnderAHeading(t *testing.T) {
	text := runLine(commands, nil, "help", "all").stdout
	require.Regexp(t, `(?s)Getting started:.*  produce .*Queues and jobs:.*  queues ls .*Benchmarks:`, text)
	require.NotContains(t, text, "Other commands")
	for _, cmd := range commands {
		require.Equal(t, !cmd.Hidden, strings.Contains(text, "\n  "+strings.Replace(cmd.Name, "subs ", "queues ", 1)+"  "), cmd.Name)
	}
	require.Contains(t, runLine(commands, nil, "help", "-o", "json").stdout, `"subs ls"`)
}

func TestHelpFitsOnOneScreenAndNamesTheRest(t *testing.T) {
	for _, args := range [][]string{{}, {"help"}, {"--help"}} {
		got := runLine(commands, nil, args...)
		screen := got.stdout + got.stderr
		require.Less(t, strings.Count(screen, "\n"), 24, "the prompt needs a line too")
		for line := range strings.SplitSeq(screen, "\n") {
			require.LessOrEqual(t, len(line), 80, line)
		}
		require.Regexp(t, `(?s)produce, consume.*queues.*millrace help all.*positions`, screen)
	}
}

func TestNamesFromOtherBrokersGetASuggestion(t *testing.T) {
	for line, meant := range map[string]string{
		"publish t a":                            "produce",
		"help publish":                           "produce",
		"subscribe t":                            "consume",
		"topics create t retention.ms=1000":      "retention",
		"topics set t delete.retention.ms=1000":  "delete_retention",
		"topics create t cleanup.policy=compact": "cleanup",
		"topics create t --retention-ms 1000":    "--retention",
	} {
		require.Contains(t, runLine(commands, nil, strings.Fields(line)...).stderr, "did you mean "+meant+"?", line)
	}
}

func TestQueuesIsANameForSubs(t *testing.T) {
	require.Contains(t, runLine(commands, nil, "queues", "--help").stdout, "queues purge")
	require.Contains(t, runLine(commands, nil, "help", "queues", "rm").stdout, "usage: millrace queues rm")
	require.Contains(t, runLine(commands, nil, "queue", "ls").stderr, "did you mean queues?")
	require.Equal(t, []string{"create"}, cli.Complete(commands, []string{"queues", "cr"}, nil))
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		require.Contains(t, must(t, b, "", "queues", "create", "emails", "mailer"), "mailer of emails   queue,")
		require.Equal(t, must(t, b, "", "subs", "ls", "emails"), must(t, b, "", "queues", "list", "emails"))
	})
}

func TestSwappedTopicAndQueueAreExplained(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "queues", "create", "emails", "mailer")
		for line, want := range map[string]string{
			"jobs status emails mailer --id a": "swapped",
			"jobs cancel emails mailer --id a": "swapped",
			"queues show mailer emails":        "swapped",
			"jobs status emails other --id a":  "there is no topic",
		} {
			got := talk(b, "", strings.Fields(line)...)
			require.Equal(t, cli.ExitNotFound, got.code, line)
			require.Contains(t, got.stderr, want, line)
		}
	})
}

func TestARepeatedFlagMustKeepItsValue(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		got := talk(b, "", "produce", "-k", "a", "t", "-q", "--key=b", "x")
		require.Equal(t, cli.ExitUsage, got.code)
		require.Contains(t, got.stderr, "--key is given twice")
		for _, line := range []string{"produce t x -k a --key a", "produce t x --header a:1 --header b:2", "produce t -k=-k x", "produce t -k a key x"} {
			must(t, b, "", strings.Fields(line)...)
		}
	})
	require.NotContains(t, runLine(commands, nil, "help", "-o", "csv", "--", "-o", "json").stderr, "twice")
	require.Regexp(t, "twice", runLine(commands, nil, "config", "show", "--data-dir", "/a", "--storage.data_dir", "/b").stderr)
}

func TestListFlagsAreMarkedRepeatable(t *testing.T) {
	for _, cmd := range commands {
		fs := flag.NewFlagSet(cmd.Name, flag.ContinueOnError)
		cmd.Setup(fs)
		fs.VisitAll(func(f *flag.Flag) {
			if reflect.Indirect(reflect.ValueOf(f.Value)).Kind() == reflect.Slice {
				require.Contains(t, f.Usage, "repeatable", "%s --%s", cmd.Name, f.Name)
			}
		})
	}
}

func TestByteRatesMayEndInPerSecond(t *testing.T) {
	for _, cmd := range []cli.Command{backup.Backup, backup.Cluster, backup.RestoreTopic} {
		fs := flag.NewFlagSet(cmd.Name, flag.ContinueOnError)
		cmd.Setup(fs)
		require.NoError(t, fs.Set("rate", "5MiB/s"))
		require.Equal(t, "5MiB", fs.Lookup("rate").Value.String())
		require.Error(t, fs.Set("rate", "5MiB/h"))
	}
}

func TestACLAddSaysWhatItKeeps(t *testing.T) {
	dir := t.TempDir()
	add := func(args ...string) string {
		got := runLine(commands, nil, append([]string{"acl", "add", "-q", "--data-dir", dir, "everyone"}, args...)...)
		require.Equal(t, cli.ExitOK, got.code, got.stderr)
		return got.stderr
	}
	require.Empty(t, add("read", "topic:a"))
	require.Empty(t, add("read", "topic:a"))
	require.Empty(t, add("write", "topic:b"))
	require.Empty(t, add("delete", "topic:a", "--deny"))
	require.Regexp(t, "keeps read;", add("write", "topic:a"))
	require.Regexp(t, "keeps delete;", add("alter", "topic:a", "--deny"))
	require.Regexp(t, "keeps read,write;", add("describe", "topic:a"))
	require.Empty(t, add("all", "topic:a"))
}

func TestReferencesUseTheNameQueues(t *testing.T) {
	document := cli.Document(commands)
	require.Contains(t, document, "### millrace queues create\n")
	require.NotRegexp(t, `\bsubs [a-z]`, document)
}

func TestNegativeValuesAreRefusedWithTheReason(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		for line, want := range map[string]string{
			"queues create t q key_in_flight=-1": `queues create: key_in_flight = "-1": out of range: 0 to 1000000; 0 = no limit`,
			"queues create t q rate=-1/s":        "out of range",
			"topics create t retention=-1":       "out of range",
			"topics create t retention_bytes=-1": "out of range",
			"produce t x --count=-1":             "--count: must not be negative",
			"user set app --bytes=-1":            "--bytes: must not be negative",
		} {
			got := talk(b, "", strings.Fields(line)...)
			require.Equal(t, cli.ExitUsage, got.code, line)
			require.Contains(t, got.stderr, want, line)
		}
	})
}

func TestEmptyAndReplacedValuesAreRefused(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		for line, want := range map[string]string{
			"queues create t a --from=":                               "--from: the value is empty",
			"queues create t a dead_letters=":                         "dead_letters: the value is empty",
			"queues create t a --set dead_letters=x --dead-letters y": "dead_letters is given twice",
			"produce t x --at=":                                       "--at: the value is empty",
			"produce t x -k=":                                         "--key: the value is empty",
			"dlq drop t --yes --contains=":                            "--contains: the value is empty",
			"dlq drop t --contains --dry-run --yes":                   "--contains: the value is missing before --dry-run",
			"produce t --id --delay=1h x":                             "--id: the value is missing before --delay",
			"user token app --revoke=":                                "--revoke: the value is empty",
			"topics rm t --yes --context=":                            "--context: the value is empty",
		} {
			got := talk(b, "", strings.Fields(line)...)
			require.Equal(t, cli.ExitUsage, got.code, line)
			require.Contains(t, got.stderr, want, line)
		}
		require.Contains(t, talk(b, "", "cluster", "remove", "").stderr, "argument 1 is empty")
		require.Equal(t, cli.ExitNotFound, talk(b, "", "topics", "show", "t").code, "nothing was done")

		must(t, b, "", "produce", "t", "")
		must(t, b, "", "replay", "t", "--into", "u", "--rate=")
	})
}
