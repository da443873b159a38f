package httpapi_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPublishAtomic(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("a", 2)
		first := `{"topic":"a","partition":1,"key":"k","value":"<one>","headers":[{"name":"h","value":"v"}],"priority":"high"}`
		send := func(second string) reply { return a.do("POST /v1/transactions", `{"messages":[`+first+`,`+second+`]}`) }
		send(`{"topic":"a","partition":2,"value":""}`).problem(404, "UNKNOWN_PARTITION", "")
		send(`{"topic":"b","value":"x","dealy":"1s"}`).problem(400, "BAD_REQUEST", "message 2")
		send(`{"value":"x"}`).problem(400, "BAD_REQUEST", `no "topic"`)
		send(`{"topic":"b","value":"`+strings.Repeat("x", 1<<20+1)+`"}`).problem(413, "TOO_LARGE", "topic b")
		a.with("Idempotency-Key", "k").do("POST /v1/transactions", `{"messages":[`+first+`]}`).problem(400, "BAD_REQUEST", "Idempotency-Key")
		require.Zero(t, a.stat("transactions"))

		send(`{"topic":"b","value":"`+strings.Repeat("x", 100_000)+`"},{"topic":"b","value_base64":"/w==","delay":"1h"}`).has("count", "3")
		a.ok("GET /v1/topics/a/messages?from=start").has("0.partition", "1").has("0.value", "<one>").has("0.key", "k").has("0.lane", "high").has("0.headers.0.name", "h")
		require.EqualValues(t, 2, a.stat("records_appended"))
		require.EqualValues(t, 1, a.stat("messages_scheduled"))
	})
}

func TestTransactionBeyondItsLimitsCreatesNoTopic(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		send := func(n int, format string) reply {
			list := make([]string, n)
			for i := range list {
				list[i] = fmt.Sprintf(format, i)
			}
			return a.do("POST /v1/transactions", `{"messages":[`+strings.Join(list, ",")+`]}`)
		}
		send(1100, `{"topic":"t%d","value":""}`).problem(413, "TOO_LARGE", "target partitions")
		send(5, `{"topic":"t%d","value":"`+strings.Repeat("x", 900_000)+`"}`).problem(413, "TOO_LARGE", "transaction")
		send(1, `{"topic":"t%d","value":""},{"topic":"bad name","value":""}`).problem(400, "BAD_NAME", "bad name")
		require.Zero(t, a.stat("topics_created"))
		send(1100, `{"topic":"t","key":"%d","value":""}`).has("count", "1100")
	})
}

func TestAckAndPublishTakesEffectOnce(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		const queue = "POST /v1/topics/in/queues/q"
		a.topic("in", 1)
		a.fill("in", 3)
		two, third := a.ok(queue+"/receive?max=2"), a.ok(queue+"/receive")
		body := func(receipts ...string) string {
			return fmt.Sprintf(`{"receipts":["%s"],"messages":[{"topic":"out","value":"sum"}]}`, strings.Join(receipts, `","`))
		}
		r0, r1 := two.get("messages.0.receipt"), two.get("messages.1.receipt")
		a.do(queue+"/ack-and-publish", body(r0, third.get("messages.0.receipt"))).problem(400, "BAD_REQUEST", "different")
		a.ok(queue+"/ack-and-publish", body(r1, r0)).has("acked", "2").has("count", "1")
		a.do(queue+"/ack-and-publish", body(r1, r0)).problem(409, "LEASE_LOST", "")
		a.ok("GET /v1/topics/out/messages?from=start").has("0.value", "sum")
		require.EqualValues(t, 4, a.stat("records_appended"))
		require.EqualValues(t, 2, a.stat("messages_acked"))
	})
}
