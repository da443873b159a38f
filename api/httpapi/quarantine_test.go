package httpapi_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// receiveAs returns a receive of a named worker whose leases outlast a test.
func receiveAs(worker string) string {
	return "POST" + q + "/receive?wait=3s&visibility=1h&consumer=" + worker
}

// loseLeases receives all ready jobs and lets their leases expire.
func (a *api) loseLeases() {
	a.ok("POST" + q + "/receive?max=100&visibility=1s&consumer=crashed")
	testenv.Sleep(2 * time.Second)
}

func TestAWorkerHoldsOneLastAttemptAfterALostLease(t *testing.T) {
	test := func(a, b *api, partitions int) {
		a.createQueue("t", "q", `"max_attempts":2,"backoff_min":"0"`)
		for i := range 3 {
			a.jobs(i%partitions, 1, "normal")
		}
		a.loseLeases()
		first := a.ok(receiveAs("w")).has("messages.*.attempt", "2")
		b.ok(receiveAs("w")).has("messages.*.attempt", "")
		a.jobs(0, 1, "normal")
		b.ok(receiveAs("w")).has("messages.*.attempt", "1") // later jobs pass
		b.ok(receiveAs("other")).has("messages.*.attempt", "2")
		a.ok("POST"+q+"/ack", first.receipts())
		b.ok(receiveAs("w")).has("messages.*.attempt", "2")
	}
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		test(a, a, 1)
	})
	runCluster(t, func(t *testing.T, _ *clustertest.Cluster, on []*api) { test(on[0], on[1], 3) })
}

func TestALastAttemptIsKeptFromEarlierAttemptsOfOtherSuspects(t *testing.T) {
	for first, second := range map[string]string{"high": "2", "low": "3"} {
		run(t, func(t *testing.T, a *api) {
			a.topic("t", 2)
			a.createQueue("t", "q", `"max_attempts":3,"backoff_min":"0","strict_lanes":true`)
			a.jobs(0, 1, first)
			a.loseLeases()
			a.jobs(1, 1, "normal")
			a.loseLeases()
			held := a.ok(receiveAs("w"))
			a.ok(receiveAs("w")).has("messages.*.attempt", "")
			a.ok("POST"+q+"/ack", held.receipts())
			a.ok(receiveAs("w")).has("messages.*.attempt", second)
		})
	}
}

func TestAPostponedJobKeepsItsKeyAcrossARestart(t *testing.T) {
	for _, keys := range []string{`"ordered":true`, `"fair":true,"key_in_flight":1`} {
		run(t, func(t *testing.T, a *api) {
			a.topic("t", 1)
			a.createQueue("t", "q", `"max_attempts":2,"backoff_min":"0",`+keys)
			for _, key := range []string{"a", "b", "a", "b"} {
				a.ok("POST /v1/topics/t/messages?key="+key, "job")
			}
			a.loseLeases()
			a.ok(receiveAs("w")).has("messages.*.attempt", "2")
			a.ok(receiveAs("w")).has("messages.*.offset", "")
			a.broker.Restart(true)
			a = serve(t, a.broker)
			a.ok(receiveAs("w")).has("messages.*.offset", "")
			a.ok(receiveAs("other")).has("messages.*.attempt", "2")
		})
	}
}

func TestConcurrentReceivesOfAWorkerGetOneLastAttempt(t *testing.T) {
	runCluster(t, func(t *testing.T, _ *clustertest.Cluster, on []*api) {
		on[0].createQueue("t", "q", `"max_attempts":2,"backoff_min":"0"`)
		on[0].fill("t", 6)
		on[0].loseLeases()
		var got atomic.Int64
		var receives sync.WaitGroup
		for _, a := range on {
			receives.Go(func() {
				if a.ok(receiveAs("w")).get("messages.*.attempt") != "" {
					got.Add(1)
				}
			})
		}
		receives.Wait()
		require.EqualValues(t, 1, got.Load())
	})
}

func TestSuspectsRunApartWithASpareAttempt(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.createQueue("t", "q", `"backoff_min":"0"`)
		a.jobs(0, 3, "normal")
		for range 3 {
			a.loseLeases()
		}
		a.ok(receiveAs("w")+"&max=3").has("messages.*.attempt", "4")
		a.ok(receiveAs("w")).has("messages.*.attempt", "")
		a.ok(receiveAs("other")).has("messages.*.attempt", "4")
	})
}

func TestALastAttemptAfterANackIsKeptFromSuspectsForALimitedTime(t *testing.T) {
	for _, priority := range []string{"high", "low"} {
		run(t, func(t *testing.T, a *api) {
			a.topic("t", 2)
			a.createQueue("t", "q", `"max_attempts":2,"backoff_min":"0","strict_lanes":true`)
			a.jobs(0, 1, priority)
			failing := a.ok(receiveAs("w"))
			a.jobs(1, 1, "normal")
			a.loseLeases()
			a.ok("POST"+q+"/nack", failing.receipts())
			testenv.Sleep(time.Second)
			a.ok(receiveAs("w")).has("messages.*.attempt", "2")
			a.ok(receiveAs("w")).has("messages.*.attempt", "")
			testenv.Sleep(5 * time.Minute)
			a.ok(receiveAs("w")).has("messages.*.attempt", "2")
		})
	}
}

func TestConnectedWorkersThatShareANameEachGetALastAttempt(t *testing.T) {
	for name, want := range map[string]string{"mailer": "3", "mailer@host:17": "1"} {
		run(t, func(t *testing.T, a *api) {
			a.topic("t", 2)
			a.createQueue("t", "q", `"max_attempts":2,"backoff_min":"0"`)
			a.jobs(0, 4, "normal")
			a.jobs(1, 4, "normal")
			a.loseLeases()
			queue, err := a.broker.Client().Queue("t", "q", client.Holder(name))
			require.NoError(t, err)
			var workers sync.WaitGroup
			defer workers.Wait()
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			for range 3 {
				workers.Go(func() {
					_ = queue.Work(ctx, 4, func(context.Context, *client.Delivery) error { // the count shows a failure
						<-ctx.Done()
						return nil
					})
				})
			}
			testenv.Sleep(20 * time.Second)
			a.ok("GET"+q).has("counts.leased", want)
		})
	}
}
