package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
)

// fill makes topic t with n partitions and messages "partition:number" in each of them.
func fill(t *testing.T, b *brokertest.Broker, partitions, each int) {
	t.Helper()
	must(t, b, "", "topics", "create", "t", "-p", fmt.Sprint(partitions))
	add(t, b, partitions, 0, each)
}

// add sends messages from first on to each of the partitions.
func add(t *testing.T, b *brokertest.Broker, partitions, first, each int) {
	t.Helper()
	for p := range partitions {
		var s strings.Builder
		for i := first; i < first+each; i++ {
			fmt.Fprintf(&s, "%d:%d\n", p, i)
		}
		must(t, b, s.String(), "produce", "t", "-", "-q", "--partition", fmt.Sprint(p))
	}
}

// lines are those of an output, in order.
func lines(text string) []string {
	list := strings.Split(strings.TrimSuffix(text, "\n"), "\n")
	slices.Sort(list)
	return list
}

// standing returns the committed offset and lag of group g in each partition of t.
func standing(t *testing.T, b *brokertest.Broker) (text string) {
	t.Helper()
	for _, p := range parsed(t, must(t, b, "", "groups", "show", "g", "-o", "json"))["partitions"].([]any) {
		at := p.(map[string]any)
		text += fmt.Sprintf("%v+%v ", at["committed"], at["lag"])
	}
	return strings.TrimSpace(text)
}

func TestGroupPrintsAndCommitsExactlyAsManyAsAskedFor(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		fill(t, b, 1, 10)
		got := talk(b, "", "consume", "t", "-g", "g", "-n", "4")
		require.Equal(t, cli.ExitOK, got.code, got.stderr)
		require.Equal(t, "0:0\n0:1\n0:2\n0:3\n", got.stdout)
		require.Contains(t, got.stderr, "group g: assigned t/0\n")
		require.Equal(t, "4+6", standing(t, b))
		require.Equal(t, "0:4\n0:5\n", must(t, b, "", "consume", "t", "--group", "g", "-n", "2", "-q"))
		require.Equal(t, "0:6\n0:7\n0:8\n0:9\n", must(t, b, "", "consume", "t", "-g", "g", "--idle", "2s", "-q"), "the rest, and no more")
		require.Equal(t, "10+0", standing(t, b))
		got = talk(b, "", "consume", "t", "-g", "g", "-n", "1", "--idle", "100ms", "-q")
		require.Equal(t, cli.ExitTimeout, got.code, got.stderr)
		require.Equal(t, "0:9\n", must(t, b, "", "consume", "t", "-g", "late", "--from", "-1", "-n", "1", "-q"), "each group has a place of its own")
		require.Contains(t, talk(b, "", "consume", "t", "-g", "late", "--from", "start", "--idle", "100ms").stderr, "where --from is ignored; millrace groups seek moves it")
		got = talk(b, "", "consume", "nope", "-g", "g", "-n", "1")
		require.Equal(t, cli.ExitNotFound, got.code)
		require.Contains(t, got.stderr, "--wait waits for it")
	})
}

func TestMembersShareATopicAndRebalanceWhenOneExits(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		fill(t, b, 4, 0)
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		gone, stop := context.WithCancel(ctx)
		defer stop()
		one, two := background(gone, b, nil, "consume", "t", "-g", "g"), background(ctx, b, nil, "consume", "t", "-g", "g")
		testenv.Sleep(settle)
		facts := parsed(t, must(t, b, "", "groups", "show", "g", "-o", "json"))
		require.Equal(t, "stable", facts["state"])
		require.Len(t, facts["members"], 2)
		add(t, b, 4, 0, 5)
		testenv.Sleep(settle)
		require.Equal(t, 10, strings.Count(one.Stdout.String(), "\n"))
		require.Equal(t, 10, strings.Count(two.Stdout.String(), "\n"))
		stop()
		require.Equal(t, cli.ExitOK, <-one.code, one.Stderr.String())
		require.Contains(t, one.Stderr.String(), "group g: releasing t/")
		add(t, b, 4, 5, 5)
		testenv.Sleep(settle)
		require.Equal(t, 30, strings.Count(two.Stdout.String(), "\n"), "%s%s", &two.Stdout, &two.Stderr)
		cancel()
		require.Equal(t, cli.ExitOK, <-two.code)
		var want []string
		for p := range 4 {
			for i := range 10 {
				want = append(want, fmt.Sprintf("%d:%d", p, i))
			}
		}
		slices.Sort(want)
		require.Equal(t, want, lines(one.Stdout.String()+two.Stdout.String()), "each message once")
		require.Equal(t, "10+0 10+0 10+0 10+0", standing(t, b))
	})
}

