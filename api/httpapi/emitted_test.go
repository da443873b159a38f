package httpapi_test

import (
	"strings"
	"testing"
)

const (
	mailerQueue  = " /v1/topics/t/queues/mailer"
	shippedEvent = `{"value":"shipped","headers":{"type":"shipped"}}`
)

// salesTopic creates the topic t, whose queue q wants placed orders, and whose queue mailer wants shipped ones.
func (a *api) salesTopic(settings string) {
	a.topic("t", 1, settings)
	a.ok("POST /v1/topics/t/queues", `{"name":"q","match":"type=placed"}`)
	a.ok("POST /v1/topics/t/queues", `{"name":"mailer","match":"type=shipped"}`)
}

func TestAHandlerPublishesToItsFullTopic(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.salesTopic(`"max_backlog":2`)
		a.ok("POST /v1/topics/t/messages?header=type:placed", "first")
		a.ok("POST /v1/topics/t/messages?header=type:placed", "second")
		leased := a.next("first second")

		const publish = "POST /v1/topics/t/messages?header=type:shipped"
		a.do(publish, "refused").problem(429, "THROTTLED", "is full")
		a.with("Millrace-Handler", "other").do(publish, "refused").problem(429, "THROTTLED", "is full")
		handler := a.with("Millrace-Handler", "t")
		handler.ok(publish, "plain")
		handler.lines().ok("POST /v1/topics/t/batch", shippedEvent).has("failed", "")
		const atomic = `{"messages":[{"topic":"t","value":"atomic","headers":{"type":"shipped"}}]}`
		a.with("Millrace-Handler", "other").do("POST /v1/transactions", atomic).problem(429, "THROTTLED", "is full")
		handler.ok("POST /v1/transactions", atomic)

		a.endOne(leased, 0, "ack", `"publish":[`+shippedEvent+`]`)
		item := `{"items":[{"action":"ack","receipt":"` + leased.get("messages.1.receipt") + `","publish":[` + shippedEvent + `]}]}`
		a.ok("POST"+q+"/settle", item).has("failed", "")
		a.do("POST"+q+"/settle", item).has("results.0.error.code", "LEASE_LOST")
		a.ok("POST"+mailerQueue+"/receive?max=10&wait=2s").has("messages.*.value", "plain shipped atomic shipped shipped")
		a.next("")
	})
}

func TestAnEventMayFillItsTopicsSizeLimit(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1, `"max_message_bytes":2000`)
		a.ok("POST /v1/topics/t/queues", `{"name":"q","match":"type=placed"}`)
		a.ok("POST /v1/topics/t/queues", `{"name":"mailer"}`)
		a.ok("POST /v1/topics/t/messages?header=type:placed", "first")
		full := strings.Repeat("x", 2000)
		a.endOne(a.next("first"), 0, "ack", `"publish":[{"value":"`+full+`"}]`)
		a.ok("POST"+mailerQueue+"/receive?max=10&wait=2s").has("messages.*.value", "first "+full)
	})
}

func TestAnAckWithEventsIsChecked(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		leased := a.startFlow("")
		for fields, detail := range map[string]string{
			`"publish":[{"value":"a","queue":"q"}]`: "event 1: an event names no queue",
			`"publish":[{"value":"a","id":"a"}]`:    "event 1",
			`"publish":[],"result":"r"`:             "takes no",
			`"publish":[],"then":[{"value":"a"}]`:   "takes no",
		} {
			a.do("POST"+q+"/ack", leased.receipts(fields)).problem(400, "BAD_REQUEST", detail)
		}
		a.ok("POST"+q+"/ack", leased.receipts(`"publish":[]`))
	})
}

func TestRequireMatchFailsOnlyTheUnwantedLinesOfABatch(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.salesTopic(`"require_match":true`)
		const typo = `{"value":"typo","headers":{"type":"shiped"}}`
		lines := shippedEvent + "\n" + typo + "\n" + typo + "\n" + shippedEvent
		a.lines().do("POST /v1/topics/t/batch", lines).has("failed", "2").has("results.1.error.code", "NO_DESTINATION").has("results.3.offset", "1")
		a.do("POST /v1/topics/t/messages", "no header").problem(409, "NO_DESTINATION", "wants the message").has("setting", "require_match")
	})
}

func TestAJobIsDeadAfterAnAckWithItsQueuesOwnEvent(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		leased := a.startFlow("")
		a.do("POST"+q+"/ack", leased.receipts(`"publish":[{"value":"a"}]`)).problem(400, "BAD_REQUEST", "would get its own event")
		a.ok("GET"+q+"/job?partition=0&offset=0&wait=5s").has("state", "dead")
	})
}
