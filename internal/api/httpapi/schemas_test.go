package httpapi_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/api/httpapi"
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

func TestInMemoryNoticeIsInTheHealthReport(t *testing.T) {
	run(t, func(_ *testing.T, a *api) {
		a.ok("GET /v1/health").has("ok", "true").has("notice", "the data is in memory: nothing survives a restart")
	}, func(o *httpapi.Options) { o.InMemory = true })
}
