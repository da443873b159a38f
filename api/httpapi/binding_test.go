package httpapi_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv"
)

func (a *api) binding(query string) string {
	return "binding=" + strings.Trim(a.ok("GET /v1/binding?"+query).get("binding"), `"`)
}

func TestBindingKeepsNewerMessages(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 2)
		a.ok("POST /v1/topics/t/queues", `{"name":"q"}`)
		a.fill("t", 3)
		bound := a.binding("operation=purgeQueue&topic=t&name=q")
		a.fill("t", 5)
		a.ok("POST /v1/topics/t/queues/q/purge?"+bound).has("purged", "3")
		a.ok("POST /v1/topics/t/queues/q/purge?"+bound).has("purged", "0")

		a.do("DELETE /v1/topics/t?"+bound).problem(400, "BAD_REQUEST", "another operation")
		a.do("DELETE /v1/topics/t?binding=x").problem(400, "BAD_REQUEST", "malformed")
		a.do("DELETE /v1/topics/t?binding=").problem(400, "BAD_REQUEST", "give one value")
		a.do("GET /v1/binding?operation=getTopic").problem(400, "BAD_REQUEST", "not one of")
		a.do("GET /v1/binding?operation=purgeQueue&topic=t").problem(400, "BAD_REQUEST", "required")
		a.ok("POST /v1/topics/t/queues/q/purge").has("purged", "5")
	})
}

func TestBindingKeepsANewTopic(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		create := func() {
			a.topic("t", 1)
			a.ok("POST /v1/topics/t/queues", `{"name":"q"}`)
			a.ok("POST /v1/groups/q/seek", `{"topic":"t","to":"end"}`)
		}
		create()
		for _, c := range []struct{ operation, line, body string }{
			{"deleteTopic", "DELETE /v1/topics/t", ""},
			{"alterTopic", "PATCH /v1/topics/t", `{"settings":{"retention":"1h"}}`},
			{"trimTopic", "POST /v1/topics/t/trim", `{"before":"end"}`},
			{"compactTopic", "POST /v1/topics/t/compact", ""},
			{"alterQueue", "PATCH /v1/topics/t/queues/q", `{"settings":{"max_attempts":1}}`},
			{"deleteQueue", "DELETE /v1/topics/t/queues/q", ""},
			{"purgeQueue", "POST /v1/topics/t/queues/q/purge", ""},
			{"purgeMessages", "POST /v1/topics/t/queues/q/messages/purge", `{"messages":["t/0@0"]}`},
			{"cancelMessages", "POST /v1/topics/t/queues/q/messages/cancel", `{"messages":["t/0@0"]}`},
			{"deadLetterMessages", "POST /v1/topics/t/queues/q/messages/dead-letter", `{"messages":["t/0@0"]}`},
			{"cancelDelayed", "DELETE /v1/topics/t/delayed/0/1", ""},
			{"deleteCron", "DELETE /v1/topics/t/cron/q", ""},
			{"deleteSchema", "DELETE /v1/topics/t/schema", ""},
			{"deleteGroup", "DELETE /v1/groups/q", ""},
			{"seekGroup", "POST /v1/groups/q/seek", `{"topic":"t","to":"end"}`},
		} {
			bound := a.binding("topic=t&name=q&operation=" + c.operation)
			a.ok("DELETE /v1/topics/t")
			create()
			a.do(c.line+"?"+bound, c.body).problem(409, "FENCED", "after the request was issued")
		}
	})
}

func TestBindingOfAnotherTopic(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.topic("other", 1)
		a.do("DELETE /v1/topics/t?"+a.binding("operation=deleteTopic&topic=other")).problem(409, "FENCED", "for another topic")
	})
}

func TestLateAttemptUndoesNoNewerChange(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		const schedule, body = " /v1/topics/t/cron/daily", `{"every":"1d","value":1}`
		attempt := func(text string) *api { return a.with("Millrace-Attempt", text) }
		a.topic("t", 1)
		attempt("5f.1").ok("PUT"+schedule, body)
		a.ok("DELETE" + schedule)
		attempt("5f.0").do("PUT"+schedule, body).problem(400, "BAD_REQUEST", "had repeated it")
		a.do("GET"+schedule).problem(404, "UNKNOWN_CRON", "")

		// A repeat supersedes the first attempt even if it sends no change to the broker.
		attempt("60.1").do("PUT"+schedule, `{"value":1}`)
		attempt("60.0").do("PUT"+schedule, body).problem(400, "BAD_REQUEST", "had repeated it")
		attempt("61.0").ok("PUT"+schedule, body)

		for _, bad := range []string{"5f", "0.1", "xyz.0", "5f.-1", "5f.4294967296"} {
			attempt(bad).do("PUT"+schedule, body).problem(400, "BAD_REQUEST", "Millrace-Attempt")
		}
	})
}

