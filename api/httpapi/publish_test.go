package httpapi_test

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/httpapi"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestPublishStoresTheBodyAsItIs(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.ok("POST /v1/topics/t/messages?key=k&header=a:b:c&header=a:&priority=high", "\xff\x00<b>").has("offset", "0").has("level", "durable").has("results", "")
		a.ok("POST /v1/topics/t/messages").has("offset", "1")
		a.ok("POST /v1/topics/t/publish", `{"key":"order-123","value":"aGk=","headers":{"x":"y"}}`).has("offset", "2")
		var got []string
		for r, err := range a.broker.Client().Read(context.Background(), "t", client.Until(protocol.End)) {
			require.NoError(t, err)
			got = append(got, fmt.Sprintf("%q %q %t %q %v", r.Key, r.Value, r.Value == nil, r.Headers, r.Lane))
		}
		require.Equal(t, []string{`"k" "\xff\x00<b>" false "\x01\x00\x03ab:c\x01\x00\x00a" high`, `"" "" false "" normal`, `"order-123" "hi" false "\x01\x00\x01xy" normal`}, got)

		exported := a.ok("GET /v1/topics/t/messages").has("0.value_base64", "/wA8Yj4=").has("*.lane", "high")
		a.lines().ok("POST /v1/topics/copy/messages", exported.body).has("count", "3")
		require.Equal(t, strings.ReplaceAll(exported.body, `"topic":"t"`, `"topic":"copy"`), a.ok("GET /v1/topics/copy/messages").body)
	})
}

func TestKeysGoWhereTheGoClientSendsThem(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 16)
		check := func(partitions uint32) {
			for i, got := range strings.Fields(a.fill("t", 100).get("results.*.partition")) {
				require.Equal(t, fmt.Sprint(protocol.KeyHashMurmur2.Partition(fmt.Append(nil, i), partitions)), got)
			}
		}
		check(16)
		a.ok("PATCH /v1/topics/t", `{"settings":{"partitions":20}}`)
		check(20)
		_, err := a.broker.Client().AlterTopic(context.Background(), "t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 24}})
		require.NoError(t, err)
		a.ok("POST /v1/topics/t/messages?partition=23", "a new partition works at once")
		require.NoError(t, a.broker.Client().DeleteTopic(context.Background(), "t"))
		check(1) // created again, although the API knew 24 partitions and had them open
	})
}

func TestConcurrentPublishesGetTheirOwnOffsets(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		offsets := make([]string, 50)
		var all sync.WaitGroup
		for i := range offsets {
			all.Go(func() { offsets[i] = a.ok("POST /v1/topics/t/messages", fmt.Sprint(i)).get("offset") })
		}
		all.Wait()
		stored := a.ok("GET /v1/topics/t/messages")
		for i, offset := range offsets {
			stored.has(offset+".value", fmt.Sprint(i))
		}
		require.Equal(t, uint64(2), a.stat("connections"), "all publishes share one link, and the read has another")
		testenv.Sleep(time.Minute)
		require.Zero(t, a.stat("connections"), "an idle link is closed")
	})
}

func TestDelayedMessagesHaveTicketsOfTheirOwn(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		tickets := strings.Fields(a.lines().ok("POST /v1/topics/t/messages?delay=5m", `{"value":"a","key":"k"}`, `{"value":"b"}`, `{"value":"c"}`, `{"value":"d"}`).has("results.*.offset", "").get("results.*.ticket"))
		first := a.ok("GET /v1/topics/t/delayed?limit=3").has("waiting", "4").has("delayed.*.key", "k").has("histogram.4.count", "4").has("delayed.0.due", "2000-01-01T00:05:00Z")
		a.ok("GET /v1/topics/t/delayed?after="+strings.ReplaceAll(first.get("next"), "#", "%23")).has("delayed.*.ticket", tickets[3]).has("next", "")
		a.ok("DELETE /v1/topics/t/delayed/0/"+tickets[0]).has("done", "true")
		a.ok("DELETE /v1/topics/t/delayed/0/"+tickets[0]).has("done", "false")
		a.ok("POST /v1/topics/t/delayed/0/" + tickets[3] + "/deliver")
		a.ok("PATCH /v1/topics/t/delayed/0/"+tickets[1], `{"delay":"1h"}`)
		testenv.Sleep(6 * time.Minute)
		a.ok("GET /v1/topics/t/messages").has("*.value", "d c")
		require.Contains(t, a.ok("GET /v1/topics/t/trace?ticket="+tickets[0]).get("events.*.event"), "CANCELLED")
	})
}

