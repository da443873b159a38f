package main

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestTopicsLsMarksTopicsWithPartitionsWithoutALeader(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		for name, replicas := range map[string]uint64{"single": 1, "triple": 3} {
			_, err := c.Nodes[0].Broker.Create(name, protocol.TopicSettings{{ID: protocol.SettingReplicas, Value: replicas}})
			require.NoError(t, err)
		}
		c.Settle()
		dead := c.Leader("single", 0)
		dead.Kill()
		c.Leader("", 0)
		c.Leader("triple", 0)
		testenv.Sleep(time.Second)

		got := startOnMemnet(t.Context(), c.Others(dead)[0].Addr, nil, "topics", "ls", "--no-routing").wait()
		require.Regexp(t, `single .* no-leader\ntriple .* ok\n`, got.stdout)
		require.Contains(t, got.stderr, "records and bytes of single leave out 1 partition without a leader")

		got = startOnMemnet(t.Context(), c.Others(dead)[0].Addr, nil, "groups", "ls", "--no-routing").wait()
		require.Contains(t, got.stderr, "groups may be missing")
		got = startOnMemnet(t.Context(), c.Others(dead)[0].Addr, nil, "top", "-b", "-n", "1", "--no-routing").wait()
		require.Contains(t, got.stdout, "groups may be missing", got.stderr)
		require.Contains(t, got.stdout, "the queues of 1 topic are incomplete")
		got = startOnMemnet(t.Context(), c.Others(dead)[0].Addr, nil, "groups", "show", "billing", "--no-routing").wait()
		require.Contains(t, got.stderr, "was not found, but a partition's leader does not answer")
	})
}

func TestCommandsShowWhatIsAvailable(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		node := c.Nodes[0]
		run := func(limit time.Duration, line string) outcome {
			ctx, cancel := context.WithTimeout(t.Context(), limit)
			defer cancel()
			return startOnMemnet(ctx, node.Addr, nil, strings.Fields(line+" --no-routing")...).wait()
		}
		prepare := func(lines ...string) {
			for _, line := range lines {
				got := run(time.Minute, line)
				require.Equal(t, cli.ExitOK, got.code, "%s: %s", line, got.stderr)
			}
		}
		prepare("topics create s -p 3 replicas=1 max_backlog=1000", "topics create t", "cron set t nightly @daily", "subs create s q",
			"topics create tasks.mail -p 3 replicas=1", "subs create tasks.mail workers")
		for _, n := range []string{"0", "1", "2"} {
			prepare("produce s a b -k k --partition "+n, "produce s c --delay 1h --partition "+n)
		}
		for n := range uint32(3) {
			_, err := jobs.Act(t.Context(), c.Client(), protocol.OpMessageDead, "s", "q", []protocol.Address{{Topic: "s", Partition: n}})
			require.NoError(t, err)
		}
		prepare("consume s -g g -n 3")
		c.Settle()
		dead := c.Leader("s", 0)
		node = c.Others(dead)[0]
		dead.Kill()
		testenv.Sleep(10 * time.Second)

		for _, want := range []struct {
			line, stdout string
			code         cli.ExitCode
		}{
			{"topics ls", `t .* ok`, cli.ExitOK},
			{"topics ls -q -o csv", `s,3,4,`, cli.ExitOK},
			{"topics show s", `0 +failed( +-){7}\s+1 +ok`, cli.ExitOK},
			{"topics show s -o csv", `0,failed,0,0,0,`, cli.ExitOK},
			{"groups ls -q", `g +empty`, cli.ExitOK},
			{"groups show g -q -o csv", `s,2,`, cli.ExitOK},
			{"groups ls", `g +empty`, cli.ExitOK},
			{"groups show g", `lag .* in the readable partitions.*\n1 of 3 partitions is unavailable`, cli.ExitOK},
			{"subs ls s", `q .* unavailable`, cli.ExitTimeout},
			{"subs ls", `s +q +unavailable`, cli.ExitTimeout},
			{"subs show s q", `without partition 0: 4 accepted = 2 ready`, cli.ExitTimeout},
			{"subs show s q -o json", `"unavailable_partitions":\[0\]`, cli.ExitTimeout},
			{"peek s --queue q", `s/2@1`, cli.ExitTimeout},
			{"search k", `s/2@1`, cli.ExitTimeout},
			{"search mail:1:0:welcome", ``, cli.ExitTimeout},
			{"search none", ``, cli.ExitTimeout},
			{"transactions ls --topic s", ``, cli.ExitTimeout},
			{"trace s --key k", `s/2@1`, cli.ExitTimeout},
			{"trace s/0@1", `^$`, cli.ExitTimeout},
			{"delay ls s", `s/2#`, cli.ExitTimeout},
			{"delay peek s", `s/2#`, cli.ExitTimeout},
			{"delay stats s", `2 messages waiting.*without partition 0`, cli.ExitTimeout},
			{"dlq ls s", `s/\d@0`, cli.ExitTimeout},
			{"cron ls", `nightly`, cli.ExitTimeout},
			{"top -b -n 1 -i 100ms", `s +q +0 +2\+\?`, cli.ExitTimeout},
		} {
			got := run(time.Second, want.line)
			assert.Regexp(t, want.stdout, got.stdout, want.line)
			assert.Regexp(t, "leader", got.stderr, want.line)
			assert.NotContains(t, got.stderr, "deadline", want.line)
			assert.Equal(t, want.code, got.code, "%s: %s", want.line, got.stderr)
		}
		for _, line := range []string{"subs rm s q --yes", "dlq drop s --yes"} {
			got := run(5*time.Minute, line)
			assert.Equal(t, cli.ExitTimeout, got.code, "%s: %s", line, got.stderr)
		}

		const gap = "records plus an unknown number in 1 partition"
		questions := map[string]string{
			"topics rm s -q":            gap,
			"topics trim s --to end -q": "It leaves out 1 partition whose preview failed.",
		}
		for line, want := range questions {
			got := startOnMemnet(t.Context(), node.Addr, strings.NewReader("no\n"), strings.Fields(line+" --no-routing")...).wait()
			assert.Contains(t, got.stderr, want, line)
		}
		assert.Contains(t, run(time.Minute, "topics rm s --dry-run -q").stdout, gap)
		got := run(time.Minute, "topics rm s --yes --force -q -o json")
		assert.Contains(t, got.stdout, `"unavailable_partitions":[0]`, got.stderr)
		assert.Contains(t, got.stderr, "s/0 are not counted")
	})
}

