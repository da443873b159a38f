package httpapi_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
)

// publishTypes publishes a message of each type to the topic t. Its value is its type.
func (a *api) publishTypes(query string, types ...string) {
	a.t.Helper()
	for _, name := range types {
		a.ok(fmt.Sprintf("POST /v1/topics/t/messages?header=type:%s%s", name, query), name)
	}
}

func TestFinishedJobsHaveTheirOutcomes(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.ok("POST /v1/topics/t/queues", `{"name":"q","match":"type=order.*"}`)
		a.ok("GET"+q+"/finished").has("jobs", "[]").has("next", "")
		a.publishTypes("", "order.paid", "user.created", "order.lost", "order.retried", "order.big", "order.waiting")
		settle := func(verb string, fields ...string) {
			a.ok("POST"+q+"/"+verb, a.ok("POST"+q+"/receive?wait=1s").receipts(fields...))
			testenv.Sleep(time.Second)
		}
		settle("ack", `"result":"sent"`)
		settle("dead", `"reason":"no address"`)
		settle("nack", `"delay":"1h"`)
		settle("ack", `"result":"`+strings.Repeat("x", 5000)+`"`)

		a.ok("GET"+q+"/finished").has("jobs.*.value", "order.big order.lost order.paid").has("jobs.*.status.state", "acked dead acked").
			has("jobs.*.status.result", "sent").has("jobs.0.status.result_bytes", "5000").has("jobs.1.status.error", "rejected: no address").
			has("jobs.2.headers.0.value", "order.paid").has("next", "")
		a.ok("GET"+q+"/finished?state=dead").has("jobs.*.value", "order.lost")
		a.ok("GET"+q+"/finished?state=filtered").has("jobs.*.value", "user.created")
		a.ok("GET"+q+"/finished?match=type=order.p*,order.waiting").has("jobs.*.value", "order.paid")
		a.ok("GET /v1/topics/t/queues?activity=true").has("queues.0.counts.acked", "2").has("queues.0.filtered", "1")

		a.do("GET /v1/topics/t/queues/other/finished").problem(404, "UNKNOWN_SUBSCRIPTION", "")
		for _, after := range []string{"x", "0", "1.5", "-1.5", "0.x", "0.1.2"} {
			a.do("GET"+q+"/finished?after="+after).problem(400, "BAD_REQUEST", "after")
		}
	})
}

func TestFinishedJobsArePagedOnce(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 3)
		a.fill("t", 40)
		for acked := 0; acked < 40; {
			leased := a.ok("POST" + q + "/receive?max=40&wait=1s")
			a.ok("POST"+q+"/ack", leased.receipts())
			acked += len(strings.Fields(leased.get("messages.*.offset")))
		}
		for _, limit := range []string{"1", "2", "7", "1000"} {
			a.ok("GET"+q+"/finished?limit="+limit).has("jobs."+limit, "")
			require.ElementsMatch(t, numbers(40), a.pages("GET"+q+"/finished?limit="+limit, "jobs.*.value"), limit)
		}
		second := a.ok("GET" + q + "/finished?limit=1&after=" + a.ok("GET"+q+"/finished?limit=1").get("next"))
		second.has("jobs.*.status.partition", "1")
	})
}

func TestEachHTTPConnectionCountsAsAClient(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		before := a.stat("connections_clients")
		var waiting []<-chan reply
		for range 4 {
			waiting = append(waiting, a.start("POST"+q+"/receive?wait=1m"))
		}
		require.Equal(t, before+4, a.stat("connections_clients"))
		for _, answer := range waiting {
			<-answer
		}
		a.http.CloseIdleConnections()
		testenv.Sleep(time.Second)
		require.Equal(t, before, a.stat("connections_clients"))
	})
}

func TestResultsAndHeadersNeedTheRightToRead(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		root := s.as("root", password)
		root.publishTypes("&delay=1h", "secret")
		root.ok("POST /v1/topics/t/queues", `{"name":"q"}`)
		_, err := s.admin.PutUser(t.Context(), "monitor", access.UserChange{New: true, Password: new(password)})
		require.NoError(t, err)
		for on, name := range map[access.Resource]string{access.ResourceTopic: "t", access.ResourceGroup: "q"} {
			require.NoError(t, s.admin.PutRule(t.Context(), access.Rule{Name: "monitor", Resource: on, Pattern: name, Rights: access.RightsOf(protocol.RightDescribe)}))
		}
		monitor := s.as("monitor", password)
		monitor.ok("GET /v1/topics/t/delayed/messages").has("messages.*.messages", "1")
		monitor.do("GET /v1/topics/t/delayed/messages?match=type=s*").problem(403, "DENIED", "")
		monitor.do("GET"+q+"/finished").problem(403, "DENIED", "")
	})
}
