package httpapi_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestFilterIsCreatedKeptChangedAndRemoved(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.ok("POST /v1/topics/t/queues", `{"name":"q","match":"type=a*"}`).has("match", "type=a*")
		a.ok("PATCH"+q, `{"settings":{"max_attempts":2}}`).has("match", "type=a*")
		for _, bad := range []string{"", "type", "type=a*b"} {
			a.do("PATCH"+q, `{"settings":{"max_attempts":3},"match":"`+bad+`"}`).problem(400, "BAD_REQUEST", "")
		}
		a.do("PATCH"+q, `{"match":"none"}`).problem(400, "BAD_REQUEST", "for no filter")
		a.do("PATCH"+q, `{"settings":{"match":"type=b"}}`).problem(400, "BAD_REQUEST", "goes beside")
		a.ok("GET /v1/queues").has("queues.0.match", "type=a*").has("queues.0.settings.max_attempts", "2")

		a.ok("POST /v1/topics/t/messages?header=type:b", "event")
		a.ok("GET"+q+"/job?offset=0&wait=1m").has("filtered", "true")
		a.ok("GET"+q+"/activity").has("filtered", "1")
		require.Contains(t, a.fields("GET /v1/topics/t/trace?offset=0", "events.*.event"), "FILTERED")

		a.ok("PATCH"+q, `{"match":"type=b"}`).has("match", "type=b")
		require.NotContains(t, a.ok("PATCH"+q, `{"match":"-"}`).body, `"match"`)
	})
}

func TestReceiveCreatesOrChecksAFilter(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		const receive = "POST" + q + "/receive"
		a.do(receive, `{"match":""}`).problem(400, "BAD_REQUEST", "HEADER=VALUE")
		a.do(receive, `{"match":"type=a,b","create":false}`).problem(404, "UNKNOWN_TOPIC", "")
		a.ok(receive, `{"match":"type=a,b"}`)
		a.ok(receive + "?match=type=b,a&create=false")
		a.do(receive, `{"match":"-"}`).problem(409, "EXISTS", "type=a,b")

		a.ok("PATCH"+q, `{"match":"-"}`)
		a.ok(receive, `{"match":"-"}`)
		a.do(receive, `{"match":"type=a"}`).problem(409, "EXISTS", "type=a")
	})
}

func TestFilteredMessagesCountInTheShareOfRefusedPublishes(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.ok("POST /v1/topics", `{"name":"t","settings":{"max_backlog":3}}`)
		a.ok("POST /v1/topics/t/queues", `{"name":"q","match":"type=a"}`)
		a.ok("POST /v1/topics/t/queues", `{"name":"full"}`)
		for range 3 {
			a.ok("POST /v1/topics/t/messages", "event")
		}
		a.do("POST /v1/topics/t/messages", "event").problem(429, "THROTTLED", "queue full")
		require.Contains(t, a.diagnosisOfQueue(), "25% of the publishes are refused")
	})
}

func TestAFilterAppliesAsWrittenOrIsRefused(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		const meant = "you probably mean type=a.*"
		a.do("POST /v1/topics/t/queues", `{"name":"other","match":"type=a.#"}`).problem(400, "BAD_REQUEST", meant)
		a.do("POST /v1/topics/t/queues/other/receive", `{"match":"type=a.#","create":true}`).problem(400, "BAD_REQUEST", meant)

		a.ok("POST /v1/topics/t/queues", `{"name":"q"}`)
		a.ok("POST /v1/topics/t/messages?header=type:b", "unwanted")
		a.ok("POST /v1/topics/t/messages?header=type:a&header=type:b", "wanted")
		a.do("GET"+q+"/messages?match=type%3Da.%23").problem(400, "BAD_REQUEST", meant)
		a.ok("PATCH"+q, `{"match":"type=a"}`).has("counts.ready", "1").has("counts.filtered", "0").has("counts.acked", "0")
		a.ok("GET"+q+"/job?offset=0&wait=1m").has("state", "dead")
		a.ok("POST"+q+"/filter-backlog").has("filtered", "0")
		a.ok("POST"+q+"/receive").has("messages.0.value", "wanted").has("messages.0.filter_header", "type")
	})
}

func TestOnlyAnUnconfirmedFilterMakesAReceiveDependOnAllPartitions(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		const receive = "POST /v1/topics/single/queues/q/receive?wait=10s"
		on[0].ok("POST /v1/topics", `{"name":"single","settings":{"partitions":2,"replicas":1}}`)
		on[0].ok("POST /v1/topics/single/queues", `{"name":"q","match":"type=a"}`)
		reachable, lost := c.Leader("single", 0), c.Leader("single", 1)
		require.NotSame(t, reachable, lost)
		a := on[slices.Index(c.Nodes, reachable)]
		a.ok("POST /v1/topics/single/messages?partition=0&header=type:a", "first")
		lost.Isolate()
		testenv.Sleep(10 * time.Second)
		a.ok(receive, `{"match":"type=a"}`).has("messages.0.value", "first")

		_, err := reachable.Client().AlterSubscription(t.Context(), "single", protocol.SubscriptionSpec{Name: "q", Match: "type=a,b"})
		require.ErrorIs(t, err, protocol.UnknownOutcome)
		a.do(receive, `{"match":"type=a,b"}`).problem(503, "NO_QUORUM", "not in force in every partition")
		c.Heal()
		c.Settle()
		a.ok(receive, `{"match":"type=a,b"}`)
	})
}
