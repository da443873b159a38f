package httpapi_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
)

// The service has no right to any queue of the topic, so its client cannot read the filter, and none to the other's letters.
func TestAServiceRedrivesItsOwnLettersWithFewRights(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		ctx, root := t.Context(), s.as("root", password)
		root.ok("POST /v1/topics/t/messages", "x")
		for name, letters := range map[string]string{"mine": "mine.dlq", "other": ""} {
			_, err := s.admin.CreateSubscription(ctx, "t", protocol.SubscriptionSpec{Name: name, From: protocol.Start, DeadLetter: letters}, true)
			require.NoError(t, err)
			path := "POST /v1/topics/t/queues/" + name
			root.ok(path+"/dead", root.ok(path+"/receive").receipts())
		}
		testenv.Sleep(time.Second)
		_, err := s.admin.PutUser(ctx, "service", access.UserChange{New: true, Password: new(password)})
		require.NoError(t, err)
		allow := func(on access.Resource, name string, rights ...protocol.Right) {
			require.NoError(t, s.admin.PutRule(ctx, access.Rule{Name: "service", Resource: on, Pattern: name, Rights: access.RightsOf(rights...)}))
		}
		allow(access.ResourceTopic, "t", protocol.RightWrite, protocol.RightDescribe)
		allow(access.ResourceTopic, "mine.dlq", protocol.RightRead, protocol.RightDescribe)
		allow(access.ResourceGroup, client.DeadLetterSubscription, protocol.RightRead, protocol.RightDescribe)
		service := s.as("service", password)

		filter := func(match string) {
			_, err := s.admin.AlterSubscription(ctx, "t", protocol.SubscriptionSpec{Name: "mine", Match: match})
			require.NoError(t, err)
		}
		filter("type=none")
		service.do("POST /v1/topics/mine.dlq/dead-letters/redrive", `{"queue":"mine"}`).problem(400, "BAD_REQUEST", "excludes a redriven job")
		filter(protocol.NoFilter)
		service.ok("POST /v1/topics/mine.dlq/dead-letters/redrive", `{"queue":"mine"}`).has("moved", "1")
		const mine = "POST /v1/topics/t/queues/mine"
		root.ok(mine+"/dead", root.ok(mine+"/receive").receipts())
		testenv.Sleep(time.Second)

		service.do("POST /v1/topics/t.dlq/dead-letters/redrive", `{"queue":"other"}`).problem(403, "DENIED", "t.dlq")
		const redrive, preview = "POST /v1/topics/mine.dlq/dead-letters/redrive", `{"queue":"mine","preview":true}`
		service.do(mine+"/redrive", `{}`).problem(403, "DENIED", "mine")
		service.ok(redrive, `{"queue":"mine","into":"t","preview":true}`).has("selected", "1").has("refused", "")
		require.NotContains(t, service.ok(redrive, preview).body, "refused")
		service.ok("POST /v1/topics/mine.dlq/dead-letters/redrive", `{"queue":"mine","only_failed":true}`).has("moved", "1")
		root.ok("GET /v1/topics/t/queues/mine").has("counts.ready", "1")
		root.ok("GET /v1/topics/t/dead-letters/reasons").has("total", "1")

		// The queue's own route needs no right on t.dlq either.
		root.ok(mine+"/dead", root.ok(mine+"/receive").receipts())
		testenv.Sleep(time.Second)
		filter("type=none")
		allow(access.ResourceGroup, "mine", protocol.RightDescribe)
		service.ok(mine+"/redrive", `{"contains":"no such text"}`).has("selected", "0")
		service.ok(mine+"/redrive", `{"preview":true}`).has("selected", "1").has("moved", "0")
		service.do(mine+"/redrive", `{}`).problem(400, "BAD_REQUEST", "excludes this job") // it can now read the filter
		filter(protocol.NoFilter)
		service.ok(mine+"/redrive", `{}`).has("moved", "1")
		root.do("POST /v1/topics/t/queues/mistyped/redrive", `{}`).problem(404, "UNKNOWN_SUBSCRIPTION", "mistyped")
	})
}

func TestANewQueueThatFillsItsTopicIsWarnedOf(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		root := s.as("root", password)
		_, err := s.admin.EnsureTopic(t.Context(), "t", client.TopicMaxBacklog(1))
		require.NoError(t, err)
		root.ok("POST /v1/topics/t/messages", "x")
		const create, body = "POST /v1/topics/t/queues", `{"name":"q","if_missing":true}`
		require.Contains(t, root.ok(create, body).body, "max_backlog allows 1")
		require.NotContains(t, root.ok(create, body).body, "max_backlog allows", "it is not new")
	})
}