func TestGroupsAreShownListedAndRemoved(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		fill(t, b, 2, 5)
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		run := background(ctx, b, nil, "consume", "t", "-g", "g", "--instance", "one", "--session", "1s")
		testenv.Sleep(settle)
		require.Equal(t, 10, strings.Count(run.Stdout.String(), "\n"))
		testenv.Sleep(settle)
		require.Equal(t, "5+0 5+0", standing(t, b))
		facts := parsed(t, must(t, b, "", "groups", "show", "g", "-o", "json"))
		require.Equal(t, "stable", facts["state"])
		require.Positive(t, facts["generation"])
		m := facts["members"].([]any)[0].(map[string]any)
		require.Equal(t, []any{memberNow(), "one", "stable", 2.0, 0.0, 0.0, 1.0, ""}, []any{m["client"], m["instance"], m["phase"], m["partitions"], m["lag"], m["lag_seconds"], m["session_seconds"], m["mark"]})
		p := facts["partitions"].([]any)[1].(map[string]any)
		require.Equal(t, []any{"t", 1.0, 5.0, 5.0, 0.0, 0.0, m["member"], false}, []any{p["topic"], p["partition"], p["committed"], p["end"], p["lag"], p["lag_seconds"], p["owner"], p["moving"]})
		text := must(t, b, "", "groups", "show", "g")
		require.Regexp(t, `^g   stable   generation 1   1 member   lag 0 records, 0s behind\nNo message waits for the group.\n\nMEMBER +CLIENT +INSTANCE +PHASE +SINCE +HEARD +PARTITIONS +LAG +BEHIND +MARK\n`, text)
		require.Regexp(t, `\nTOPIC +PARTITION +COMMITTED +END +LAG +BEHIND +OWNER +CLIENT +EPOCH +MOVING\n`, text)
		require.Regexp(t, `\nt +1 +5 +5 +0 +0s +[0-9a-f]{16} +\S+ pid \d+ +1 +false\n$`, text)
		require.Regexp(t, `(?s)RATE`, must(t, b, "", "groups", "show", "g", "--over", "10ms"))
		require.Equal(t, 3, strings.Count(must(t, b, "", "groups", "show", "g", "-o", "csv"), "\n"))
		must(t, b, "", "consume", "t", "-g", "other", "-n", "1", "-q")
		require.Regexp(t, `^GROUP +STATE +MEMBERS +GENERATION +TOPICS +PARTITIONS\ng +stable +1 +1 +1 +2\nother +empty +0 +\d+ +\d+ +\d+\n$`, must(t, b, "", "groups", "ls"))
		require.Equal(t, 1, strings.Count(must(t, b, "", "groups", "ls", "o*", "-o", "json"), "\n"))

		got := talk(b, "", "groups", "rm", "g", "--yes")
		require.Equal(t, cli.ExitRuntime, got.code)
		require.Contains(t, got.stderr, "group g has 1 member; stop them first")
		got = talk(b, "not it\n", "groups", "rm", "other")
		require.Equal(t, cli.ExitRuntime, got.code)
		require.Contains(t, got.stderr, "nothing was done")
		require.Equal(t, "would forget other: its positions in 2 partitions\n", must(t, b, "", "groups", "rm", "other", "--dry-run"))
		require.Equal(t, "forgot other: its positions in 2 partitions\n", must(t, b, "other\n", "groups", "rm", "other"))
		cancel()
		require.Equal(t, cli.ExitOK, <-run.code)
		testenv.Sleep(settle)
		require.Equal(t, cli.ExitOK, talk(b, "", "groups", "rm", "g", "--yes").code, "when its session is over")
		require.Empty(t, must(t, b, "", "groups", "ls", "-o", "json"))
		b.Restart(false)
		for _, line := range []string{"groups show g", "groups rm g --yes", "groups show other"} {
			got = talk(b, "", strings.Fields(line)...)
			require.Equal(t, cli.ExitNotFound, got.code, line)
			require.Contains(t, got.stderr, "there is no group", line)
		}
		require.Equal(t, []string{"0:0", "0:1", "1:0", "1:1"}, lines(must(t, b, "", "consume", "t", "-g", "g", "--to", "2", "-q")), "it begins anew")
	})
}

