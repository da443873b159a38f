package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/test/testenv"
)

// handlers has what a job does, by its value. Other jobs are acked.
type handlers map[string]func(context.Context, *client.Delivery) error

// start works a queue until the test ends, and lets the jobs that can run do so.
func (h handlers) start(t *testing.T, b *brokertest.Broker, topic, queue string) {
	q, err := b.Client().Queue(topic, queue, client.DrainTimeout(time.Millisecond))
	require.NoError(t, err)
	ctx, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		_ = q.Work(ctx, 8, func(ctx context.Context, d *client.Delivery) error { // it ends with the test
			if handle := h[string(d.Value)]; handle != nil {
				return handle(ctx, d)
			}
			return nil
		})
	})
	t.Cleanup(func() {
		stop()
		wg.Wait()
	})
	testenv.Sleep(5 * time.Second)
}

func typedJob(value string) client.Message {
	return client.Message{Value: []byte(value), Headers: []client.Header{{Name: client.HeaderJobType, Value: []byte(value)}}}
}

// startAlbum runs a flow that moves to another topic and returns a batch. Its last part runs until finish is closed.
func startAlbum(t *testing.T, b *brokertest.Broker, finish <-chan struct{}) {
	must(t, b, "", "produce", "orders", "order", "--id", "o-7")
	must(t, b, "", "topics", "create", "albums")
	must(t, b, "", "queues", "create", "albums", "builder")
	h := handlers{
		"order": func(ctx context.Context, d *client.Delivery) error {
			next := typedJob("split")
			next.Topic = "albums"
			return d.ThenIn(ctx, "builder", next)
		},
		"split": func(ctx context.Context, d *client.Delivery) error {
			return d.Batch(ctx, []client.Message{typedJob("good"), typedJob("bad"), typedJob("slow")}, typedJob("bind").AllowingFailedParts())
		},
		"good": func(ctx context.Context, d *client.Delivery) error { return d.AckWithResult(ctx, "a.jpg") },
		"bad":  func(ctx context.Context, d *client.Delivery) error { return d.Dead(ctx, "no \x1b[2J photo") },
		"slow": func(ctx context.Context, d *client.Delivery) error {
			d.Progress("40 of 250 rows")
			select {
			case <-finish:
			case <-ctx.Done():
			}
			return ctx.Err()
		},
		"bind": func(ctx context.Context, d *client.Delivery) error { return d.AckWithResult(ctx, "album\n") },
	}
	h.start(t, b, "orders", "q")
	h.start(t, b, "albums", "builder")
}

func TestDeadLetterCommandsNameCancelledFlows(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		startAlbum(t, b, nil)
		run := func(line string) string { return must(t, b, "", strings.Fields(line)...) }
		require.NotContains(t, run("dlq ls albums"), "cancelled")
		run("jobs cancel q orders/0@0 --yes")
		require.Contains(t, run("dlq ls albums"), "(cancelled) rejected")
		require.Contains(t, run("dlq redrive albums --yes"), "put back 0 dead letters of albums, 1 left; skipped 1 cancelled job")
		require.Contains(t, run("dlq redrive albums --dry-run -o json"), `"cancelled":1`)
		run("topics create archive")
		require.Contains(t, run("dlq redrive albums --into archive --yes"), "put back 1 dead letter")
	})
}

