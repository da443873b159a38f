package httpapi_test

import (
	"encoding/base64"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

const postBatch = "POST /v1/topics/t/batch"

func TestEachLineOfABatchHasItsOwnOptionsAndOutcome(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1, `"max_message_bytes":1024`)
		r := a.do(postBatch, `{"value":"a","id":"x"}`, `{"value":`, `{"value":"later","delay":"2s"}`, `{"value":"last","delay":"1h"}`, ``,
			`{"value":"brief","ttl":"1s"}`, `{"value":"b"}`, `{"value":"a","id":"x"}`, `{"value":"other","id":"x"}`, `{"value":"c","partition":1}`,
			`{"value":"`+strings.Repeat("x", 2000)+`"}`, `{"value":"d","dealy":"1s"}`, `{"value":"first","priority":"critical","headers":{"h":"v"}}`)
		require.Equal(t, 207, r.StatusCode, r.body)
		r.has("results.*.ok", "true false true true true true true false false false false true").has("failed", "5")
		r.has("results.*.error.status", "400 422 404 413 400").has("results.*.offset", "0 1 2 0 3").has("results.6.duplicate", "true")
		a.ok("DELETE /v1/topics/t/delayed/0/" + r.get("results.3.ticket"))
		testenv.Sleep(3 * time.Second)
		got := a.ok("POST"+q+"/receive?max=10").has("messages.*.lane", "critical")
		require.ElementsMatch(t, []string{"first", "a", "b", "later"}, strings.Fields(got.get("messages.*.value")))

		a.do(postBatch).problem(400, "BAD_REQUEST", "no messages")
		a.do(postBatch, strings.Repeat("{}\n", 10_001)).problem(413, "TOO_LARGE", "messages")
		a.with("Idempotency-Key", "k").do(postBatch, `{"value":1}`).problem(400, "BAD_REQUEST", `"id"`)
		a.do("POST /v1/topics/other/batch", `{}`).has("failed", "1")
		a.do("GET /v1/topics/other").problem(404, "UNKNOWN_TOPIC", "")
	})
}

// announceBatch sends only the head of a request, and returns the first response.
func (a *api) announceBatch(length int) reply {
	const head = "%s HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\nContent-Length: %d\r\n\r\n"
	return a.readReply(a.raw(fmt.Sprintf(head, postBatch, length)))
}

// sendWholeBatch reads the response only once it has sent the whole body, and requires that it could.
func (a *api) sendWholeBatch(headers string, mebibytes int) reply {
	const head = "%s HTTP/1.1\r\nHost: localhost\r\n%sContent-Length: %d\r\n\r\n"
	c := a.raw(fmt.Sprintf(head, postBatch, headers, mebibytes<<20))
	part := make([]byte, 1<<20)
	for range mebibytes {
		_, err := c.Write(part)
		require.NoError(a.t, err)
	}
	return a.readReply(c)
}

func TestARefusedLongLineCreatesNoTopic(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.sendWholeBatch("", 30).problem(413, "TOO_LARGE", "request body").has("limit", "16777216")
		a.do("GET /v1/topics/t").problem(404, "UNKNOWN_TOPIC", "")
	})
}

func TestALongLineWithoutTheRightToWriteGetsItsRefusal(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		login := base64.StdEncoding.EncodeToString([]byte("viewer:" + password))
		require.Equal(t, 403, s.sendWholeBatch("Authorization: Basic "+login+"\r\n", 30).StatusCode)
	})
}

func TestABatchOfOneLineHasTheLimitOfItsTopic(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		line := `{"id":"x","value_base64":"` + strings.Repeat("eHh4", 13_000_000/3) + `"}`
		a.topic("t", 1)
		a.ok(postBatch, `{"value":"small"}`)
		refused := a.announceBatch(len(line)).problem(413, "TOO_LARGE", "request body").has("limit", "16777216")
		require.Contains(t, refused.get("hint"), "max_message_bytes, which is 1048576")

		a.ok("PATCH /v1/topics/t", `{"settings":{"max_message_bytes":13000100}}`)
		a.announceBatch(19_000_000).problem(413, "TOO_LARGE", "request body")
		a.do(postBatch, `{"value":"small"}`, line).problem(413, "TOO_LARGE", "several messages")
		a.ok(postBatch, line).has("results.*.offset", "1")
	})
}