func TestSeekMovesAnActiveGroup(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		fill(t, b, 2, 5)
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		run := background(ctx, b, nil, "consume", "t", "-g", "g")
		all := func(n int) {
			t.Helper()
			testenv.Sleep(settle)
			require.Equal(t, n, strings.Count(run.Stdout.String(), "\n"), "%s", &run.Stdout)
			require.Equal(t, "5+0 5+0", standing(t, b), "%s", &run.Stdout)
		}
		all(10)
		got := talk(b, "", "groups", "seek", "g", "t", "--to", "start", "--dry-run")
		require.Equal(t, cli.ExitOK, got.code, got.stderr)
		require.Regexp(t, `^TOPIC +PARTITION +BEFORE +AFTER +CHANGE\nt +0 +5 +0 +-5\nt +1 +5 +0 +-5\n$`, got.stdout)
		require.Equal(t, "would be moved\n", got.stderr)
		got = talk(b, "g\n", "groups", "seek", "g", "t/1", "--to", "-2", "-o", "json")
		require.Equal(t, cli.ExitOK, got.code, got.stderr)
		require.Equal(t, `{"topic":"t","partition":1,"before":5,"after":3,"change":-2}`+"\n", got.stdout)
		require.Contains(t, got.stderr, "which is running with 1 member: they lose the affected partitions and resume at the new position")
		all(12)
		require.Equal(t, 2, strings.Count(run.Stdout.String(), "1:4\n"))
		require.Equal(t, 1, strings.Count(run.Stdout.String(), "0:4\n"))
		require.Contains(t, run.Stderr.String(), "group g: lost t/1\n")
		must(t, b, "", "groups", "seek", "g", "t", "--to", "start", "--yes")
		all(22)
		cancel()
		require.Equal(t, cli.ExitOK, <-run.code)
	})
}

func TestSeekWarnsThatAQueueDoesNotMove(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "queues", "create", "t", "mailer")
		got := talk(b, "", "groups", "seek", "mailer", "t", "--to", "start", "--yes", "-q")
		require.Equal(t, cli.ExitOK, got.code, got.stderr)
		require.Contains(t, got.stderr, "not the queue mailer")
		require.Contains(t, got.stderr, "millrace queues rewind t ")
		require.NotContains(t, talk(b, "", "groups", "seek", "g", "t", "--to", "start", "--yes").stderr, "warning")
	})
}

