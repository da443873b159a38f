package httpapi_test

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
)

func TestAnIdempotencyKeyStoresAMessageOnce(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 8)
		key := func(id string) *api { return a.with("Idempotency-Key", id) }
		first := key("a").ok("POST /v1/topics/t/messages", "hi").has("duplicate", "")
		for _, r := range []reply{key(`"a"`).ok("POST /v1/topics/t/messages?delay=1m", "hi"), key("a").ok("POST /v1/topics/t/publish", `{"value":"aGk="}`)} {
			r.has("duplicate", "true").has("partition", first.get("partition")).has("offset", "0")
		}
		p, err := a.broker.Client().NewProducer()
		require.NoError(t, err)
		ack, err := p.Send(t.Context(), client.Message{Topic: "t", ID: "a", Value: []byte("hi")})
		require.NoError(t, err)
		require.True(t, ack.Duplicate)

		key("a").do("POST /v1/topics/t/messages", "other").problem(422, "ID_CONFLICT", `ID "a" was already used for `+ack.String())
		key("").do("POST /v1/topics/t/messages", "hi").problem(400, "BAD_REQUEST", "must not be empty")
		key(strings.Repeat("x", 256)).do("POST /v1/topics/t/messages", "hi").problem(400, "BAD_REQUEST", "at most 255 bytes")
		ticket := key("later").ok("POST /v1/topics/t/messages?delay=1m", "hi").get("ticket")
		key("later").ok("POST /v1/topics/t/messages", "hi").has("ticket", ticket).has("offset", "")
		a.ok("GET /v1/topics/t/messages").has("*.headers.*.value", "a")
	})
}

func TestARepeatOfACancelledMessageIsAConflict(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		const post = "POST /v1/topics/t/messages"
		key := a.with("Idempotency-Key", "a")
		cancel := "DELETE /v1/topics/t/delayed/0/" + key.ok(post+"?delay=1h", "v").get("ticket")
		key.ok(post, "v").has("duplicate", "true")
		a.ok(cancel).has("done", "true")
		key.do(post+"?delay=2h", "v").problem(422, "ID_CONFLICT", "which was cancelled")
		key.do(post, "other").problem(422, "ID_CONFLICT", "cancelled")
		a.lines().do(post, `{"id":"b","value":"v"}`, `{"id":"a","value":"v"}`).has("results.0.offset", "0").has("results.1.code", "ID_CONFLICT")
		a.ok(cancel+"?free_id=true").has("done", "true")
		key.ok(post, "v").has("duplicate", "").has("offset", "1")
	})
}

func TestEachLineOfABatchHasItsOwnID(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		const post = "POST /v1/topics/t/messages"
		a.lines().ok(post, `{"id":"a","value":"1"}`)
		r := a.lines().do(post, `{"id":"b","value":"2"}`, `{"id":"a","value":"1"}`, `{"id":"a","value":"x"}`, `{"value":"plain"}`, `{"id":7,"value":"3"}`)
		require.Equal(t, 207, r.StatusCode)
		r.has("results.*.offset", "1 0 2 3").has("results.1.duplicate", "true").has("results.2.code", "ID_CONFLICT").has("results.2.line", "3").has("count", "4")

		batch := a.lines().with("Idempotency-Key", "import")
		batch.ok(post, `{"value":"4"}`).has("results.*.offset", "4")
		batch.ok(post, `{"value":"4"}`, `{"value":"4"}`).has("results.*.offset", "4 5").has("results.*.duplicate", "true")

		a.ok("PATCH /v1/topics/t", `{"settings":{"max_ids":5}}`)
		a.with("Idempotency-Key", "c").do(post, "v").problem(429, "QUOTA", "max_ids").has("retriable", "false")
	})
}

func TestRepeatsOfMessagesThatShareATicketGetThatTicket(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		p, err := a.broker.Client().NewProducer(client.ShareTickets(), client.Linger(time.Second))
		require.NoError(t, err)
		due := time.Now().Add(time.Hour)
		for _, id := range []string{"a", "b"} {
			require.NoError(t, p.Async(client.Message{Topic: "t", Partition: client.Partition(0), ID: id, Value: []byte("v"), DeliverAt: due}, nil))
		}
		require.NoError(t, p.Close(t.Context()))
		for _, query := range []string{"", "?delay=1m"} {
			a.lines().ok("POST /v1/topics/t/messages"+query, `{"id":"a","value":"v"}`, `{"id":"b","value":"v"}`).has("results.*.ticket", "1 1")
		}
	})
}

func TestARepeatHasTheAddressOfItsOriginalAfterTheTopicHasGrown(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		const post = "POST /v1/topics/t/messages"
		ids := strings.Fields("a b c d e f")
		for _, id := range ids {
			a.with("Idempotency-Key", id).ok(post, "v")
		}
		a.ok("PATCH /v1/topics/t", `{"settings":{"partitions":8}}`)
		time.Sleep(5 * time.Minute) // the API has learned of the partitions
		for offset, id := range ids {
			key, original := a.with("Idempotency-Key", id), strconv.Itoa(offset)
			key.ok(post, "v").has("duplicate", "true").has("partition", "0").has("offset", original)
			key.do(post, "other").problem(422, "ID_CONFLICT", "already used for t/0@"+original)
		}
	})
}
