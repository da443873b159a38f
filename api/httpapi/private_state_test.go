//go:build !skiplong

package httpapi_test

import (
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/httpapi"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// These tests need export_test.go.

func TestALongLineTakesItsMemoryBeforeItIsRead(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		line := `{"value_base64":"` + strings.Repeat("eHh4", 13_000_000/3) + `"}` // takes 41.3 MiB
		a.topic("t", 1)
		a.ok("PATCH /v1/topics/t", `{"settings":{"max_message_bytes":13000100}}`)
		require.NoError(t, a.server.Occupy((256-42)<<20))
		a.ok(postBatch, line)
		require.NoError(t, a.server.Occupy(1<<20))
		a.announceBatch(len(line)).problem(429, "THROTTLED", "")
		a.sendWholeBatch("", 17).problem(429, "THROTTLED", "")
	})
}

func TestFinishedJobsAreFoundBeforeALongBacklog(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.fill("t", 12_000)
		a.ok("POST"+q+"/nack", a.ok("POST"+q+"/receive").receipts(`"delay":"1h"`))
		a.ok("POST"+q+"/ack", a.ok("POST"+q+"/receive?max=2").receipts())
		a.server.ExamineAtMost(100)
		a.ok("GET"+q+"/finished").has("jobs.*.value", "2 1").has("next", "")
	})
}

func TestListsSelectByHeader(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.publishTypes("", "order.paid", "user.created", "user.deleted", "order.sent")
		a.publishTypes("&delay=1h", "user.reminded", "order.reminded")
		a.ok("POST /v1/topics/t/messages", "untyped")
		a.ok("POST /v1/topics/t/queues", `{"name":"q"}`)
		const orders = "?match=type=order.*"
		a.ok("GET /v1/topics/t/messages"+orders).has("*.value", "order.paid order.sent")
		a.ok("GET /v1/topics/t/delayed/messages"+orders).has("messages.*.value", "order.reminded")
		a.ok("GET"+q+"/messages"+orders).has("messages.*.value", "order.paid order.sent").has("next", "")

		// A page that has examined enough ends without a match, and the next one continues.
		a.server.ExamineAtMost(1)
		a.ok("GET"+q+"/messages"+orders+"&after=t/0@0").has("messages", "[]").has("next", "t/0@1")
		require.Equal(t, []string{"order.paid", "order.sent"}, a.pages("GET"+q+"/messages"+orders, "messages.*.value"))
		require.Equal(t, []string{"order.reminded"}, a.pages("GET /v1/topics/t/delayed/messages"+orders, "messages.*.value"))
		a.server.ExamineAtMost(100)

		a.ok("POST"+q+"/dead", a.ok("POST"+q+"/receive?max=5").receipts(`"reason":"bad"`))
		testenv.Sleep(time.Second)
		a.ok("GET /v1/topics/t/dead-letters"+orders).has("dead_letters.*.value", "order.paid order.sent")
		a.ok("GET /v1/topics/t/dead-letters/reasons"+orders).has("reasons.*.count", "2").has("reasons.0.queues.*", "q")
		a.ok("POST /v1/topics/t/dead-letters/drop", `{"match":"type=order.*"}`).has("moved", "2")
		a.ok("GET /v1/topics/t/dead-letters").has("dead_letters.*.value", "user.created user.deleted untyped")

		for _, list := range []string{"/messages", "/delayed/messages", "/dead-letters", "/queues/q/messages", "/queues/q/finished"} {
			a.do("GET /v1/topics/t"+list+"?match=type").problem(400, "BAD_REQUEST", "HEADER=VALUE")
		}
	})
}

func TestBusiestKeysAreCountedTwiceAtOnceAtMost(t *testing.T) {
	runWithKeys(t, func(a *api, _ *client.Client, _ putKeys) {
		a.server.AddKeyCounts(2)
		a.do(getKeys).problem(429, "THROTTLED", "already counting keys")
		a.server.AddKeyCounts(-1)
		a.ok(getKeys)
		a.ok(getKeys)
	})
}

func TestASearchOfDeadLettersContinuesOnTheNextPage(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.ok("POST /v1/topics/t/queues", `{"name":"q"}`)
		a.fill("t", 3)
		for _, reason := range []string{"a", "a", "b"} {
			a.ok("POST"+q+"/dead", a.ok("POST"+q+"/receive").receipts(`"reason":"only `+reason+`"`))
		}
		testenv.Sleep(time.Second)
		a.server.ExamineAtMost(2)
		a.ok("GET /v1/topics/t/dead-letters?reason=only+b").has("dead_letters", "[]").has("next", "t.dlq/0@1")
		require.Equal(t, []string{"2"}, a.pages("GET /v1/topics/t/dead-letters?reason=only+b", "dead_letters.*.value"))
	})
}

func TestAPageExaminesABoundedNumberOfGroupsOrTopics(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		for i, topic := range []string{"a", "b", "c"} {
			a.topic(topic, 1)
			a.ok("POST /v1/topics/"+topic+"/queues", `{"name":"q","dead_letter":"-"}`)
			a.ok(fmt.Sprint("POST /v1/groups/g", i, "/seek"), `{"topic":"`+topic+`","to":0}`)
		}
		a.server.ExamineAtMost(2)
		a.ok("GET /v1/groups?topic=c").has("groups", "[]").has("next", "g1")
		require.Equal(t, []string{"g2"}, a.pages("GET /v1/groups?topic=c", "groups.*.name"))
		a.ok("GET /v1/queues").has("queues.*.topic", "a b").has("next", "b")
		require.Equal(t, []string{"a", "b", "c"}, a.pages("GET /v1/queues?limit=9", "queues.*.topic"))
	})
}