func TestInvalidSeeksAreRefusedWithAdvice(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		fill(t, b, 2, 5)
		must(t, b, "", "consume", "t", "-g", "g", "-n", "10", "-q")
		for line, want := range map[string]struct {
			code cli.ExitCode
			text string
		}{
			"groups seek g t --to 6":                                  {cli.ExitRuntime, "OFFSET_OUT_OF_RANGE: topic t, partition 0: offset 6 is outside [0, 5)"},
			"groups seek g t/1 --to 99":                               {cli.ExitRuntime, "[0, 5)"},
			"groups seek g t --to nowhere":                            {cli.ExitUsage, "-100"},
			"groups seek g t --to -5x":                                {cli.ExitUsage, "-100"},
			"groups seek g t":                                         {cli.ExitUsage, "--to POSITION"},
			"groups seek g t/x --to end":                              {cli.ExitUsage, "is not a partition"},
			"groups seek g t/5000 --to end":                           {cli.ExitUsage, "is not a partition"},
			"groups seek g t/2 --to end":                              {cli.ExitNotFound, "UNKNOWN_PARTITION"},
			"groups seek g nope --to end":                             {cli.ExitNotFound, "UNKNOWN_TOPIC"},
			"groups seek g a/b/c --to end":                            {cli.ExitUsage, "is not a partition"},
			"groups seek " + strings.Repeat("g", 256) + " t --to end": {cli.ExitUsage, "256 bytes"},
			"groups show " + strings.Repeat("g", 256):                 {cli.ExitUsage, "256 bytes"},
			"groups rm " + strings.Repeat("g", 256):                   {cli.ExitUsage, "256 bytes"},
		} {
			got := talk(b, "", append(strings.Fields(line), []string{"--yes"}[:min(1, strings.Count(line, "seek"))]...)...)
			require.Equal(t, want.code, got.code, "%s: %s", line, got.stderr)
			require.Contains(t, got.stderr, want.text, line)
		}
		require.Equal(t, "5+0 5+0", standing(t, b), "nothing moved")
		got := talk(b, "no\n", "groups", "seek", "g", "t", "--to", "0")
		require.Equal(t, cli.ExitRuntime, got.code)
		require.Equal(t, "5+0 5+0", standing(t, b))
		long := strings.Repeat("g", 255)
		must(t, b, "", "groups", "seek", long, "t", "--to", "end", "--yes")
		require.Contains(t, must(t, b, "", "groups", "show", long), long)
	})
}

func TestGroupReadsToAPositionAndEnds(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		fill(t, b, 3, 10)
		got := talk(b, "", "consume", "t", "-g", "g", "--from", "2", "--to", "6")
		require.Equal(t, cli.ExitOK, got.code, got.stderr)
		require.Equal(t, []string{"0:2", "0:3", "0:4", "0:5", "1:2", "1:3", "1:4", "1:5", "2:2", "2:3", "2:4", "2:5"}, lines(got.stdout))
		require.Contains(t, got.stderr, "all partitions have reached --to; this member consumed 12 messages\n")
		require.Equal(t, "6+4 6+4 6+4", standing(t, b))
		got = talk(b, "", "consume", "t", "-g", "g", "--to", "6", "-q")
		require.Equal(t, outcome{code: cli.ExitOK}, got, "it is there already")
		require.Equal(t, 6, strings.Count(must(t, b, "", "consume", "t", "-g", "g", "--to", "-2", "-q"), "\n"))
		require.Equal(t, "8+2 8+2 8+2", standing(t, b))
		var runs []*runningLine
		for range 2 {
			runs = append(runs, background(context.Background(), b, nil, "consume", "t", "-g", "two", "--to", "end"))
		}
		out := ""
		for _, r := range runs {
			require.Equal(t, cli.ExitOK, <-r.code, "each member exits when the group has read everything: %s", &r.Stderr)
			out += r.Stdout.String()
		}
		require.Len(t, slices.Compact(lines(out)), 30)
		require.Equal(t, outcome{code: cli.ExitOK}, talk(b, "", "consume", "t", "-g", "new", "--to", "start", "-q"))
	})
}

// Reported elsewhere (kafkajs#562): a reader is stuck at a compacted offset.
func TestGroupEndsAtAPositionThatCompactionEmptied(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "t", "--cleanup", "compact", "--segment", "64KiB", "--min-dirty", "1%")
		produceInParts(t, b, keyedLines(400), "t", "--split-key", ":")
		produceInParts(t, b, keyedLines(400), "t", "--split-key", ":")
		must(t, b, "", "topics", "compact", "t", "--wait")
		require.Equal(t, cli.ExitNotFound, talk(b, "", "groups", "show", "g").code)
		got := talk(b, "", "consume", "t", "-g", "g", "--to", "350", "-q")
		require.Equal(t, cli.ExitOK, got.code, got.stderr)
		require.Less(t, strings.Count(got.stdout, "\n"), 300, "compaction took what later messages replaced")
		for at := 0; at < 801; at += 50 { // some fall in gaps left by compaction
			must(t, b, "", "groups", "seek", "g", "t", "--to", fmt.Sprint(at+1), "--yes", "-q")
			facts := parsed(t, must(t, b, "", "groups", "show", "g", "-o", "json"))
			require.NotNil(t, facts["lag_seconds"], "how far it is behind at %d is known though the message there is gone", at+1)
		}
	})
}

