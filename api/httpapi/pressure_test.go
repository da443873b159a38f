package httpapi_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestAFullTopicAnswers429AndAQueuePauses(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1, `"max_backlog":2`)
		a.fill("t", 2)
		held := a.ok("POST" + q + "/receive").receipts()
		a.ok("POST" + q + "/pause")
		a.ok("PATCH"+q, `{"settings":{"max_attempts":9}}`).has("paused", "true")
		refused := a.do("POST /v1/topics/t/messages", "x").problem(429, "THROTTLED", "is paused").has("setting", "max_backlog")
		require.Equal(t, "1", refused.Header.Get("Retry-After"))
		a.ok("GET /v1/topics/t/backlog").has("messages", "2").has("full_partitions", "1")

		a.ok("POST"+q+"/ack", held)
		a.ok("POST /v1/topics/t/messages", "x")
		a.ok("POST"+q+"/receive").has("messages.*.value", "")
		a.ok("POST" + q + "/resume")
		a.ok("POST"+q+"/receive").has("messages.*.value", "1")
	})
}

// Guarantee: a redrive loses no letter, and reaches only the queue that failed.
func TestARedriveNeedsNoRightToAlter(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		const other, redrive = " /v1/topics/t/queues/other", "POST /v1/topics/t/dead-letters/redrive"
		root, viewer := s.as("root", password), s.as("viewer", password)
		root.ok("POST /v1/topics/t/messages", "x")
		root.ok("POST"+other+"/ack", root.ok("POST"+other+"/receive").receipts())
		root.ok("POST"+q+"/dead", root.ok("POST"+q+"/receive").receipts())
		testenv.Sleep(time.Second)
		allow := func(on access.Resource, rights ...protocol.Right) {
			rule := access.Rule{Name: "viewer", Resource: on, Match: access.MatchPrefix, Rights: access.RightsOf(rights...)}
			require.NoError(t, s.admin.PutRule(t.Context(), rule))
		}
		allow(access.ResourceTopic, protocol.RightWrite)
		allow(access.ResourceGroup, protocol.RightRead)
		viewer.do("POST"+q+"/pause").problem(403, "DENIED", "create")
		viewer.do(redrive, `{"all":true,"only_failed":true,"into":"u"}`).problem(400, "BAD_REQUEST", "into")
		viewer.ok(redrive, `{"all":true}`).has("moved", "1")
		root.ok("GET"+q).has("counts.ready", "1")
		root.ok("GET"+other).has("counts.ready", "0").has("counts.acked", "1")

		const copied = "GET /v1/topics/t/messages?partition=0&from=1"
		skipped := root.ok(copied)
		require.Empty(t, skipped.body)
		require.Equal(t, "false", skipped.Header.Get("Millrace-More"))
		require.Contains(t, root.ok(copied+"&include_queue_only=true").body, "x-redriven")
		require.Contains(t, root.ok(copied+"&limit=1").body, "x-redriven", "its address finds it")
	})
}

func TestPurgeSettlesAQueue(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 2)
		a.fill("t", 3)
		held := a.ok("POST" + q + "/receive").receipts()
		a.ok("POST"+q+"/purge").has("purged", "3")
		a.ok("GET"+q).has("counts.expired", "0").has("counts.purged", "3")
		require.Contains(t, a.do("POST"+q+"/ack", held).body, "LEASE_LOST")
		require.Equal(t, []uint64{3, 0}, []uint64{a.stat("messages_purged"), a.stat("messages_expired")})
		a.do("POST /v1/topics/t/queues/missing/purge").problem(404, "UNKNOWN_SUBSCRIPTION", "missing")
	})
}