func TestBadInputIsNamedAndStoresNothing(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 2, `"max_message_bytes":"2KiB"`)
		const good = `{"value":"fine"}` + "\n\n"
		for _, c := range []struct{ line, body, code, detail string }{
			{"POST /v1/topics/t/publish", `{"value":"aGk="`, "BAD_REQUEST", "invalid JSON"},
			{"POST /v1/topics/t/publish", `{"value":"aGk="} {}`, "BAD_REQUEST", "after the object"},
			{"POST /v1/topics/t/publish", `["aGk="]`, "BAD_REQUEST", "not a JSON object"},
			{"POST /v1/topics/t/publish", `{"value":"hello world"}`, "BAD_REQUEST", "not base64"},
			{"POST /v1/topics/t/publish", `{"value":"aGk=","dely":"5m"}`, "BAD_REQUEST", "did you mean delay?"},
			{"POST /v1/topics/t/publish", `{"value":"aGk=","value":""}`, "BAD_REQUEST", "given twice"},
			{"POST /v1/topics/t/publish", `{"value":"aGk=","delay":300}`, "BAD_REQUEST", `"delay": 300 is not a string such as "30s"`},
			{"POST /v1/topics/t/publish", `{"value":"aGk=","partition":-1}`, "BAD_REQUEST", `"partition": -1 is not a whole number`},
			{"POST /v1/topics/t/publish", `{"value":"aGk=","key":"\ud800"}`, "BAD_REQUEST", "unpaired surrogate"},
			{"POST /v1/topics/t/publish", "{\"value\":\"aGk=\",\"key\":\"\xff\"}", "BAD_REQUEST", "UTF-8"},
			{"POST /v1/topics/t/publish", `{"key":"k"}`, "BAD_REQUEST", `"value": required`},
			{"POST /v1/topics/t/messages?dealy=5m", "", "BAD_REQUEST", "did you mean delay?"},
			{"POST /v1/topics/t/messages?delay=soon", "", "BAD_REQUEST", `"delay": duration "soon"`},
			{"POST /v1/topics/t/messages?delay=1m&at=2030-01-01", "", "BAD_REQUEST", "either"},
			{"POST /v1/topics/t/messages?at=2200-01-01", "", "BAD_REQUEST", "at most"},
			{"POST /v1/topics/t/messages?ttl=105000d", "", "BAD_REQUEST", "2262"},
			{"POST /v1/topics/t/messages?key=a&key=b", "", "BAD_REQUEST", "given twice"},
			{"POST /v1/topics/t/messages?key=%zz", "", "BAD_REQUEST", "escape"},
			{"POST /v1/topics/t/messages?priority=urgent", "", "BAD_REQUEST", "not one of critical"},
			{"POST /v1/topics/t/messages?header=x", "", "BAD_REQUEST", "name:value"},
			{"POST /v1/topics/t/messages?header_line=x", "", "BAD_REQUEST", "NAME:VALUE"},
			{"POST /v1/topics/t/messages?partition=2", "", "UNKNOWN_PARTITION", "has 2 partitions"},
			{"POST /v1/topics/a%20b/messages", "", "BAD_NAME", "a b"},
			{"POST /v1/topics/t/messages?key=k", strings.Repeat("x", 2048), "TOO_LARGE", "key, headers and value"},
			{"LINES", good + `{"value":`, "BAD_REQUEST", "line 3: invalid JSON"},
			{"LINES", good + `{"value_base64":"!"}`, "BAD_REQUEST", `line 3: "value_base64"`},
			{"LINES", good + `{"valeu":"x"}`, "BAD_REQUEST", "did you mean value?"},
			{"LINES", good + `{"value":"` + strings.Repeat("x", 2049) + `"}`, "TOO_LARGE", "line 3:"},
			{"LINES", "\n", "BAD_REQUEST", "no messages"},
			{"GET /v1/topics/t/messages?limit=0", "", "BAD_REQUEST", "must be 1 to 10000"},
			{"GET /v1/topics/t/messages?from=yesterday", "", "BAD_REQUEST", "-15m"},
			{"GET /v1/topics/t/messages?cursor=0.0.0", "", "BAD_REQUEST", "cursor"},
			{"GET /v1/topics/t/messages?wait=1h", "", "BAD_REQUEST", "at most 5m"},
			{"GET /v1/topics/t/messages?from=7", "", "OFFSET_OUT_OF_RANGE", ""},
			{"GET /v1/topics/nothing/messages", "", "UNKNOWN_TOPIC", "nothing"},
			{"GET /v1/topics/t/trace?offset=0", "", "BAD_REQUEST", `"partition": required`},
			{"POST /v1/topics/t/queues/q/ack", `{"receipts":"x"}`, "BAD_REQUEST", "not an array of strings"},
			{"POST /v1/topics/t/queues/q/ack", `{"receipts":[]}`, "BAD_REQUEST", "must have 1 to 1000"},
			{"POST /v1/topics/t/queues/q/receive?max=3", `{"max":2}`, "BAD_REQUEST", "both"},
			{"POST /v1/topics/t/queues/q/receive?create=false", "", "UNKNOWN_SUBSCRIPTION", `"q"`},
			{"PATCH /v1/topics/t/queues/q", `{"settings":{"max_attempts":1}}`, "UNKNOWN_SUBSCRIPTION", `"q"`},
			{"PATCH /v1/topics/t", `{"settings":{"retenton":"1d"}}`, "BAD_REQUEST", "did you mean retention?"},
			{"PATCH /v1/topics/t", `{"settings":{"retention":null}}`, "BAD_REQUEST", "null is not"},
			{"POST /v1/topics", `{"name":"t","if_missing":true,"settings":{"partitions":3}}`, "EXISTS", "other settings"},
			{"POST /v1/topics/t/dead-letters/drop", "", "BAD_REQUEST", `"all":true`},
			{"GET /v1/topics/t/dead-letters?reason=(", "", "BAD_REQUEST", "regexp"},
		} {
			r := a.lines()
			if c.line != "LINES" {
				r = a
			}
			status := map[string]int{"BAD_REQUEST": 400, "BAD_NAME": 400, "TOO_LARGE": 413, "OFFSET_OUT_OF_RANGE": 416, "EXISTS": 409}[c.code]
			if status == 0 {
				status = 404
			}
			r.do(strings.Replace(c.line, "LINES", "POST /v1/topics/t/messages", 1), c.body).problem(status, c.code, c.detail)
		}
		a.with("Content-Encoding", "gzip").do("POST /v1/topics/t/messages", "x").problem(415, "UNSUPPORTED", "uncompressed")
		require.Equal(t, "GET, PATCH, DELETE", a.do("PUT /v1/topics/t").problem(405, "BAD_REQUEST", "not PUT").Header.Get("Allow"))
		a.do("GET /v1/topic").problem(404, "BAD_REQUEST", "no route")
		a.lines().do("POST /v1/topics/new/messages", "not JSON").problem(400, "BAD_REQUEST", "line 1").has("line", "1")
		a.ok("GET /v1/topics").has("topics.*.name", "t").has("topics.*.messages", "0")
	})
}