func TestCommandOfAGroupRunsForEachMessageAndStopsAtAFailure(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "a\nb\nc\n", "produce", "t", "-", "-q", "-k", "key", "--lane", "high")
		got := talk(b, "", "consume", "t", "-g", "g", "--exec", `v=$(cat); echo $v $MILLRACE_TOPIC/$MILLRACE_PARTITION@$MILLRACE_OFFSET $MILLRACE_KEY $MILLRACE_LANE $MILLRACE_GROUP; test $v != b || { echo broken >&2; exit 7; }`)
		require.Equal(t, cli.ExitRuntime, got.code, got.stderr)
		require.Equal(t, "a t/0@0 key high g\nb t/0@1 key high g\n", got.stdout)
		require.Regexp(t, `t/0@0 exit 0  \S+\n`, got.stderr)
		require.Contains(t, got.stderr, "t/0@1: the command failed, so group g does not advance past it: exit status 7: broken")
		require.Equal(t, "1+2", standing(t, b))
		require.Equal(t, "b\nc\n", must(t, b, "", "consume", "t", "-g", "g", "-n", "2", "-q", "--exec", "cat; echo"))
		require.Equal(t, "3+0", standing(t, b))
	})
}

func TestQueuesOfTheSameNameAreMentioned(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "a\n", "produce", "t", "-", "-q")
		must(t, b, "", "consume", "t", "--queue", "g", "-n", "1")
		got := talk(b, "", "consume", "t", "-g", "g", "-n", "1")
		require.Equal(t, "a\n", got.stdout, "the group has a place of its own")
		require.Contains(t, got.stderr, "t also has a queue g; to consume it, use consume --queue g\n")
	})
}

func TestLagIsCheckedAsMonitoringPluginsDo(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		fill(t, b, 2, 10)
		must(t, b, "", "consume", "t", "-g", "g", "-n", "20", "-q")
		must(t, b, "", "groups", "seek", "g", "t/1", "--to", "-7", "--yes")
		for line, want := range map[string]struct {
			code cli.ExitCode
			text string
		}{
			"check lag g --warn 8":                                {0, `^LAG OK - g: at most 7 records, \d+\.\d s behind, most in t/1 \| lag=7;8;;0 age=\d+(\.\d+)?s;;;0\n$`},
			"check lag g t --warn 7 --crit 1k":                    {1, `^LAG WARNING - g of t: at most 7 records, .* \| lag=7;7;1000;0 `},
			"check lag g --warn 1 --crit 7":                       {2, `^LAG CRITICAL - g: `},
			"check lag g --warn-age 1h":                           {0, `age=\S+;3600;;0\n$`},
			"check lag g --crit-age 0":                            {2, `^LAG CRITICAL - `},
			"check lag g --warn-age 0 --crit 99":                  {1, `^LAG WARNING - `},
			"check lag g":                                         {3, `^LAG UNKNOWN - g: no threshold: `},
			"check lag g --warn 8 --crit 7":                       {3, `^LAG UNKNOWN - g: --warn is above --crit`},
			"check lag none --warn 1":                             {3, `^LAG UNKNOWN - none: there is no group "none"`},
			"check lag g nope --warn 1":                           {3, `^LAG UNKNOWN - g of nope: group g does not read topic "nope"\n$`},
			"check lag g --warn 1 -a 127.0.0.1:1 --timeout 100ms": {3, `^LAG UNKNOWN - g: no broker at 127\.0\.0\.1:1`},
		} {
			got := talk(b, "", strings.Fields(line)...)
			require.Equal(t, want.code, got.code, "%s: %s%s", line, got.stdout, got.stderr)
			require.Regexp(t, want.text, got.stdout, line)
			require.Empty(t, got.stderr, line)
			require.Equal(t, 1, strings.Count(got.stdout, "\n"), line)
		}
		facts := parsed(t, talk(b, "", "check", "lag", "g", "--crit", "7", "-o", "json").stdout)
		require.Equal(t, []any{"CRITICAL", 7.0, "t/1"}, []any{facts["state"], facts["lag"], facts["worst"]})
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		idle := background(ctx, b, nil, "consume", "t", "-g", "never", "--exec", "exit 1")
		require.Equal(t, cli.ExitRuntime, <-idle.code)
		testenv.Sleep(2 * time.Minute)
		got := talk(b, "", "check", "lag", "never", "--warn-age", "60")
		require.Equal(t, cli.ExitCode(1), got.code, "a group that is stuck on its first message has an age: %s", got.stdout)
	})
}