func TestCommandsShowAndFollowAFlow(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, finish := testenv.Start(t), make(chan struct{})
		startAlbum(t, b, finish)
		run := func(line string) string { return must(t, b, "", strings.Fields(line)...) }
		require.Equal(t, ""+
			"STEP  JOB         QUEUE    TYPE   STATE    ATTEMPTS  DETAIL\n"+
			"   1  orders/0@0  q        -      acked           1\n"+
			"   2  albums/0@0  builder  split  acked           1  batch of 3 parts: 1 leased, 1 acked, 1 dead\n"+
			" 2.3  albums/0@3  builder  slow   leased          1  40 of 250 rows\n"+
			` 2.2  albums/0@2  builder  bad    dead            1  rejected: no \u001b[2J photo`+"\n"+
			" 2.1  albums/0@1  builder  good   acked           1  a.jpg\n"+
			"   3  -           -        -      waiting         0  the callback: 2 of 3 parts ended\n", run("jobs flow q orders --id o-7"))
		require.Contains(t, run("jobs flow q orders/0@0 --parts 1"), "slow")
		require.Regexp(t, `(?s)"part":1,.*"part":2,.*"part":3,`, run("jobs flow q orders/0@0 -o json"))
		require.Regexp(t, `\norders/0@0 .* ago +3 +albums/0@0 +split +1 +0 +1\n$`, run("jobs flows builder albums"))
		require.Empty(t, run("jobs flows q orders -o json"))
		dead := strings.Split(run("jobs flow builder albums/0@0 --state dead -o json"), "\n")
		require.Len(t, dead, 3)
		require.Contains(t, dead[0], `"parent":"orders/0@0","continued_by":"","parts":3,"part_states":{"acked":1,"dead":1,"leased":1}`)
		require.Contains(t, dead[1], `{"step":1,"part":2,"message":"albums/0@2"`)
		require.Contains(t, talk(b, "", "jobs", "flow", "q", "orders/0@0", "--steps", "1").stderr, "the flow goes on")

		require.Contains(t, run("jobs status q orders/0@0"), "continued by  albums/0@0 in builder\n")
		require.Regexp(t, `^albums/0@0 in builder: waiting, 1 attempt\n  batch +2 of 3 parts ended\n`, run("jobs status q orders/0@0 --follow"))
		require.Contains(t, run("jobs status builder albums/0@3"), "progress      40 of 250 rows\n")
		require.Regexp(t, `"message":"albums/0@0","queue":"builder","state":"waiting","ended":false.*"parts":3,"parts_ended":2.*"chained":true`,
			run("jobs status q orders/0@0 --follow -o json"))
		require.Equal(t, outcome{cli.ExitRuntime, "", "millrace: the job is waiting\n"}, talk(b, "", "jobs", "status", "q", "orders/0@0", "--result-only"))
		require.Equal(t, cli.ExitTimeout, talk(b, "", "jobs", "status", "q", "orders/0@0", "--wait", "2s").code)
		require.Contains(t, run("queues show albums builder"), "1 callback waits for the parts of its batch")

		time.AfterFunc(5*time.Second, func() { close(finish) })
		waited := talk(b, "", "jobs", "status", "q", "orders/0@0", "--wait", "1m", "--result-only")
		require.Equal(t, "album\n", waited.stdout)
		require.Equal(t, 1, strings.Count(waited.stderr, "albums/0@0 in builder: waiting, 2 of 3 parts\n"), waited.stderr)

		require.Regexp(t, `(?s)continued by  albums/0@4 in builder.*returned by orders/0@0.*ACKED .*batch of 3 parts`, run("trace albums/0@0"))
		require.Regexp(t, `(?s)"parent":"orders/0@0".*"continued_by":"albums/0@4"`, run("trace albums/0@0 -o json"))
		require.Contains(t, run("trace albums/0@4"), "returned by albums/0@0, as the callback of its batch")
		require.NotContains(t, run("trace albums.dlq/0@0"), "returned by")
	})
}

func TestCancelNamesTheStepThatItEnded(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		startAlbum(t, b, nil)
		require.Regexp(t, `(?s)^albums/0@0 in builder: cancelled.*batch +3 parts, cancelled\n$`, must(t, b, "", "jobs", "cancel", "q", "orders/0@0", "--yes"))
		require.Regexp(t, `3 +- +- +- +cancelled +0 +the callback does not run\n$`, must(t, b, "", "jobs", "flow", "q", "orders/0@0"))
	})
}

func TestFlowGoesOnAfterTheLargestBatch(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "produce", "t", "split")
		handlers{"split": func(ctx context.Context, d *client.Delivery) error {
			return d.Batch(ctx, slices.Repeat([]client.Message{{Value: []byte("part")}}, client.MaxParts), typedJob("sum"))
		}}.start(t, b, "t", "q")
		must(t, b, "", "jobs", "status", "q", "t/0@0", "--wait", "1h")
		require.Regexp(t, `10000 acked\n +1.1 .*\n +2 +t/0@10001 +q +sum +acked +1\n$`, must(t, b, "", "jobs", "flow", "q", "t/0@0", "--state", "acked", "--parts", "1"))
	})
}

func TestProduceGivesAJobItsOwnAttempts(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "produce", "t", "lower", "--max-attempts", "1")
		must(t, b, `{"value":"higher","headers":[{"name":"x-max-attempts","value":"9"}]}`, "produce", "t", "--input", "json", "--max-attempts", "3")
		must(t, b, "", "queues", "create", "t", "q", "max_attempts=4", "backoff_min=0")
		worked := talk(b, "", "consume", "t", "--queue", "q", "--exec", "exit 1", "-n", "2")
		for offset, attempts := range []int{1, 3} {
			require.Contains(t, worked.stderr, fmt.Sprintf("t/0@%d attempt %d/%[2]d exit 1 → dead", offset, attempts))
			require.Contains(t, must(t, b, "", "jobs", "status", "q", fmt.Sprint("t/0@", offset)), fmt.Sprintf("dead, %d attempt", attempts))
		}
		for _, line := range []string{"produce t a --max-attempts 0", "produce t a --max-attempts 65536", "jobs flow q t/0@0 --steps 0",
			"jobs flow q t/0@0 --state done", "jobs status q t/0@0 --result-only -o json"} {
			require.Equal(t, cli.ExitUsage, talk(b, "", strings.Fields(line)...).code, line)
		}
	})
}

