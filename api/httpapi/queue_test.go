package httpapi_test

import (
	"context"
	"fmt"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

const q = " /v1/topics/t/queues/q"

func TestReceiptsOutliveConnectionsAndRestarts(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.fill("t", 3)
		first, second := a.ok("POST"+q+"/receive?visibility=10m").has("visibility_seconds", "600"), a.ok("POST"+q+"/receive", `{"max":5}`).has("visibility_seconds", "30")
		second.has("messages.*.value", "1 2").has("messages.*.attempt", "1 1")
		a.killLinks()
		testenv.Sleep(20 * time.Second)
		a.ok("POST"+q+"/ack", second.receipts()).has("results.*.ok", "true true")
		require.NoError(t, a.server.Shutdown(context.Background()))
		a.broker.Restart(true)
		a = serve(t, a.broker)
		testenv.Sleep(time.Minute)
		a.ok("POST"+q+"/ack", first.receipts())
		synctest.Wait() // the settle unsubscribes after it has answered
		a.ok("GET"+q).has("counts.acked", "3").has("consumers", "0")
	})
}

func TestEachVerbSettlesAsOverTCP(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.ok("POST /v1/topics/t/messages", "job")
		r := a.ok("POST" + q + "/receive")
		a.ok("POST"+q+"/release", r.receipts())
		r = a.ok("POST"+q+"/receive").has("messages.0.attempt", "1")
		a.ok("POST"+q+"/nack", r.receipts(`"delay":"1m"`, `"reason":"`+strings.Repeat("€", 400)+`"`))
		a.ok("POST"+q+"/receive?wait=30s").has("messages", "[]")
		a.ok("GET"+q+"/messages?state=retrying").has("messages.*.value", "job").has("messages.*.until", "2000-01-01T00:01:00Z")
		r = a.ok("POST"+q+"/receive?wait=5m&consumer=w7").has("messages.0.attempt", "2")
		a.ok("POST"+q+"/extend", r.receipts(`"visibility":"1h"`))
		testenv.Sleep(time.Minute)
		a.ok("POST"+q+"/dead", r.receipts(`"reason":"no such user"`))
		testenv.Sleep(time.Second)
		a.ok("GET /v1/topics/t/dead-letters").has("dead_letters.*.error", "no such user").has("dead_letters.*.last_holder", "w7").has("dead_letters.*.value", "job")
		trace := a.ok("GET /v1/topics/t/trace?offset=0")
		require.Contains(t, trace.get("events.*.event"), "DELIVERED RELEASED DELIVERED NACKED DELIVERED EXTENDED")
		require.Contains(t, trace.get("events.*.reason"), strings.Repeat("€", 341)+" ")
	})
}

func TestStaleAndForeignReceiptsAreRefused(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.fill("t", 2)
		stale := a.ok("POST" + q + "/receive?visibility=1s")
		testenv.Sleep(10 * time.Second)
		fresh := a.ok("POST"+q+"/receive?max=2").has("messages.*.attempt", "2 1")
		a.do("POST"+q+"/ack", stale.receipts()).problem(409, "LEASE_LOST", "the lease has ended").has("results.*.offset", "0")
		a.do("POST /v1/topics/t/queues/other/ack", fresh.receipts()).problem(400, "BAD_REQUEST", `is not from queue "other"`)
		good := fresh.get("messages.1.receipt")
		a.do("POST"+q+"/ack", fmt.Sprintf(`{"receipts":[%q,%q]}`, good, good[1:])).problem(400, "BAD_REQUEST", "receipt 2")
		mixed := a.do("POST"+q+"/ack", fmt.Sprintf(`{"receipts":[%q,%q,%[2]q]}`, stale.get("messages.0.receipt"), good))
		require.Equal(t, 207, mixed.has("results.*.ok", "false true false").has("failed", "2").StatusCode)

		a.ok("DELETE" + q)
		a.ok("POST" + q + "/receive?max=2")
		a.do("POST"+q+"/ack", fresh.receipts()).problem(409, "LEASE_LOST", "")
	})
}

func TestReceiveLeasesNoMoreThanAskedOfManyPartitions(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 32)
		a.ok("POST /v1/topics/t/messages?partition=20", "the only one")
		a.ok("POST"+q+"/receive?max=10").has("messages.*.value", "the only one")
		a.fill("t", 320)
		a.ok("POST" + q + "/receive?max=3")
		require.Zero(t, a.stat("messages_released"))
		require.Len(t, strings.Fields(a.ok("POST"+q+"/receive?max=1000").get("messages.*.value")), 317)

		waiting := a.start("POST" + q + "/receive?wait=10s&max=2")
		a.fill("t", 320)
		taken := len(strings.Fields((<-waiting).get("messages.*.value")))
		require.Contains(t, []int{1, 2}, taken)
		rest := a.ok("POST" + q + "/receive?max=1000")
		rest.has("messages.*.attempt", strings.TrimSpace(strings.Repeat("1 ", 320-taken)))
		a.ok("POST"+q+"/nack", rest.receipts(`"reason":"`+strings.Repeat("x", 2000)+`"`)).has("count", fmt.Sprint(320-taken))
	})
}

