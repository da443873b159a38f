package httpapi_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestLookupsTakeTheIDOfATask(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		const topic, generated = " /v1/topics/tasks.mail", "0123456789abcdef0123456789abcdef"
		const job = topic + "/queues/workers/job"
		a.topic("tasks.mail", 2)
		a.createQueue("tasks.mail", "workers", "")
		publish := func(id, query string) reply {
			return a.with("Idempotency-Key", id).ok("POST"+topic+"/messages?partition=1"+query, "call")
		}
		due := time.Now().Unix()
		topicID := publish("own", "").get("topic_id")
		testenv.Sleep(20 * time.Minute)
		publish("own", "")
		publish(generated, "")
		publish("mail:1:1:own", "")
		for id, offset := range map[string]string{
			"mail:" + topicID + ":1:2":        "2",
			"mail:1:0:own":                    "0",
			"mail:" + generated:               "2",
			fmt.Sprint("mail:own:", due-60):   "0",
			fmt.Sprint("mail:own:", due+1200): "1",
		} {
			a.ok("GET"+job+"?id="+id).has("offset", offset)
			a.ok("GET"+job+"/flow?id="+id).has("steps.0.status.offset", offset)
			a.ok("GET"+topic+"/trace?id="+id).has("events.0.offset", offset)
			a.ok("GET /v1/search?key="+id).has("matches.*.offset", offset)
		}
		a.ok("GET"+job+"?id=mail:1:1:own").has("offset", "3") // a message's own ID goes first

		ticket := publish("late", "&delay=1h").get("ticket")
		a.ok("GET"+job+"?id=mail:"+topicID+":1:t"+ticket).has("state", "delayed")
		for _, id := range []string{"mail:1:0:other", "mail:12345:1:0", "mail:7:0:own", "mail:1:9:own", "sms:1:0:own", "mail:1:t" + ticket + ":other"} {
			a.do("POST"+job+"/cancel", `{"id":"`+id+`"}`).problem(404, "UNKNOWN_JOB", "")
		}
		a.ok("POST"+job+"/cancel", `{"id":"mail:1:t`+ticket+`:late"}`).has("state", "cancelled")
	})
}

func TestWaitingTicketRefusesTheIDOfAnotherMessage(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.createQueue("t", "q", "")
		ticket := a.with("Idempotency-Key", "own").ok("POST /v1/topics/t/messages?delay=1h", "job").get("ticket")
		for range 2 {
			a.do("POST"+q+"/job/cancel", `{"ticket":`+ticket+`,"id":"other"}`).problem(404, "UNKNOWN_JOB", "")
			a.do("GET"+q+"/job?id=other&ticket="+ticket).problem(404, "UNKNOWN_JOB", "")
			a.ok("GET"+q+"/job?id=own&ticket="+ticket).has("state", "delayed")
			testenv.Sleep(20 * time.Minute) // beyond id_window
		}
	})
}

func TestMessageIDWithTheFormOfATaskNeedsOnlyRead(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		const id = "orders:0123456789abcdef0123456789abcdef"
		root := s.as("root", password)
		root.topic("shop.orders", 1)
		root.createQueue("shop.orders", "q", "")
		root.with("Idempotency-Key", id).ok("POST /v1/topics/shop.orders/messages", "job")
		deny := access.Rule{Name: "viewer", Resource: access.ResourceTopic, Pattern: "shop.orders", Rights: access.RightsOf(protocol.RightDescribe), Deny: true}
		require.NoError(t, s.admin.PutRule(t.Context(), deny))
		s.as("viewer", password).ok("GET /v1/topics/shop.orders/queues/q/job?id="+id).has("state", "ready")
	})
}