func TestCommandsTakeTheIDOfATask(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "produce", "tasks.mail", "call", "--id", "abc")
		must(t, b, "", "queues", "create", "tasks.mail", "workers")
		for _, command := range []string{"jobs status workers", "jobs flow workers", "trace", "jobs retry workers", "jobs cancel workers"} {
			with := func(id string) []string { return append(strings.Fields(command), "tasks.mail", "--id", id) }
			require.Contains(t, must(t, b, "", with("mail:0:0:abc")...), "tasks.mail/0@0", command)
			require.Contains(t, must(t, b, "", with("abc")...), "tasks.mail/0@0", command)
			require.Equal(t, cli.ExitNotFound, talk(b, "", with("mail:0:0:other")...).code, command)
		}
	})
}

func TestCommandsForAddressesFollowAnIDToItsCurrentJob(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "produce", "tasks.mail", "first", "--id", "abc")
		handlers{
			"first": func(ctx context.Context, d *client.Delivery) error { return d.Then(ctx, typedJob("stuck")) },
			"stuck": func(context.Context, *client.Delivery) error { return client.Snooze(time.Hour, nil) },
		}.start(t, b, "tasks.mail", "workers")
		for _, command := range []string{"jobs retry workers", "jobs purge --dry-run workers", "jobs dead-letter workers", "dlq show"} {
			with := func(arg string) []string { return append(strings.Fields(command), arg, "--id", "mail:0:0:abc") }
			require.Equal(t, cli.ExitUsage, talk(b, "", with("tasks.mail/0@0")...).code, command)
			require.Contains(t, must(t, b, "", with("tasks.mail")...), "tasks.mail/0@1", command)
			testenv.Sleep(time.Second)
		}
		must(t, b, "", "produce", "tasks.mail", "first", "--id", "late", "--delay", "1h")
		require.Contains(t, talk(b, "", "jobs", "retry", "workers", "tasks.mail", "--id", "late").stderr, "is delayed")
		startAlbum(t, b, nil)
		require.Contains(t, talk(b, "", "jobs", "retry", "q", "orders", "--id", "o-7").stderr, "jobs flow builder albums/0@0")
	})
}

func TestFlowsListsSeveralPages(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, strings.Repeat("first\n", 103), "produce", "t")
		handlers{
			"first": func(ctx context.Context, d *client.Delivery) error { return d.Then(ctx, typedJob("stuck")) },
			"stuck": func(context.Context, *client.Delivery) error { return client.Snooze(time.Hour, nil) },
		}.start(t, b, "t", "q")
		listed := talk(b, "", "jobs", "flows", "q", "t", "--limit", "102", "-o", "json")
		require.Equal(t, 102, strings.Count(listed.stdout, "\n"))
		require.Contains(t, listed.stdout, `"first":"t/0@101"`)
		require.Contains(t, listed.stderr, "there are newer flows")
	})
}

func TestTheDiagnosisNamesAChainThatLoops(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "produce", "t", "again")
		handlers{"again": func(ctx context.Context, d *client.Delivery) error {
			time.Sleep(100 * time.Millisecond)
			return d.Then(ctx, typedJob("again"))
		}}.start(t, b, "t", "q")
		diagnosis := func() string { return must(t, b, "", "queues", "show", "t", "q", "-o", "json") }
		require.NotContains(t, diagnosis(), "loop")
		testenv.Sleep(10 * time.Second)
		require.Regexp(t, `"state":"healthy".*may be a loop`, diagnosis())
		testenv.Sleep(100 * time.Second)
		require.Regexp(t, `"state":"unusual".*The flow of job t/0@\d+ has reached step 1,\d+ and may be a loop`, diagnosis())
		must(t, b, "", "jobs", "cancel", "q", "t/0@1000")
		testenv.Sleep(2 * time.Minute)
		require.NotContains(t, diagnosis(), "loop")
	})
}

