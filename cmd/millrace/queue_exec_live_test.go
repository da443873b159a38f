package main

import (
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

func TestCommandGetsTheMessageAndItsExitCodeSettlesIt(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "produce", "jobs", "one\nline", "-k", "key", "--partition", "0", "--lane", "high")
		got := talk(b, "", "consume", "jobs", "--queue", "w", "-n", "1", "--exec",
			`cat; echo "|$MILLRACE_TOPIC/$MILLRACE_PARTITION@$MILLRACE_OFFSET $MILLRACE_KEY $MILLRACE_ATTEMPT $MILLRACE_GROUP $MILLRACE_LANE"`)
		require.Equal(t, cli.ExitOK, got.code, got.stderr)
		require.Equal(t, "one\nline|jobs/0@0 key 1 w high\n", got.stdout, "what the command writes is all there is")
		require.Regexp(t, `^created queue w, from the start\njobs/0@0 attempt 1(/5)? exit 0 → acked  \S+\n1 message acked, 0 dead, 0 failed attempts\n$`, got.stderr)
		require.Equal(t, "1 acked", account(t, b, "jobs", "w"))
	})
}

func TestCommandHasItsOwnProcessGroup(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		if runtime.GOOS != "linux" {
			t.Skip("the process group is looked up in /proc, which Linux alone has")
		}
		b := testenv.Start(t)
		must(t, b, "", "produce", "jobs", "m")
		got := talk(b, "", "consume", "jobs", "--queue", "w", "-n", "1", "--exec", `test "$(cut -d' ' -f5 /proc/$$/stat)" = $$ || exit 65`)
		require.Contains(t, got.stderr, "1 message acked", "an interrupt of the terminal must not reach it: %s", got.stderr)
	})
}

func TestFailedCommandIsRetriedThenDeadLettered(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "produce", "jobs", "never")
		must(t, b, "", "subs", "create", "jobs", "w", "--backoff-min", "1ms", "--max-attempts", "3")
		got := talk(b, "", "consume", "jobs", "--queue", "w", "-n", "1", "--exec", "echo not today >&2; exit 75")
		require.Equal(t, cli.ExitOK, got.code, got.stderr)
		require.Equal(t, "not today\njobs/0@0 attempt 1/3 exit 75 → retry in 1ms\nnot today\njobs/0@0 attempt 2/3 exit 75 → retry in 2ms\n"+
			"not today\njobs/0@0 attempt 3/3 exit 75 → dead: \"exit status 75: not today\"\n0 messages acked, 1 dead, 2 failed attempts\n", got.stderr)
		testenv.Sleep(settle)
		require.Equal(t, "1 dead", account(t, b, "jobs", "w"))
		out := must(t, b, "", "dlq", "ls", "jobs")
		require.Regexp(t, `jobs\.dlq/0@0 +jobs/0@0 +w +3 +\S+ ago +max-attempts: exit status 75: not today\n`, out)
	})
}

func TestACommandThatFailsOnADeadLetterKeepsIt(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "produce", "jobs", "m", "--max-attempts", "1")
		must(t, b, "", "consume", "jobs", "--queue", "w", "-n", "1", "--exec", "exit 1")
		testenv.Sleep(settle)
		require.Contains(t, must(t, b, "", "queues", "show", "jobs.dlq", "dead-letters"), "max_attempts does not apply")

		must(t, b, "", "queues", "set", "jobs.dlq", "dead-letters", "backoff_min=1ms")
		reprocess := `test "$MILLRACE_ATTEMPT" -ge 7`
		got := talk(b, "", "consume", "jobs.dlq", "--queue", "dead-letters", "-n", "1", "--exec", reprocess)
		require.Contains(t, got.stderr, "jobs.dlq/0@0 attempt 5 exit 1 → retry")
		require.Equal(t, "1 acked", account(t, b, "jobs.dlq", "dead-letters"))
	})
}

func TestPermanentFailureIsDeadLetteredImmediately(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "produce", "jobs", "broken")
		got := talk(b, "", "consume", "jobs", "--queue", "w", "-n", "1", "--exec", "exit 65", "-o", "json")
		require.Equal(t, cli.ExitOK, got.code, got.stderr)
		require.Regexp(t, `^\{"topic":"jobs","partition":0,"offset":0,"attempt":1,"exit":65,"outcome":"dead","ms":[\d.]+,"reason":"exit status 65"\}\n$`, got.stdout)
		got = talk(b, "", "consume", "jobs", "--queue", "killed", "-n", "1", "--max-attempts", "1", "--exec", "kill -9 $$", "-o", "csv")
		require.Contains(t, got.stdout, "jobs,0,0,1,-1,dead,")
		require.Contains(t, got.stdout, "signal: killed")
	})
}