// TestHugeNamesAreRefused puts a text that exceeds a control frame into every path, query and body parameter.
func TestHugeNamesAreRefused(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.fill("t", 1)
		a.ok("POST /v1/topics/t/queues", `{"name":"q"}`)
		huge := strings.Repeat("x", protocol.MaxControlFrame+100)
		refused := func(line, body string) {
			r := a.do(line, body)
			assert.Contains(t, []int{400, 404, 413}, r.StatusCode, "%.60s %.40s: %.200s", line, body, r.body)
			assert.Less(t, len(r.body), 4096, "%.60s %.40s", line, body)
		}
		for _, line := range a.routes() {
			for _, name := range []string{"{topic}", "{queue}", "{group}"} {
				if strings.Contains(line, name) {
					refused(strings.NewReplacer(name, huge, "{topic}", "t", "{queue}", "q", "{partition}", "0", "{ticket}", "1").Replace(line), "")
				}
			}
		}
		for _, line := range []string{"/v1/topics/t/trace?key=", "/v1/topics/t/queues?after=", "/v1/queues?after=", "/v1/cluster?topic=", "/v1/topics/t/delayed?after=", "/v1/topics/t/dead-letters?letter="} {
			refused("GET "+line+huge, "")
		}
		for _, c := range [][2]string{{"/v1/topics", `{"name":%q}`}, {"/v1/topics/t/queues", `{"name":%q}`}, {"/v1/topics/t/queues", `{"name":"r","dead_letter":%q}`},
			{"/v1/topics/t/queues/q/receive", `{"consumer":%q}`}, {"/v1/groups/g/seek", `{"topic":%q,"to":0}`}, {"/v1/topics/t/publish", `{"value":"","key":%q}`}} {
			refused("POST "+c[0], fmt.Sprintf(c[1], huge))
		}
		require.Zero(t, a.stat("connections_refused"))
	})
}