func TestCompetingWorkersProcessEachMessageOnce(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 5)
		var mu sync.Mutex
		var done []string
		var workers sync.WaitGroup
		for i := range 6 {
			workers.Go(func() {
				for {
					r := a.ok(fmt.Sprint("POST", q, "/receive?wait=1m&max=", 1+4*i))
					values := strings.Fields(r.get("messages.*.value"))
					if len(values) == 0 {
						return
					}
					a.ok("POST"+q+"/ack", r.receipts())
					mu.Lock()
					done = append(done, values...)
					mu.Unlock()
				}
			})
		}
		synctest.Wait()
		a.fill("t", 300)
		workers.Wait()
		require.ElementsMatch(t, numbers(300), done)
		testenv.Sleep(6 * time.Second) // until the queue's status cache has ended
		require.Zero(t, a.stat("subscriptions")+a.stat("messages_lost"))
	})
}

func TestAWaitingReceiveSurvivesItsLinkAndEndsWithItsClient(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		waiting := a.start("POST" + q + "/receive?wait=1m") // creates the topic too
		a.killLinks()
		a.ok("POST /v1/topics/t/messages", "job")
		(<-waiting).has("messages.*.value", "job")

		gone := a.raw("POST" + q + "/receive?wait=1m HTTP/1.1\r\nHost: localhost\r\n\r\n")
		require.Equal(t, uint64(1), a.stat("subscriptions"))
		require.NoError(t, gone.Close())
		require.Zero(t, a.stat("subscriptions"))

		_, err := a.broker.Client().CreateSubscription(context.Background(), "t", protocol.SubscriptionSpec{Name: "copy", Kind: protocol.KindSubscriber}, false)
		require.NoError(t, err)
		a.ok("POST /v1/topics/t/queues/copy/ack", a.ok("POST /v1/topics/t/queues/copy/receive").receipts())
	})
}

func TestDeadLettersAreGroupedRedrivenAndDropped(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 2)
		a.ok("POST /v1/topics/t/queues", `{"name":"q","settings":{"max_attempts":1}}`).has("settings.max_attempts", "1").has("dead_letter", "t.dlq")
		a.fill("t", 6)
		a.ok("POST"+q+"/nack", a.ok("POST"+q+"/receive?max=4").receipts(`"reason":"timeout (db)"`))
		a.ok("POST"+q+"/dead", a.ok("POST"+q+"/receive?max=2").receipts(`"reason":"invalid"`))
		testenv.Sleep(time.Second)
		const letters = " /v1/topics/t/dead-letters"
		reasons := a.ok("GET"+letters+"/reasons").has("total", "6").has("reasons.*.count", "4 2").has("reasons.*.reason", "max-attempts rejected")
		require.ElementsMatch(t, numbers(6), a.pages("GET"+letters+"?limit=4", "dead_letters.*.value"))
		timeouts := url.QueryEscape(reasons.get("reasons.0.filter"))
		a.ok("POST"+letters+"/redrive?preview&reason="+timeouts).has("selected", "4").has("moved", "0")
		a.ok("PUT /v1/topics/t/schema", `{"schema":false}`)
		preview := a.ok("POST"+letters+"/redrive?preview&reason="+timeouts).has("selected", "4").has("refused", "4").has("moved", "0")
		require.Equal(t, 200, preview.StatusCode)
		require.Contains(t, preview.get("error"), reasons.get("reasons.0.example"))
		a.do("POST"+letters+"/redrive?preview&into=$bad/name").problem(400, "BAD_NAME", "")
		a.do("POST"+letters+"/redrive?reason="+timeouts).problem(422, "SCHEMA_VIOLATION", reasons.get("reasons.0.example"))
		a.do("DELETE /v1/topics/t/schema")
		a.ok("POST"+letters+"/redrive?limit=3&reason="+timeouts).has("moved", "3")
		require.Len(t, a.pages("GET"+q+"/messages?limit=2", "messages.*.value"), 3)
		a.ok("POST"+letters+"/drop", fmt.Sprintf(`{"letters":[%q]}`, reasons.get("reasons.1.example"))).has("moved", "1")
		a.ok("POST"+letters+"/drop", `{"queue":"other"}`).has("moved", "0")
		a.ok("POST"+letters+"/drop", `{"all":true}`).has("moved", "2")
		a.ok("GET"+letters).has("dead_letters", "[]")
	})
}