func TestWorkersShareTheMessagesAndCountThemExactly(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, strings.Repeat("m\n", 12), "produce", "jobs", "-", "-q")
		dir := t.TempDir()
		// Each command waits until another one runs beside it: one worker alone would never end.
		script := `touch ` + dir + `/$MILLRACE_OFFSET; while [ $(ls ` + dir + ` | wc -l) -lt 2 ]; do :; done`
		got := talk(b, "", "consume", "jobs", "--queue", "w", "-n", "5", "--workers", "3", "--exec", script, "-q")
		require.Equal(t, cli.ExitOK, got.code, got.stderr)
		require.Empty(t, got.stderr)
		names, err := filepath.Glob(filepath.Join(dir, "*"))
		require.NoError(t, err)
		require.Len(t, names, 5, "-n is exact")
		testenv.Sleep(settle)
		require.Equal(t, "7 ready 5 acked", account(t, b, "jobs", "w"), "the rest is given back")
	})
}

func TestCommandThatIgnoresStdinAndLeavesAChildSucceeds(t *testing.T) {
	system.Test(t) // the wait for the pipes of the command runs in real time
	b := brokertest.Start(t)
	file := filepath.Join(t.TempDir(), "large")
	require.NoError(t, os.WriteFile(file, make([]byte, 1<<20-1000), 0o600))
	must(t, b, "", "produce", "jobs", "--file", file)
	got := talk(b, "", "consume", "jobs", "--queue", "w", "-n", "1", "--exec", "sleep 3 & exit 0")
	require.Equal(t, cli.ExitOK, got.code, got.stderr)
	require.Equal(t, "1 acked", account(t, b, "jobs", "w"))
}

func TestDeadLettersAreListedRedrivenDroppedAndExported(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		require.Equal(t, cli.ExitNotFound, talk(b, "", "dlq", "ls", "jobs").code)
		must(t, b, "1\n2\n3\n4\n5\n6\n", "produce", "jobs", "-", "-q", "-k", "key", "-H", "h:1")
		require.Empty(t, must(t, b, "", "dlq", "ls", "jobs", "-o", "json"))
		must(t, b, "", "consume", "jobs", "--queue", "w", "-n", "6", "-q", "--max-attempts", "1", "--exec", `n=$(cat); echo "rest $((n%2))" >&2; test $n -gt 1 || exit 65; exit 1`)
		testenv.Sleep(settle)
		require.Equal(t, "6 dead", account(t, b, "jobs", "w"))
		require.Regexp(t, `(?s)COUNT +REASON.*\n +3 +max-attempts: exit status 1: rest 0 .*\n +2 +max-attempts: exit status 1: rest 1 .*\n +1 +rejected: exit status 65: rest 1 `,
			must(t, b, "", "dlq", "ls", "jobs", "--group-by", "reason"))
		require.Contains(t, must(t, b, "", "dlq", "ls", "jobs", "--group-by", "subscription", "-o", "csv"), "6,w,2")
		require.Regexp(t, `COUNT +QUEUE .*\n *6 +w `, must(t, b, "", "dlq", "ls", "jobs", "--group-by", "queue"))
		require.Equal(t, 2, strings.Count(must(t, b, "", "dlq", "ls", "jobs", "--since", "1h", "-n", "2", "-q", "-o", "json"), `"dead_letter"`))
		require.Empty(t, must(t, b, "", "dlq", "ls", "jobs", "--since", "+1h", "-o", "json"))

		out := must(t, b, "", "dlq", "show", "jobs/0@3")
		require.Regexp(t, `(?s)^dead letter +jobs\.dlq/0@3\norigin +jobs/0@3\n.*reason +max-attempts\n.*header +h=1\nerror +exit status 1: rest 0\nvalue +4\n\n.*PUBLISHED.*DEAD`, out)
		require.Equal(t, "jobs/0@3", parsed(t, must(t, b, "", "dlq", "show", "jobs.dlq/0@3", "-o", "json"))["origin"])
		require.Equal(t, cli.ExitNotFound, talk(b, "", "dlq", "show", "jobs/0@99").code)

		exported := strings.Split(strings.TrimSpace(must(t, b, "", "dlq", "export", "jobs", "--reason", "rest 0")), "\n")
		require.Len(t, exported, 3)
		facts := parsed(t, exported[0])
		require.Equal(t, "2", facts["value"])
		require.Equal(t, "key", facts["key"])
		require.Len(t, facts["headers"], 1, "those that the message had")

		require.Equal(t, "would put back 6 dead letters of jobs\n", must(t, b, "", "dlq", "redrive", "jobs", "--dry-run"))
		got := talk(b, "no\n", "dlq", "redrive", "jobs")
		require.Equal(t, cli.ExitRuntime, got.code)
		require.Contains(t, got.stderr, "This puts back 6 dead letters of jobs.")
		require.Equal(t, "put back 2 dead letters of jobs, 1 left\n", must(t, b, "jobs\n", "dlq", "redrive", "jobs", "--reason", "rest 0", "--limit", "2", "--rate", "1000/s"))
		require.Equal(t, "6 key h=1,x-redriven=1 2\n7 key h=1,x-redriven=1 4\n", must(t, b, "", "consume", "jobs", "--include-queue-only", "--from", "6", "-f", `%o %k %h %s\n`))
		require.Regexp(t, `REDRIVEN`, must(t, b, "", "trace", "jobs/0@6"))
		testenv.Sleep(settle)
		require.Equal(t, "4 ready 2 acked", account(t, b, "jobs.dlq", "dead-letters"), "no attempt is lost")

		require.Equal(t, "would drop 3 dead letters of jobs\n", must(t, b, "", "dlq", "drop", "jobs", "--reason", "rest 1", "--dry-run"))
		require.Equal(t, "dropped 3 dead letters of jobs\n", must(t, b, "", "dlq", "drop", "jobs", "--reason", "rest 1", "--yes"))
		got = talk(b, "", "dlq", "redrive", "jobs", "--yes", "--into", "elsewhere")
		require.Equal(t, cli.ExitNotFound, got.code)
		require.Contains(t, got.stderr, "elsewhere")
		must(t, b, "", "topics", "create", "elsewhere")
		testenv.Sleep(settle)
		require.Equal(t, "1 ready 5 acked", account(t, b, "jobs.dlq", "dead-letters"))
		require.Equal(t, `{"topic":"jobs","moved":1,"chosen":1,"dry_run":false}`+"\n", must(t, b, "", "dlq", "redrive", "jobs", "--yes", "--into", "elsewhere", "-o", "json"))
		require.Equal(t, "6\n", must(t, b, "", "consume", "elsewhere"))
		require.Empty(t, must(t, b, "", "dlq", "ls", "jobs", "-o", "json"))
		require.Equal(t, "put back 0 dead letters of jobs\n", must(t, b, "", "dlq", "redrive", "jobs", "--yes"))
		require.Equal(t, "6 acked", account(t, b, "jobs.dlq", "dead-letters"))
		for line, want := range map[string]string{
			"dlq ls jobs --reason (": "--reason", "dlq ls jobs --since soon": "--since", "dlq redrive jobs --rate fast": "100/s", "dlq show jobs": "topic/partition@offset",
			"dlq ls jobs --group-by time": "not one of", "dlq export jobs -o csv": "JSON only", "dlq drop jobs --rate 1": "unknown flag",
		} {
			got := talk(b, "", strings.Fields(line)...)
			require.Equal(t, cli.ExitUsage, got.code, "%s: %s", line, got.stderr)
			require.Contains(t, got.stderr, want, line)
		}
	})
}