func TestTheDiagnosisNamesABatchThatEscapesFairTurns(t *testing.T) {
	for _, c := range []struct {
		setting      string
		keyed, named bool
	}{{"fair=yes", false, true}, {"fair=yes", true, false}, {"fair=no", false, false}} {
		testenv.Run(t, func(t *testing.T) {
			b := testenv.Start(t)
			must(t, b, "", "produce", "t", "split", "-k", "a")
			must(t, b, "", "produce", "t", "split", "-k", "b")
			must(t, b, "", "queues", "create", "t", "q", c.setting, "max_in_flight=8", "inherit_key=no")
			handlers{
				"split": func(ctx context.Context, d *client.Delivery) error {
					part := typedJob("part")
					if c.keyed {
						part.Key = d.Key
					}
					return d.Batch(ctx, slices.Repeat([]client.Message{part}, 300), typedJob("sum"))
				},
				"part": func(ctx context.Context, _ *client.Delivery) error { return concurrent.Sleep(ctx, time.Second) },
			}.start(t, b, "t", "q")
			testenv.Sleep(20 * time.Second)
			shown := must(t, b, "", "queues", "show", "t", "q")
			require.Equal(t, c.named, strings.Contains(shown, "parts without a key share one fair turn"), shown)
		})
	}
}

func TestFlowShowsADeadStepOnOneLineAndItsCancellation(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "chain\nbatch\n", "produce", "t")
		handlers{
			"chain": func(ctx context.Context, d *client.Delivery) error { return d.Then(ctx, typedJob("bad")) },
			"batch": func(ctx context.Context, d *client.Delivery) error {
				return d.Batch(ctx, []client.Message{typedJob("good")}, typedJob("bad"))
			},
			"bad": func(ctx context.Context, d *client.Delivery) error { return d.Dead(ctx, "KeyError: 7\nTraceback") },
		}.start(t, b, "t", "q")
		for _, job := range []string{"t/0@0", "t/0@1"} {
			require.Regexp(t, `dead +1  rejected: KeyError: 7\n$`, must(t, b, "", "jobs", "flow", "q", job))
			must(t, b, "", "jobs", "cancel", "q", job)
			require.Regexp(t, `dead +1  \(cancelled\) rejected: KeyError: 7\n$`, must(t, b, "", "jobs", "flow", "q", job))
			require.Regexp(t, `Traceback.*"flow_cancelled":true`, must(t, b, "", "jobs", "flow", "q", job, "-o", "json"))
		}
	})
}

func TestCommandsCancelAdditionalSuccessorsAndDeadFirstJobs(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		run := func(line string) string { return must(t, b, "", strings.Fields(line)...) }
		must(t, b, "start\nbad\n", "produce", "t")
		handlers{
			"start": func(ctx context.Context, d *client.Delivery) error {
				return d.Then(ctx, typedJob("slow"), typedJob("slow"))
			},
			"slow": func(context.Context, *client.Delivery) error { return client.Snooze(time.Hour, nil) },
			"bad":  func(ctx context.Context, d *client.Delivery) error { return d.Dead(ctx, "bug") },
		}.start(t, b, "t", "q")
		require.Regexp(t, `2 successors\n *1\+1 +t/0@2 +q +slow +retrying`, run("jobs flow q t/0@0"))
		require.Contains(t, talk(b, "", "jobs", "cancel", "q", "t/0@0", "--dry-run").stderr, "would cancel 2 jobs")
		unconfirmed := talk(b, "", "jobs", "cancel", "q", "t/0@0")
		require.Equal(t, cli.ExitRuntime, unconfirmed.code)
		require.Contains(t, unconfirmed.stderr, "add --yes")
		require.NotContains(t, run("jobs flow q t/0@0"), "cancelled")
		must(t, b, "q\n", "jobs", "cancel", "q", "t/0@0")
		require.Regexp(t, `"state":"cancelled".*"also":1`, run("jobs flow q t/0@0 -o json"))

		require.Contains(t, run("jobs cancel q t/0@1"), "cancelled")
		require.Contains(t, run("dlq ls t"), "(cancelled)")
		require.Contains(t, run("dlq redrive t --yes"), "put back 0 dead letters of t, 1 left")
		run("dlq drop t --yes")
		require.NotContains(t, run("dlq ls t"), "bug")
	})
}

func TestProduceRefusesInvalidLimitsInHeaders(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		for _, header := range []string{"x-max-attempts=0", "x-timeout-ms:5s"} {
			refused := talk(b, "", "produce", "t", "a", "-H", header)
			require.Equal(t, cli.ExitUsage, refused.code)
			require.Contains(t, refused.stderr, "must be a whole number")
		}
		refused := talk(b, `{"value":"a","headers":{"x-timeout-ms":"5s"}}`, "produce", "t", "--input", "json")
		require.NotZero(t, refused.code)
		require.Contains(t, refused.stderr, "must be a whole number")
	})
}
