package main

import (
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

func TestExecKeepsOnlyAResultThatFits(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		longest := strings.Repeat("x", client.MaxResultBytes)
		must(t, b, "", "produce", "t", "x\r\n", "x\r\nmore", "\xff", "unasked")
		padded := fmt.Sprintf(`head -c %d /dev/zero | tr '\0' x; cat`, client.MaxResultBytes-1)
		worked := talk(b, "", "consume", "t", "--queue", "q", "--exec", padded, "--result", "-n", "3", "-q")
		require.Equal(t, 1, strings.Count(worked.stderr, "no result was kept"), worked.stderr)
		must(t, b, "", "consume", "t", "--queue", "q", "--exec", "cat", "-n", "1")
		for address, result := range map[string]string{"t/0@0": longest, "t/0@1": "", "t/0@2": "", "t/0@3": ""} {
			require.Contains(t, must(t, b, "", "jobs", "status", "q", address, "--wait", "1s", "-o", "json"), `"result":"`+result+`"`)
		}
		require.Contains(t, must(t, b, "", "jobs", "status", "q", "t/0@1", "-o", "json"), `"result_error":"no result was kept`)
		require.True(t, longest[1:]+"\xff" == must(t, b, "", "jobs", "status", "q", "t/0@2", "--result-only"))
		require.True(t, strings.Contains(must(t, b, "", "jobs", "status", "q", "t/0@2", "-o", "json"), `eHh4/w=="}`))
		require.True(t, longest == must(t, b, "", "jobs", "status", "q", "t/0@0", "--result-only"))
		require.Regexp(t, `result +x{1000}…\n  large result  1.00 MiB`, must(t, b, "", "jobs", "status", "q", "t/0@0"))
		require.Regexp(t, `(?s)large result  1.00 MiB.*ACKED .*large result: 1048576 bytes`, must(t, b, "", "trace", "t/0@0"))
		require.Contains(t, talk(b, "", "jobs", "status", "q", "t/0@1", "--result-only").stderr, "the job has no result: no result was kept")
		require.Equal(t, "now in q: acked, 1 attempt", strings.Split(must(t, b, "", "trace", "t/0@3"), "\n")[1])
		require.Equal(t, cli.ExitNotFound, talk(b, "", "jobs", "status", "q", "t/0@4").code)
		for _, line := range []string{"jobs status q t", "jobs status q t/0@0 --partition 1", "consume t --queue q --result",
			"consume t -g g --exec cat --snooze 1s", "consume t --queue q --exec cat --snooze 50d"} {
			require.Equal(t, cli.ExitUsage, talk(b, "", strings.Fields(line)...).code, line)
		}
	})
}

func TestExecGoesOnAfterALimitRefusesItsAck(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "produce", "t", strings.Repeat("x", 2*protocol.MaxResult), "small")
		b.Fail("TRANSACT", 1000, protocol.NoSpace)
		time.AfterFunc(8*time.Second, func() { b.Fail("TRANSACT", 0, protocol.NoSpace) }) // while the job is snoozed
		worked := talk(b, "", "consume", "t", "--queue", "q", "--exec", "cat", "--result", "-n", "2")
		require.Zero(t, worked.code, worked.stderr)
		require.Regexp(t, `(?s)t/0@0 .*unsettled: .*NO_SPACE.*t/0@1 .*acked.*t/0@0 attempt 1\b.*acked`, worked.stderr)
	})
}

func TestExecGoesOnAtALimitAfterAnUnknownOutcome(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "produce", "t", strings.Repeat("x", 2*protocol.MaxResult))
		b.Fail("TRANSACT", 1000, protocol.UnknownOutcome)
		time.AfterFunc(time.Second, func() { b.Fail("TRANSACT", 1000, protocol.Throttled) })
		time.AfterFunc(10*time.Second, func() { b.Fail("TRANSACT", 0, protocol.Throttled) })
		worked := talk(b, "", "consume", "t", "--queue", "q", "--exec", "cat", "--result", "-n", "1")
		require.Zero(t, worked.code, worked.stderr)
		require.Regexp(t, `(?s)unsettled: .*UNKNOWN_OUTCOME.*attempt 1\b.*acked`, worked.stderr)
	})
}

func TestExecRepeatsAPlainSettlementAtALimit(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		for _, command := range []string{"echo ran", "echo ran; exit 65"} {
			must(t, b, "", "produce", "t", "job")
			b.Fail("SETTLE", 3, protocol.NoSpace)
			require.Equal(t, "ran\n", must(t, b, "", "consume", "t", "--queue", "q", "--exec", command, "-n", "1"))
		}
	})
}

func TestConsumeRepeatsAnAckAtALimit(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "produce", "t", "job")
		b.Fail("SETTLE", 3, protocol.NoSpace)
		must(t, b, "", "consume", "t", "--queue", "q", "-n", "1")

		must(t, b, "", "produce", "t", "job")
		b.Fail("SETTLE", 1<<30, protocol.NoSpace)
		gaveUp := talk(b, "", "consume", "t", "--queue", "q", "-n", "1")
		require.NotZero(t, gaveUp.code)
		require.Regexp(t, "not all could be acknowledged.*NO_SPACE", gaveUp.stderr)
	})
}

