package httpapi_test

import "testing"

func TestTheDelayedJobsOfAQueueOmitWhatItWillNotGet(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		leased := a.startFlow("")
		a.ok("POST /v1/topics/t/queues", `{"name":"mailer"}`)
		a.endOne(leased, 0, "ack", `"then":[{"value":"step","delay":"1h"}]`)
		a.ok("POST /v1/topics/t/messages?delay=2h", "kept")
		ticket := a.ok("POST /v1/topics/t/messages?delay=3h", "reminder").get("ticket")
		a.ok("POST"+q+"/job/cancel", `{"partition":0,"ticket":`+ticket+`}`).has("state", "cancelled")

		const list = "GET /v1/topics/t/delayed/messages"
		a.ok(list).has("messages.*.value", "step kept reminder")
		a.ok(list+"?queue=q").has("messages.*.value", "step kept")
		a.ok(list+"?queue=mailer").has("messages.*.value", "kept reminder")
	})
}