func TestAWaitingReceiveDoesNotUndoADeletion(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.fill("t", 1)
		a.ok("POST"+q+"/ack", a.ok("POST"+q+"/receive").receipts())
		waiting := a.start("POST" + q + "/receive?wait=1m")
		a.ok("DELETE" + q)
		(<-waiting).problem(404, "UNKNOWN_SUBSCRIPTION", "")

		a.ok("POST /v1/topics/t/queues", `{"name":"q","from":"end"}`)
		waiting = a.start("POST" + q + "/receive?wait=1m")
		a.ok("DELETE /v1/topics/t")
		require.Equal(t, 404, (<-waiting).StatusCode)
		a.do("GET /v1/topics/t").problem(404, "UNKNOWN_TOPIC", "")
	})
}

func TestAReceiveReturnsTheMessagesWhoseVisibilityWasSet(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var settles atomic.Int32
		a := serve(t, testenv.Start(t, brokertest.Options{Server: func(o *server.Options) {
			o.Refuse = func(op string) error {
				if op == "SETTLE" && settles.Add(1) == 1 {
					return &protocol.Error{Code: protocol.NoSpace}
				}
				return nil
			}
		}}))
		a.topic("t", 2)
		a.ok("POST /v1/topics/t/messages?partition=0", "x")
		a.ok("POST /v1/topics/t/messages?partition=1", "x")
		r := a.ok("POST"+q+"/receive?max=2&visibility=10m").has("messages.*.value", "x")
		testenv.Sleep(time.Minute)
		a.ok("POST"+q+"/ack", r.receipts())
	})
}

func TestRefusedLettersDoNotCountTowardTheLimitOfARedrive(t *testing.T) {
	for name, second := range map[string]string{"one dead-letter topic": "t.dlq", "two": "u.dlq"} {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T, a *api) {
				const letters = " /v1/topics/t/dead-letters"
				a.topic("t", 1)
				a.createQueue("t", "q", "")
				a.ok("POST /v1/topics/t/queues", fmt.Sprintf(`{"name":"r","dead_letter":%q}`, second))
				for i := range 7 {
					a.ok("POST /v1/topics/t/messages", fmt.Sprint(i))
					dies, works := q, " /v1/topics/t/queues/r"
					if i >= 3 {
						dies, works = works, dies
					}
					a.ok("POST"+dies+"/dead", a.ok("POST"+dies+"/receive").receipts())
					a.ok("POST"+works+"/ack", a.ok("POST"+works+"/receive").receipts())
					testenv.Sleep(time.Second)
				}
				a.ok("PUT /v1/topics/t/schema", `{"schema":{"minimum":3}}`)
				newest := a.ok("POST"+letters+"/drop?preview&limit=6").has("selected", "6").get("newest")
				a.ok("POST"+letters+"/redrive?preview&limit=3").has("selected", "6").has("refused", "3").has("moved", "0").has("newest", newest)
				a.do("POST"+letters+"/redrive", fmt.Sprintf(`{"limit":3,"until":%q}`, newest)).has("selected", "6").has("moved", "3")
				a.ok("GET"+letters).has("dead_letters.*.value", "0 1 2 6")
				a.ok("POST"+letters+"/drop?all&limit=3").has("selected", "3").has("moved", "3")
				a.ok("GET"+letters).has("dead_letters.*.value", "6")
			})
		})
	}
}

func TestDeadLettersThatFollowAPreviewAreLeftAlone(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		const letters = " /v1/topics/t/dead-letters"
		a.topic("t", 2)
		die := func(partition, value string) {
			a.ok("POST /v1/topics/t/messages?partition="+partition, value)
			a.ok("POST"+q+"/dead", a.ok("POST"+q+"/receive").receipts())
			testenv.Sleep(time.Second)
		}
		die("1", "seen")
		newest := a.ok("POST"+letters+"/drop?preview").has("selected", "1").get("newest")
		die("0", "unseen")
		a.ok("POST"+letters+"/drop", `{"until":"0001-01-01T00:00:00Z"}`).has("moved", "0") // an unset time in Go
		a.ok("POST"+letters+"/drop", fmt.Sprintf(`{"all":true,"until":%q}`, newest)).has("moved", "1")
		a.ok("GET"+letters).has("dead_letters.*.value", "unseen")
	})
}

func TestDeadLetterTopicNamedNoneIsKeptWithAWarning(t *testing.T) {
	const warning = `dead letters go to a topic named "none"; to discard them, give "-" instead`
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.ok("POST /v1/topics/t/queues", `{"name":"q","dead_letter":"none"}`).has("dead_letter", "none").has("warning", warning)
		a.ok("PATCH"+q, `{"dead_letter":"none"}`).has("dead_letter", "none").has("warning", warning)
	})
}

func TestASettingIsAlsoNamedAsItsFlag(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.createQueue("t", "q", "")
		a.ok("PATCH /v1/topics/t/queues/q", `{"settings":{"latest":true,"quiet_period":"7s"}}`).has("settings.quiet", "7s")
	})
}