func TestDeadLettersInACustomTopicAreFound(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "produce", "jobs", "a")
		must(t, b, "", "subs", "create", "jobs", "w", "--dead-letters", "graveyard")
		must(t, b, "", "consume", "jobs", "--queue", "w", "-n", "1", "-q", "--exec", "exit 65")
		testenv.Sleep(settle)
		require.Contains(t, must(t, b, "", "dlq", "ls", "jobs"), "graveyard/0@0  jobs/0@0")
		must(t, b, "", "dlq", "redrive", "jobs", "--yes")
		require.Equal(t, "a\n", must(t, b, "", "consume", "jobs", "--queue", "w", "-n", "1"))
	})
}

func TestAnAckDoesNotWaitForTheSettingsOfItsQueue(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var asked atomic.Int32
		b := testenv.Start(t, brokertest.Options{Server: func(o *server.Options) {
			o.Refuse = func(op string) error {
				if op != "SUBSCRIPTION_SHOW" {
					return nil
				}
				asked.Add(1)
				return &protocol.Error{Code: protocol.Denied}
			}
		}})
		must(t, b, "a\nb\nc\n", "produce", "jobs")
		must(t, b, "", "consume", "jobs", "--queue", "w", "-n", "3", "--exec", "true")
		require.EqualValues(t, 1, asked.Load())
	})
}

func TestExecFollowsAChangeOfMaxAttempts(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{})
		must(t, b, "", "topics", "create", "work")
		must(t, b, "", "subs", "create", "work", "w", "--backoff-min", "1ms", "--max-attempts", "1")
		var worker sync.WaitGroup
		worker.Go(func() {
			got := talk(b, "", "consume", "work", "--queue", "w", "-n", "1", "--exec", "false")
			assert.Regexp(t, `(?s)attempt 1/2 exit 1 → retry (with)?in 1 ?ms.*attempt 2/2 exit 1 → dead`, got.stderr)
		})
		testenv.Sleep(time.Second)
		must(t, b, "", "subs", "set", "work", "w", "--max-attempts", "2")
		must(t, b, "a\n", "produce", "work")
		worker.Wait()
	})
}