func TestALineThatTheBrokerRefusesFailsAlone(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.ok("PUT /v1/topics/t/schema", `{"schema":{"type":"integer"}}`)
		var lines []string
		for _, n := range numbers(100) {
			lines = append(lines, `{"value":`+n+`}`, `{"value":[]}`)
		}
		all := strings.Join(numbers(100), " ")
		a.do(postBatch, lines...).has("failed", "100").has("results.*.offset", all).has("results.199.error.rule", "type")
		a.ok("GET /v1/topics/t/messages?limit=1000").has("*.value", all)
	})
}

func TestABatchSendsNothingAfterAnUnknownOutcome(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.ok(postBatch, `{"value":0}`)
		a.broker.FailSync()
		a.do(postBatch, `{"value":1}`, `{"value":2,"delay":"1s"}`).has("failed", "2").has("results.1.error.code", "NOT_SENT")
	})
}

func TestKeylessLinesSpreadOverPartitions(t *testing.T) {
	runCluster(t, func(t *testing.T, _ *clustertest.Cluster, on []*api) {
		r := on[0].ok(postBatch, slices.Repeat([]string{`{"value":1}`}, 12)...).has("level", "quorum")
		require.ElementsMatch(t, slices.Repeat(numbers(6), 2), strings.Fields(r.get("results.*.partition")))
	})
}

// items is the body that settles the first messages of a receive, each with its own fields.
func (r reply) items(receive int, fields ...string) string {
	list := make([]string, len(fields))
	for i := range list {
		list[i] = fmt.Sprintf(`{"receipt":%q,"action":%s}`, r.get(fmt.Sprintf("messages.%d.receipt", i)), fields[i])
	}
	return fmt.Sprintf(`{"max":%d,"items":[%s]}`, receive, strings.Join(list, ","))
}

func TestEachItemOfASettleHasItsOwnActionAndOutcome(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.fill("t", 10)
		leased := a.ok("POST" + q + "/receive?max=9")
		r := a.do("POST"+q+"/settle", leased.items(5, `"ack","result":"sent"`, `"ack","result":"`+strings.Repeat("x", 1<<20+1)+`"`, `"ack","result_error":"no JSON"`,
			`"nack","reason":"down","delay":"1h"`, `"snooze","delay":"1h"`, `"dead","reason":"bad"`, `"extend","visibility":"1h"`, `"release"`, `"finish"`))
		require.Equal(t, 207, r.StatusCode)
		r.has("failed", "1").has("results.8.error.code", "BAD_REQUEST").has("messages.*.offset", "7 9").has("visibility_seconds", "30")
		testenv.Sleep(time.Minute)
		job := func(offset int) reply { return a.ok(fmt.Sprint("GET", q, "/job?offset=", offset)) }
		job(0).has("result", "sent").has("result_error", "")
		job(1).has("state", "acked").has("result", "").has("result_error", "the result has 1048577 bytes, and the limit is 1048576")
		job(2).has("result_error", "no JSON")
		job(3).has("state", "retrying").has("error", "down")
		job(4).has("state", "retrying").has("attempts", "0")
		job(5).has("state", "dead")
		job(6).has("state", "leased")

		a.do("POST"+q+"/settle", leased.items(0, `"ack"`)).has("results.0.error.code", "LEASE_LOST").has("messages", "[]")
		for _, fields := range []string{`"nack","result":"x"`, `"ack","result":"x","result_error":"y"`, `"ack","reason":"x"`, `"ack","visibility":"1s"`,
			`"dead","delay":"1s"`, `"snooze"`, `"nack","delay":"50d"`, `"extend","visibility":"13h"`, `"ack","reslt":"x"`, `7`} {
			a.do("POST"+q+"/settle", leased.items(0, fields)).has("results.0.error.code", "BAD_REQUEST")
		}
		a.do("POST /v1/topics/t/queues/other/settle", leased.items(1, `"ack"`)).has("results.0.error.code", "BAD_REQUEST").has("receive_error.code", "UNKNOWN_SUBSCRIPTION")
	})
}

func TestASettleReceivesTheNextJobOfAnOrderedKey(t *testing.T) {
	runCluster(t, func(t *testing.T, _ *clustertest.Cluster, on []*api) {
		on[0].ok("POST /v1/topics/t/queues", `{"name":"q","settings":{"ordered":true}}`)
		on[0].ok(postBatch, slices.Repeat([]string{`{"key":"k","value":1}`}, 4)...)
		r := on[0].ok("POST" + q + "/receive?max=5")
		for i, a := range on {
			r = a.ok("POST"+q+"/settle", r.items(5, `"ack"`)).has("messages.*.offset", fmt.Sprint(i+1))
		}
	})
}

