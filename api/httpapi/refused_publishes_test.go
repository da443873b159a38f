package httpapi_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func (a *api) diagnosisOfQueue() string { return a.ok("GET" + q + "/activity").get("diagnosis") }

func TestEachRefusedPublishCountsOnce(t *testing.T) {
	large := strings.Repeat("x", 2000)
	for _, c := range []struct{ route, body, code string }{
		{"/v1/topics/t/messages", large, "TOO_LARGE"},
		{"/v1/topics/t/publish", `{"text":"` + large + `"}`, "TOO_LARGE"},
		{"/v1/topics/t/batch", `{"value":"` + large + `"}`, "TOO_LARGE"},
		{"/v1/topics/t/batch", `{`, "BAD_REQUEST"},
		{"/v1/topics/t/messages", `1`, "SCHEMA_VIOLATION"},
		{"/v1/topics/t/batch", `{"value":"1"}`, "SCHEMA_VIOLATION"},
		{"/v1/transactions", `{"messages":[{"topic":"t","value":"1"}]}`, "SCHEMA_VIOLATION"},
	} {
		run(t, func(t *testing.T, a *api) {
			a.topic("t", 1, `"max_message_bytes":1024`)
			a.createQueue("t", "q", "")
			a.ok("PUT /v1/topics/t/schema", `{"schema":{"type":"object"}}`)
			a.ok("POST /v1/topics/t/messages", "{}")
			a.do("POST "+c.route, c.body)
			require.Contains(t, a.diagnosisOfQueue(), "50% of the publishes are refused, last with "+c.code, c.route)
		})
	}
}

func TestANodeWithoutLeadersReportsItsRefusals(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		on[0].topic("one", 1)
		on[0].createQueue("one", "q", "")
		c.Settle()
		for _, a := range on {
			a.ok("POST /v1/topics/one/messages", "job")
			a.do("POST /v1/topics/one/messages?delay=soon", "job")
		}
		testenv.Sleep(activity.Interval * 6 / 5)
		require.Contains(t, on[0].ok("GET /v1/topics/one/queues/q/activity").get("diagnosis"), "50% of the publishes are refused")
	})
}

func TestDeniedPublishesCountOnlyAfterALogin(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		root := s.as("root", password)
		root.topic("t", 1)
		root.createQueue("t", "q", "")
		s.do("POST /v1/topics/t/messages", "job")
		require.NotContains(t, root.diagnosisOfQueue(), "refused")
		s.as("viewer", password).do("POST /v1/topics/t/messages", "job")
		require.Contains(t, root.diagnosisOfQueue(), "refused, last with DENIED")
	})
}

func TestEveryInvalidLineOfABatchCounts(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.createQueue("t", "q", "")
		a.do("POST /v1/topics/t/batch", "{\n{\n{\n"+`{"value":"1"}`)
		require.Contains(t, a.diagnosisOfQueue(), "75% of the publishes are refused")
	})
}

func TestARefusedTransactionRevealsNothingOfItsOtherTopics(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.topic("secret", 1)
		a.createQueue("t", "q", "")
		a.ok("PUT /v1/topics/secret/schema", `{"schema":{"required":["secret"]}}`)
		refused := a.do("POST /v1/transactions", `{"messages":[{"topic":"t","value":"1"},{"topic":"secret","value":"{}"}]}`)
		require.Contains(t, refused.get("detail"), "secret")
		require.Contains(t, a.diagnosisOfQueue(), "SCHEMA_VIOLATION")
		require.NotContains(t, a.diagnosisOfQueue(), "secret")
	})
}