func TestTopicsRmDoesNotCountOnANodeThatIsCutOff(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		run := func(line string) outcome {
			return startOnMemnet(t.Context(), c.Nodes[1].Addr, nil, strings.Fields(line)...).wait()
		}
		require.Equal(t, cli.ExitOK, run("topics create t -p 3").code)
		require.Equal(t, cli.ExitOK, run("produce t a b c").code)
		c.Settle()
		c.Nodes[1].Isolate()
		testenv.Sleep(5 * time.Second)

		for _, line := range []string{"topics rm t --dry-run", "topics rm t --yes"} {
			got := run(line + " --no-routing")
			assert.Equal(t, cli.ExitTimeout, got.code, got.stderr)
			assert.Empty(t, got.stdout)
			got = run(line + " --addr " + c.Nodes[1].Addr + "," + c.Nodes[0].Addr)
			assert.Contains(t, got.stdout, "t: 3 partitions, at most 3 records,", got.stderr)
		}
	})
}

func TestANodeThatIsCutOffSaysThatItsAnswersMayBeOutOfDate(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t, clustertest.WithAuth(t))
		password := filepath.Join(t.TempDir(), "password")
		require.NoError(t, os.WriteFile(password, []byte("secret"), 0o600))
		run := func(line string) string {
			args := append(strings.Fields(line), "-q", "--no-routing", "--user", "root", "--password-file", password)
			got := startOnMemnet(t.Context(), c.Nodes[1].Addr, strings.NewReader("{}"), args...).wait()
			require.Equal(t, cli.ExitOK, got.code, "%s: %s", line, got.stderr)
			return got.stderr
		}
		run("topics create t")
		run("schema set t - --yes")
		lines := []string{"topics show t", "schema show t", "schema ls", "user ls", "acl ls", "acl check root read topic:t"}
		for _, line := range lines {
			assert.Empty(t, run(line), line)
		}
		c.Nodes[1].Isolate()
		testenv.Sleep(5 * time.Second)
		for _, line := range lines {
			assert.Contains(t, run(line), "out of date", line)
		}
	})
}

func TestListOfSchemasDoesNotWaitForAnElection(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		_, err := c.Nodes[0].Broker.Create("single", protocol.TopicSettings{{ID: protocol.SettingReplicas, Value: 1}, {ID: protocol.SettingPartitions, Value: 3}})
		require.NoError(t, err)
		c.Settle()
		node := c.Leader("", 0)
		c.Others(node)[0].Kill()
		for range 30 { // until the partition has been given up
			got := startOnMemnet(t.Context(), node.Addr, nil, "schema", "ls", "--no-routing", "--timeout", "500ms").wait()
			require.Equal(t, cli.ExitOK, got.code, got.stderr)
			testenv.Sleep(200 * time.Millisecond)
		}
	})
}
