package httpapi_test

import (
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/httpapi"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

func TestSchemaIsSetCheckedEnforcedAndRemoved(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		const (
			path     = " /v1/topics/t/schema"
			messages = "POST /v1/topics/t/messages?partition=1"
			body     = `{"schema": {"properties": {"n": {"maximum": 9007199254740993}}}}`
		)
		a.do("PUT"+path, body).problem(404, "UNKNOWN_TOPIC", "t")
		a.topic("t", 2)
		a.do("GET"+path).problem(404, "UNKNOWN_SCHEMA", "no schema")
		a.ok(messages, `{"n":1e20}`)
		a.ok("POST"+path+"/check", body).has("failed", "1").has("failures.0.partition", "1").has("failures.0.offset", "0").has("failures.0.path", "$.n")
		a.do("PUT"+path, `{"schema":{"$ref":"other.json"}}`).problem(400, "BAD_REQUEST", "$ref")
		a.ok("PUT"+path, body).has("changed", "true").has("version", "1").has("mode", "enforce")
		a.ok("PUT"+path, body).has("changed", "false")
		a.ok("GET /v1/schemas").has("schemas.0.topic", "t")

		a.do(messages, `{"n":9007199254740994}`).problem(422, "SCHEMA_VIOLATION", "$.n").has("path", "$.n").has("rule", "maximum")
		a.lines().do(messages, `{"value":{"n":1}}`+"\n\n"+`{"value":"oops"}`+"\n"+`{"value":{"n":2}}`).problem(422, "SCHEMA_VIOLATION", "json").has("line", "3").
			has("results.0.code", "NOT_SENT").has("results.1.code", "SCHEMA_VIOLATION").has("results.2.code", "NOT_SENT")
		a.do("POST /v1/transactions", `{"messages":[{"topic":"t","partition":0,"value":{}},{"topic":"t","partition":1,"value":{}},{"topic":"t","partition":1,"value":"x"}]}`).
			problem(422, "SCHEMA_VIOLATION", "message 3:")
		a.ok(messages, `{"n":9007199254740993}`).has("offset", "1")
		a.ok("GET"+path).has("violations", "3").has("text", `{"properties":{"n":{"maximum":9007199254740993}}}`)

		require.Equal(t, 204, a.do("DELETE"+path).StatusCode)
		a.ok(messages, "oops")
	})
}

func TestSchemaResponsesHaveWarnings(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		for _, line := range []string{"PUT /v1/topics/t/schema", "POST /v1/topics/t/schema/check"} {
			a.ok(line, `{"schema":{"type":"object"}}`).has("warnings", "")
			require.Contains(t, a.ok(line, `{"schema":{"type":"object","requried":[]}}`).get("warnings.0"), "did you mean required?")
		}
	})
}

var largeValue = `"` + strings.Repeat("x", 20_000) + `"`

func TestASlowValueDelaysNoOtherTopic(t *testing.T) {
	var stall atomic.Pointer[chan struct{}]
	runSecured(t, func(t *testing.T, s secured) {
		a := s.as("root", password)
		for _, topic := range []string{"slow", "other"} {
			a.topic(topic, 1)
			a.ok("PUT /v1/topics/"+topic+"/schema", `{"schema":true}`)
		}
		resume, slow := make(chan struct{}), make(chan reply, 1)
		defer close(resume)
		stall.Store(&resume)
		go func() { slow <- a.do("POST /v1/topics/slow/messages", largeValue) }()
		synctest.Wait()
		for _, topic := range []string{"other", "plain"} {
			a.ok("POST /v1/topics/"+topic+"/messages", "1")
			a.ok("POST /v1/topics/"+topic+"/messages", largeValue)
		}
		require.Empty(t, slow)
		resume <- struct{}{}
		(<-slow).has("offset", "0")
	}, func(o *server.Options) {
		o.Refuse = func(request string) error { // stops a connection's reader, as a slow validation does
			if request == "PRODUCE" && stall.Load() != nil {
				<-*stall.Swap(nil)
			}
			return nil
		}
	})
}

func TestALargeValueIsPublishedIfAnotherConnectionIsRefused(t *testing.T) {
	var full atomic.Bool
	var refused atomic.Int32
	runSecured(t, func(t *testing.T, s secured) {
		a := s.as("root", password)
		a.topic("t", 1)
		a.ok("PUT /v1/topics/t/schema", `{"schema":true}`)
		a.ok("POST /v1/topics/t/messages", "1")
		full.Store(true)
		a.ok("POST /v1/topics/t/messages", largeValue).has("offset", "1")
		require.NotZero(t, refused.Load())
	}, func(o *server.Options) {
		o.Refuse = func(request string) error {
			if request == "HELLO" && full.Load() {
				refused.Add(1)
				return protocol.Quota
			}
			return nil
		}
	})
}

func TestValidationTakesNothingFromAQuotaOfConnections(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		root, app := s.as("root", password), s.as("app", password)
		root.topic("t", 1)
		root.ok("PUT /v1/topics/t/schema", `{"schema":true}`)
		_, err := s.admin.PutUser(t.Context(), "app", access.UserChange{Quotas: &access.Quotas{Connections: 2}})
		require.NoError(t, err)
		app.ok("POST /v1/topics/t/messages", largeValue)
		synctest.Wait()
		app.ok("GET /v1/topics/t")
	})
}

func TestInMemoryNoticeIsInTheHealthReport(t *testing.T) {
	run(t, func(_ *testing.T, a *api) {
		a.ok("GET /v1/health").has("ok", "true").has("notice", "the data is in memory: nothing survives a restart")
	}, func(o *httpapi.Options) { o.InMemory = true })
}

func TestNoticesLeaveTheHealthReportOK(t *testing.T) {
	run(t, func(_ *testing.T, a *api) {
		a.ok("GET /v1/health").has("ok", "true").has("notices.0", "held")
	}, func(o *httpapi.Options) { o.Notices = func() []string { return []string{"held"} } })
}