func TestAnUnreachablePartitionFailsNoOtherLineOrSettle(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		on[0].createQueue("t", "q", "")
		c.Cut(c.Nodes[0], c.Nodes[1])
		c.Cut(c.Nodes[1], c.Nodes[0])
		testenv.Sleep(2 * time.Second)
		on[0].do(postBatch, `{"value":1,"partition":0}`, `{"value":1,"partition":1}`).has("results.*.ok", "true false").has("results.1.error.status", "503")
		on[0].ok("POST"+q+"/settle", on[0].ok("POST"+q+"/receive").items(1, `"ack"`)).has("receive_error", "")
		c.Heal()
	})
}

func TestABatchGroupsLinesWhoseOrderDoesNotMatter(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 2)
		var lines []string
		for _, n := range numbers(20) {
			lines = append(lines, `{"value":1}`, `{"value":1,"delay":"1h"}`, `{"value":1,"id":"`+n+`"}`)
		}
		before := a.stat("runs")
		a.ok(postBatch, lines...)
		require.Equal(t, uint64(2*3), a.stat("runs")-before)
		r := a.ok(postBatch, `{"value":1,"id":"x","delay":"1h"}`, `{"value":1,"id":"x"}`)
		r.has("results.1.duplicate", "true").has("results.1.ticket", r.get("results.0.ticket"))

		a.topic("one", 1)
		a.ok("POST /v1/topics/one/batch", lines[:6]...).has("results.*.offset", "0 1 2 3")
		a.topic("keyed", 2)
		a.ok("POST /v1/topics/keyed/batch", `{"key":"k","value":1}`, `{"key":"k","value":1,"id":"x"}`, `{"key":"k","value":1}`).has("results.*.offset", "0 1 2")
	})
}

func TestAnUnpairedSurrogateFailsOnlyTheTextThatIsDecoded(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		const value = `["\ud83d"]`
		a.lines().ok("POST /v1/topics/t/messages", `{"value":`+value+`}`)
		a.do(postBatch, `{"value":`+value+`}`, `{"value":"\ud83d"}`).has("results.*.ok", "true false")
		a.ok("POST /v1/topics/t/publish", `{"text":`+value+`}`)
		a.ok("POST /v1/transactions", `{"messages":[{"topic":"t","value":`+value+`}]}`)
		testenv.Sleep(time.Second)
		leased := a.ok("POST" + q + "/receive?max=4")
		require.Equal(t, slices.Repeat([]string{value}, 4), strings.Fields(leased.get("messages.*.value")))

		a.do("POST"+q+"/settle", leased.items(0, `"ack"`, `"nack","reason":"\ud83d"`)).has("results.*.ok", "true false")
		a.ok("POST /v1/jobs/wait", waitBody("1s", `"id":"\ud83d"`, `"offset":0`)).has("*.error.code", "BAD_REQUEST").has("*.status.state", "acked")
		a.do("POST /v1/topics/t/publish", `{"text":1,"headers":{"h":"\ud83d"}}`).problem(400, "BAD_REQUEST", "unpaired surrogate")
	})
}

func TestASettleRefusesTheReceiptOfAnotherQueue(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.fill("t", 1)
		a.createQueue("t", "other", `"visibility":"1m"`)
		leased := a.ok("POST" + q + "/receive")
		a.ok("POST /v1/topics/t/queues/other/receive")
		r := a.do("POST /v1/topics/t/queues/other/settle", leased.items(0, `"ack"`))
		require.Contains(t, r.body, "is not from queue")
		a.ok("GET /v1/topics/t/queues/other/job?offset=0").has("state", "leased")
	})
}

func TestAPartlyStoredBatchIsNotSentAgain(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var refuseNext atomic.Pointer[brokertest.Broker]
		onFlush := func(op vfs.Op) error {
			if op.Kind != vfs.OpSync {
				return nil
			}
			if b := refuseNext.Swap(nil); b != nil {
				b.Fail("PRODUCE", 1, protocol.UnknownPartition) // as if the cached facts of the topic were outdated
			}
			return nil
		}
		a := serve(t, testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.FS = vfs.Fault(o.FS, onFlush) }}))
		a.topic("t", 1)
		a.ok(postBatch, `{"value":0}`)
		testenv.Sleep(130 * time.Millisecond)
		refuseNext.Store(a.broker)
		r := a.do(postBatch, `{"value":1}`, `{"value":2,"delay":"1h"}`)
		a.ok("GET /v1/topics/t/messages").has("*.value", "0 1")
		r.has("results.*.ok", "true false")
	})
}