func TestStatusChoosesAmongTheJobsOfATicket(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p, err := b.Client().NewProducer(client.ShareTickets(), client.Linger(time.Second))
		require.NoError(t, err)
		var ticket string
		due := time.Now().Add(time.Second)
		for _, id := range []string{"first", "second"} {
			require.NoError(t, p.Async(client.Message{Topic: "t", ID: id, Value: []byte(id), DeliverAt: due}, func(a client.Ack, _ error) { ticket = a.String() }))
		}
		require.NoError(t, p.Close(t.Context()))
		must(t, b, "", "consume", "t", "--queue", "q", "--exec", "cat", "--result", "-n", "2")
		require.Contains(t, must(t, b, "", "jobs", "status", "q", ticket, "-o", "json"), `"result":"first"`)
		require.Contains(t, must(t, b, "", "jobs", "status", "q", ticket, "--id", "second", "-o", "json"), `"result":"second"`)
	})
}

func TestStatusAndCancelFollowARedrive(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "produce", "t", "job")
		must(t, b, "", "queues", "create", "t", "q")
		must(t, b, "", "jobs", "dead-letter", "q", "t/0@0")
		testenv.Sleep(time.Second)
		must(t, b, "", "dlq", "redrive", "t", "--yes")
		require.Contains(t, must(t, b, "", "jobs", "status", "q", "t/0@0"), "t/0@0 in q: dead")
		require.Contains(t, must(t, b, "", "jobs", "status", "q", "t/0@0", "--follow"), "t/0@1 in q: ready")
		require.Contains(t, talk(b, "", "jobs", "status", "q", "t/0@0", "--wait", "1ms").stdout, "t/0@1 in q: ready")
		require.Contains(t, must(t, b, "", "jobs", "cancel", "q", "t/0@0"), "t/0@1 in q: cancelled")
	})
}

func TestStatusDoesNotFollowARecreatedTopic(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "produce", "t", "done", "old")
		must(t, b, "", "consume", "t", "--queue", "q", "-n", "1")
		var old struct{ ID string }
		require.NoError(t, json.Unmarshal([]byte(must(t, b, "", "topics", "show", "t", "-o", "json")), &old))
		require.Contains(t, must(t, b, "", "jobs", "status", "q", "t/0@1", "--topic-id", old.ID, "-o", "json"), old.ID)
		id, err := strconv.ParseUint(old.ID, 16, 64)
		require.NoError(t, err)
		must(t, b, "", "jobs", "status", "q", "t/0@1", "--topic-id", strconv.FormatUint(id, 10))
		waited := make(chan string, 1)
		go func() { waited <- talk(b, "", "jobs", "status", "q", "t/0@1", "--wait", "1m").stderr }()
		testenv.Sleep(5 * time.Second)
		must(t, b, "", "topics", "rm", "t", "--yes")
		must(t, b, "", "produce", "t", "done", "new")
		must(t, b, "", "consume", "t", "--queue", "q", "-n", "2")
		require.Regexp(t, "created again|UNKNOWN_TOPIC|unknown topic", <-waited)
		require.Equal(t, cli.ExitNotFound, talk(b, "", "jobs", "status", "q", "t/0@1", "--topic-id", old.ID).code)
		require.Equal(t, cli.ExitUsage, talk(b, "", "jobs", "status", "q", "t/0@1", "--topic-id", "t").code)
	})
}

func TestATopicIDOfSixteenDigitsIsReadInTheBaseThatMatches(t *testing.T) {
	for _, usual := range []jobs.Base{jobs.Decimal, jobs.Hexadecimal} {
		for _, want := range []uint64{1234567890123456, 0x1234567890123456} {
			got, err := jobs.ParseTopicID("1234567890123456", usual, func(id uint64) bool { return id == want })
			require.NoError(t, err)
			require.Equal(t, want, got)
		}
	}
}

func TestExecFailsAJobAtTheTimeoutInItsHeader(t *testing.T) {
	system.Test(t) // time must pass while the command runs
	b := brokertest.Start(t)
	must(t, b, "", "produce", "t", "slow", "--header", client.TimeoutHeader+"=50")
	must(t, b, "", "consume", "t", "--queue", "q", "--max-attempts", "1", "--exec", "sleep 600", "-n", "1", "-q")
	require.Contains(t, talk(b, "", "jobs", "status", "q", "t/0@0", "--wait", "1m").stdout, "timed out after 50ms")
}

func TestShowCountsCancelledAndReplacedJobs(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "produce", "t", "--key", "k", "v1", "v2", "v3")
		must(t, b, "", "queues", "create", "t", "q", "latest=yes")
		must(t, b, "", "jobs", "cancel", "q", "t/0@2")
		require.Contains(t, must(t, b, "", "queues", "show", "t", "q"), "0 expired + 1 cancelled + 2 replaced")
		require.Contains(t, must(t, b, "", "queues", "show", "t", "q", "-o", "json"), `"cancelled":1,"superseded":2`)
	})
}

func TestDryRunChecksAChangeAgainstTheSettingsThatStay(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "t", "max_compaction_lag=1h")
		must(t, b, "", "queues", "create", "t", "q", "backoff_max=1h")
		must(t, b, "", "queues", "set", "t", "q", "backoff_min=5m", "--dry-run")
		for line, refusal := range map[string]string{
			"queues set t q backoff_min=2h":      "backoff_min must not be longer",
			"queues set t q quiet=1s":            "quiet needs latest",
			"topics set t min_compaction_lag=2h": "must not be more than max_compaction_lag",
		} {
			require.Contains(t, talk(b, "", strings.Fields(line+" --dry-run")...).stderr, refusal, line)
		}
	})
}