func TestAnActionThatHasOutgrownItsPreviewIsRefused(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 2)
		a.createQueue("t", "q", "")
		a.fill("t", 5)
		a.ok("GET"+q+"/deletion").has("total", "5")
		a.fill("t", 3)
		a.do("DELETE"+q+"?at_most=5").problem(409, "FENCED", "more messages than were confirmed")
		a.do("DELETE /v1/topics/t?at_most=5").problem(409, "FENCED", "more messages than were confirmed")

		a.ok("POST /v1/groups/g/seek", `{"topic":"t","to":"end"}`)
		a.do("POST /v1/groups/g/seek", `{"topic":"t","to":"start","at_most":7}`).problem(409, "FENCED", "more messages than were confirmed")
		a.ok("POST /v1/groups/g/seek", `{"topic":"t","to":"start","at_most":8}`).has("repeated_at_most", "8")

		a.ok("POST"+q+"/rewind", `{"to":"start","preview":true}`).has("total", "0")
		a.ok("POST" + q + "/receive")
		a.do("POST"+q+"/rewind", `{"to":"start","at_most":0}`).problem(409, "FENCED", "more messages than were confirmed")
		a.ok("POST"+q+"/purge").has("purged", "8")
		a.do("POST"+q+"/rewind", `{"to":"start","at_most":7}`).problem(409, "FENCED", "more messages than were confirmed")
		a.ok("GET"+q+"/deletion").has("total", "0")

		a.ok("POST"+q+"/rewind", `{"to":"start","at_most":8}`).has("messages", "8")
		a.ok("DELETE" + q + "?at_most=8")
		a.ok("DELETE /v1/topics/t?at_most=8")
	})
}

func TestThePreviewOfADeletionCountsTheQueuesOwnDeadLetters(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.createQueueOfNewTopic("")
		a.createQueue("t", "other", "")
		a.fill("t", 2)
		a.ok("POST"+q+"/messages/dead-letter", `{"messages":["t/0@0","t/0@1"]}`)
		a.ok("POST /v1/topics/t/queues/other/messages/dead-letter", `{"messages":["t/0@0"]}`)
		testenv.Sleep(time.Second)
		require.Contains(t, a.ok("GET"+q+"/deletion").get("warnings"), "leaves 2 dead letters behind")
		a.ok("POST /v1/topics/t/dead-letters/drop", `{"queue":"q"}`)
		a.ok("GET"+q+"/deletion").has("warnings", "[]")
	})
}

func TestATopicIsDeletedWithItsDeadLettersOnRequest(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		for _, fate := range []string{"keep", "delete"} {
			a.createQueueOfNewTopic("")
			a.fill("t", 1)
			a.ok("POST"+q+"/messages/dead-letter", `{"messages":["t/0@0"]}`)
			testenv.Sleep(time.Second)
			a.ok("GET /v1/topics/t/deletion").has("dead_letter_topic", "t.dlq")
			bound := a.ok("GET /v1/binding?operation=deleteTopic&topic=t").get("binding")
			a.ok("DELETE /v1/topics/t?dead_letters=" + fate + "&binding=" + bound)
			require.Equal(t, fate == "keep", a.do("GET /v1/topics/t.dlq").StatusCode == 200, fate)
		}
	})
}

func TestAListOfJobsCanLeaveOutAFloodingKey(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.createQueueOfNewTopic("")
		for _, key := range []string{"flood", "flood", "flood", "other", "last"} {
			a.ok("POST /v1/topics/t/messages?key="+key, "x")
		}
		require.NotContains(t, a.ok("GET"+q+"/messages?limit=2").get("messages"), "other")
		rest := a.ok("GET" + q + "/messages?limit=2&except_key=flood").get("messages")
		require.Regexp(t, "other.*last", rest)
		require.NotContains(t, rest, "flood")
		require.NotContains(t, a.ok("GET"+q+"/messages?except_key=flood&except_key=other").get("messages"), "other")
	})
}