// A killed member has committed only what it printed, so its successor prints the rest. A terminated member commits all
// that it printed.
func TestKilledMemberLosesNothingAndATerminatedOneRepeatsNothing(t *testing.T) {
	t.Parallel()
	p := launchBroker(t, t.TempDir())
	const total = 300
	var in strings.Builder
	for n := range total {
		fmt.Fprintf(&in, "m%d\n", n)
	}
	flag := t.TempDir() + "/"
	feed := launch(t, strings.NewReader(in.String()), "produce", "t", "-", "-q", "-a", p.ports.Client)
	require.Equal(t, cli.ExitOK, feed.wait(t))
	work := "read v; echo $v >> " + flag + "done; test $v != m20 || { touch " + flag + "stuck; until test -e " + flag + "go; do sleep 0.02; done; }"
	one := launch(t, nil, "consume", "t", "-g", "g", "-a", p.ports.Client, "--session", "1s", "--exec", work)
	require.Eventually(t, func() bool { return p.ask("health").code == cli.ExitOK && fileThere(flag+"stuck") }, patience, look)
	one.Signal(t, syscall.SIGKILL)
	require.NoError(t, os.WriteFile(flag+"go", nil, 0o600))
	one.wait(t)
	two := launch(t, nil, "consume", "t", "-g", "g", "-a", p.ports.Client, "--auto-ack")
	require.Eventually(t, func() bool { return strings.Contains(two.Stdout.String(), "m100\n") }, patience, look, "%s", &two.Stderr)
	two.Signal(t, syscall.SIGTERM)
	require.Equal(t, cli.ExitOK, two.wait(t), two.Stderr.String())
	three := p.ask("consume", "t", "-g", "g", "--to", "end", "-q")
	require.Equal(t, cli.ExitOK, three.code, three.stderr)
	require.True(t, strings.HasPrefix(two.Stdout.String(), "m20\n"), "what the killed one had not finished comes again, and nothing before: %.20q", &two.Stdout)
	var want []string
	for n := range total - 20 {
		want = append(want, fmt.Sprintf("m%d", n+20))
	}
	require.Equal(t, want, strings.Fields(two.Stdout.String()+three.stdout), "once each behind that")
}

func fileThere(name string) bool {
	_, err := os.Stat(name)
	return err == nil
}

// memberNow returns the name of the members in this process.
func memberNow() string {
	host, _ := os.Hostname() // it has one
	return fmt.Sprintf("%s pid %d", host, os.Getpid())
}

func TestTheRateOfAGroupLeavesOutRemovedRecords(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "t", "-p", "1")
		must(t, b, strings.Repeat("x\n", 1000), "produce", "t", "-q")
		cl := b.Client()
		require.NoError(t, cl.CommitGroup(t.Context(), "g", "t", map[uint32]uint64{0: 10}))
		run := background(t.Context(), b, nil, "groups", "show", "g", "--over", "10s")
		testenv.Sleep(time.Second)
		must(t, b, "", "topics", "trim", "t", "--to", "800", "--yes")
		require.NoError(t, cl.CommitGroup(t.Context(), "g", "t", map[uint32]uint64{0: 820}))
		testenv.Sleep(10 * time.Second)
		require.Contains(t, run.Stdout.String(), " 2/s ")
	})
}