func TestEveryEndOfACredentialEndsItsWaitingRequests(t *testing.T) {
	for _, end := range []string{"logout", "age", "65th login", "token of a login", "token", "password"} {
		t.Run(end, func(t *testing.T) {
			runSecured(t, func(t *testing.T, s secured) {
				s.as("root", password).topic("t", 2)
				token, id, err := s.admin.NewToken(t.Context(), "root", time.Time{})
				require.NoError(t, err)
				body := `{"token":"` + token + `"}`
				cookie := s.ok("POST /v1/login", body).Cookies()[0]
				require.Equal(t, 12*3600, cookie.MaxAge)
				require.Empty(t, cookie.Path, "it must follow a proxy's prefix")
				a := s.with("Cookie", cookie.Name+"="+cookie.Value)
				switch end {
				case "age":
					s.server.AgeCredentials(12*time.Hour - 2500*time.Millisecond)
				case "65th login":
					testenv.Sleep(time.Second)
					for range 63 {
						s.ok("POST /v1/login", body)
					}
				case "token":
					a = s.with("Authorization", "Bearer "+token)
				case "password":
					a = s.as("root", password)
				}
				ended := a.startWaits()
				switch end {
				case "logout":
					a.ok("POST /v1/logout")
				case "65th login":
					s.ok("POST /v1/login", body)
				case "token", "token of a login":
					err = s.admin.DeleteToken(t.Context(), "root", id)
				case "password":
					_, err = s.broker.Client(client.Token(token)).PutUser(t.Context(), "root", access.UserChange{Password: new("")})
				}
				require.NoError(t, err)
				ended()
			})
		})
	}
}

func TestTheDocumentHasEveryRouteUnderAProxysPrefix(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		require.ElementsMatch(t, httpapi.Patterns(), a.routes())
		base, err := (&url.URL{Path: "/millrace/v1/openapi.json"}).Parse(a.document().Servers[0].URL)
		require.NoError(t, err)
		require.Equal(t, "/millrace/", base.Path)
	})
}

func TestASchemaCheckCountsTowardsTheBudget(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		const check, body = "POST /v1/topics/t/schema/check", `{"schema":true}`
		a.topic("t", 1)
		require.NoError(t, a.server.Occupy(200<<20))
		a.ok(check, body)
		require.NoError(t, a.server.Occupy(50<<20))
		a.ok("POST /v1/topics/t/messages", body)
		a.do(check, body).problem(429, "THROTTLED", "")
	})
}

func TestSearchFindsAKeyInAllTopics(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		on[0].topic("u", 2)
		on[0].ok("POST /v1/topics/t/messages?key=k&partition=4", "done")
		on[0].receiveAll(1, "ack")
		on[0].ok("POST /v1/topics/t/messages?key=kk&partition=4", "other")
		on[0].ok("POST /v1/topics/u/messages?key=k&partition=0&delay=1h", "later")
		on[0].ok("POST /v1/topics/u/messages?key=k&partition=1", "new")
		for _, a := range on {
			a.ok("GET /v1/search?key=k").has("matches.*.topic", "t u u").has("matches.*.value", "done new").has("matches.*.offset", "0 0").
				has("matches.*.queues.*.state", "acked").has("partitions", "8").has("incomplete", "[]")
		}
		require.Equal(t, "4 0 1", on[1].allPages("GET /v1/search?key=k&limit=1", "matches.*.partition"))
		on[1].ok("GET /v1/search?key=k&depth=1").has("matches.*.topic", "u u")
		on[1].server.ExamineAtMost(3)
		on[1].ok("GET /v1/search?key=k").has("matches", "[]").has("next", "t/2")
		require.Equal(t, "4 0 1", on[1].allPages("GET /v1/search?key=k", "matches.*.partition"))

		on[0].lines().ok("POST /v1/topics/u/messages?partition=1", strings.Fields(times(21, `{"key":"hot","value":"v"}`))...)
		on[2].ok("GET /v1/search?key=hot").has("matches.*.topic", times(20, "u")).has("incomplete.*.partition", "1")
		on[2].do("GET /v1/search?key=k&after=t").problem(400, "BAD_REQUEST", "after")
	})
}

func TestCronOfAllTopicsIsPaged(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		on[0].topic("a", 1)
		on[0].topic("empty", 1)
		for _, name := range []string{"a/cron/x", "a/cron/y", "t/cron/z"} {
			on[0].ok("PUT /v1/topics/"+name, `{"cron":"@daily"}`)
		}
		on[1].ok("GET /v1/cron").has("schedules.*.topic", "a a t").has("unavailable", "[]")
		require.Equal(t, "x y z", on[2].allPages("GET /v1/cron?limit=1", "schedules.*.name"))
		on[2].server.ExamineAtMost(1)
		require.Equal(t, "x y z", on[2].allPages("GET /v1/cron?limit=100", "schedules.*.name"))
	})
}