func TestOversizedAndSlowBodiesAreRefused(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		const head = "POST /v1/topics/t/messages HTTP/1.1\r\nHost: localhost\r\n"
		a.readReply(a.raw(head+"Content-Length: 2000000\r\n\r\n")).problem(413, "TOO_LARGE", "").has("actual", "2000000").has("limit", "1048576").has("setting", "max_message_bytes")
		a.readReply(a.raw(head+"Content-Type: application/x-ndjson\r\nContent-Length: 20000000\r\n\r\n")).problem(413, "TOO_LARGE", "").has("setting", "http_batch")
		chunked := a.request(context.Background(), "POST /v1/topics/t/messages", "")
		chunked.Body, chunked.ContentLength = io.NopCloser(strings.NewReader(strings.Repeat("x", 1<<20+1))), -1
		a.send(chunked).problem(413, "TOO_LARGE", "request body")
		a.readReply(a.raw(head+"Content-Length: 10\r\n\r\nhalf")).problem(408, "TIMEOUT", "got 4 bytes")
		_, err := io.ReadAll(a.raw(head)) // headers that never end: the connection is closed
		require.NoError(t, err)
		a.ok("GET /v1/topics/t").has("messages", "0")
	})
}

func TestBodiesInMemoryAreBounded(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		body := strings.Repeat("x", 200<<10)
		slow := a.raw(fmt.Sprintf("POST /v1/topics/t/messages HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%s", len(body)+1, body))
		testenv.Sleep(time.Second)
		r := a.do("POST /v1/topics/t/messages", "small").problem(429, "THROTTLED", "in memory")
		require.Equal(t, "1", r.Header.Get("Retry-After"))
		_, err := io.WriteString(slow, "x")
		require.NoError(t, err)
		a.readReply(slow).has("offset", "0") // alone, a request may exceed the budget
		testenv.Sleep(time.Second)
		a.ok("POST /v1/topics/t/messages", "small")
	}, func(o *httpapi.Options) { o.InflightBytes = 100 << 10 })
}

func TestFailuresAfterValidationAreReportedPerLine(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 4)
		var lines []string
		for i := range 40 {
			lines = append(lines, fmt.Sprintf(`{"key":"%d","value":"%d"}`, i, i))
		}
		a.broker.Fail("PRODUCE", 1, protocol.NoSpace)
		r := a.lines().do("POST /v1/topics/t/messages", lines...)
		require.Equal(t, 207, r.StatusCode)
		stored := strings.Fields(a.ok("GET /v1/topics/t/messages").get("*.value"))
		r.has("count", fmt.Sprint(len(stored))).has("failed", fmt.Sprint(40-len(stored)))
		for i := range lines {
			at := fmt.Sprint("results.", i)
			if slices.Contains(stored, fmt.Sprint(i)) {
				r.has(at+".ok", "true")
			} else {
				r.has(at+".code", "NO_SPACE").has(at+".line", fmt.Sprint(i+1))
			}
		}

		large := `{"value":"` + strings.Repeat("x", 700<<10) + `"}`
		a.broker.Fail("PRODUCE", 1, protocol.NoSpace)
		a.lines().do("POST /v1/topics/u/messages", large, large).problem(507, "NO_SPACE", "").has("results.*.code", "NO_SPACE NOT_SENT")
		a.ok("GET /v1/topics/u").has("messages", "0")
	})
}

func TestAPublishFollowsAChangeOfLeader(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.ok("POST /v1/topics/t/messages", "0")
		a.broker.Fail("PRODUCE", 3, protocol.NotLeader)
		a.ok("POST /v1/topics/t/messages", "1").has("offset", "1")
		a.broker.Fail("PRODUCE", 1000, protocol.NotLeader)
		a.do("POST /v1/topics/t/messages", "2").problem(503, "NOT_LEADER", "in time")
		a.ok("GET /v1/topics/t").has("messages", "2")
	})
}

func TestQueryParametersCountTowardsTheSizeOfABatch(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		long, lines := strings.Repeat("x", 50_000), strings.Repeat(`{"value":""}`+"\n", 700)
		for _, query := range []string{"key=" + long, "header=h:" + long} {
			a.lines().do("POST /v1/topics/t/messages?"+query, lines).problem(413, "TOO_LARGE", "nothing was stored").has("setting", "http_batch")
		}
		a.ok("GET /v1/topics/t").has("messages", "0")
	})
}

func TestShortLinesCountTowardsTheBudget(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.raw("POST /v1/topics/t/messages HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\nx")
		testenv.Sleep(time.Second)
		a.lines().do("POST /v1/topics/t/messages", strings.Repeat(`{"value":""}`+"\n", 10_000)).problem(429, "THROTTLED", "in memory")
	}, func(o *httpapi.Options) { o.InflightBytes = 1 << 20 })
}

func TestAFailedFirstPartitionLeavesTheOthersUsable(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 2)
		a.broker.Fail("OPEN", 1, protocol.StorageFailed) // the first OPEN asks partition 0 about the topic
		a.ok("POST /v1/topics/t/messages?partition=1", "x")

		a.topic("only", 1)
		a.broker.Fail("OPEN", 1, protocol.StorageFailed)
		a.do("POST /v1/topics/only/messages", "x").problem(500, "STORAGE_FAILED", "")
	})
}
