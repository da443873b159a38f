package httpapi_test

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/httpapi"
	"github.com/millrace-mq/millrace/test/testenv"
)

// examplePaths returns every route with t as its topic, q as its queue and g as its group.
func (a *api) examplePaths() (lines []string) {
	fill := strings.NewReplacer("{topic}", "t", "{queue}", "q", "{group}", "g", "{name}", "n", "{partition}", "0", "{ticket}", "1")
	for _, line := range a.routes() {
		lines = append(lines, fill.Replace(line))
	}
	return lines
}

func TestEveryRouteRefusesWhatItWouldIgnore(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.fill("t", 1)
		a.ok("POST /v1/topics/t/queues", `{"name":"q"}`)
		for _, line := range a.examplePaths() {
			a.do(line+"?surplus=1").problem(400, "BAD_REQUEST", `"surplus"`)
			if line == postBatch {
				require.Contains(t, a.do(line, `{"value":1,"surplus":true}`).get("results.0.error.detail"), `"surplus"`)
			} else if line != "POST /v1/topics/t/messages" && line != "POST"+q+"/ask" { // their body is a message
				a.do(line, `{"surplus":true}`).problem(400, "BAD_REQUEST", `"surplus"`)
			}
		}
		for _, c := range []struct{ line, body, detail string }{
			{"DELETE /v1/topics/t", `{"preview":true}`, `"preview"`},
			{"POST /v1/topics/t/dead-letters/drop", `{"all":true,"contains":""}`, `"contains": is empty`},
			{"POST /v1/topics/t/dead-letters/drop?reason=x&queue=", "", `"queue": is empty`},
			{"POST /v1/topics/t/dead-letters/drop?all=", "", `"all": is empty`},
			{"POST /v1/topics/t/queues/q/redrive", `{"reason":""}`, `"reason": is empty`},
			{"POST /v1/topics/t/messages?header=type=order:placed", "x", "not name:value"},
			{"POST /v1/topics/t/messages?header_line=type=order:placed", "x", "write type:order:placed"},
			{"GET /v1/topics/t/dead-letters", `{"reason":"x"}`, `"reason"`},
			{"GET /v1/topics/t/trace?offset=0&from=end", "", `"from"`},
			{"PUT /v1/topics/t/cron/n", `{"every":"24h","zone":"Asia/Tokyo"}`, `"zone"`},
			{"PATCH /v1/topics/t", `{"settings":{"retention":"1d","retention":"2d"}}`, "twice"},
			{"PATCH /v1/topics/t", `{"settings":{"retention":"1d","RETENTION":"2d"}}`, "twice"},
			{"POST /v1/topics/t/publish", `{"text":"","headers":{"a":"1","a":"2"}}`, "twice"},
			{"POST /v1/topics/t/publish", `{"text":"a","value":"YQ=="}`, "either"},
			{"POST /v1/topics/t/publish", `{"value":"shipped"}`, `put it in "text"`},
			{"PUT /v1/topics/t/cron/n", `{"every":"1h","value_base64":"shipped="}`, "not base64"},
			{"POST /v1/transactions", `{"messages":[{"topic":"t","value_base64":"shipped"}]}`, "not base64"},
		} {
			a.do(c.line, c.body).problem(400, "BAD_REQUEST", c.detail)
		}
		for _, field := range []string{`"partition":0`, `"topic":"other"`, `"timestamp":"2000-01-01"`} {
			a.lines().do("POST /v1/topics/t/messages", `{"value":"x",`+field+`}`).problem(400, "BAD_REQUEST", "would be ignored")
		}
		a.ok("PATCH /v1/topics/t", `{"settings":{"RETENTION":"2d"}}`).has("settings.retention", "2d").has("messages", "1")

		exported := a.ok("GET /v1/topics/t/messages").body
		a.lines().ok("POST /v1/topics/copy/messages?priority=high", exported, `{"value":"x","priority":"normal"}`)
		a.ok("GET /v1/topics/copy/messages").has("*.lane", "high")
		a.ok("POST"+q+"/pause", "{}")
		a.ok("DELETE /v1/topics/t", " { }\n")
	})
}

func TestAValueHasTheSameBytesThroughEveryRoute(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		const object = `{"b": "<é&\u00e9>",  "a":[1.0, 2e1]}`
		for i, c := range []struct{ field, json, want string }{
			{"value", object, object},
			{"value", `1.50`, `1.50`},
			{"value", `"<\u00e9\n\ud83d\ude00>"`, "<é\n😀>"},
			{"value", `""`, ""},
			{"value_base64", `"/wA="`, "\xff\x00"},
			{"value_base64", `"/wA"`, "\xff\x00"},
		} {
			name := fmt.Sprint("t", i)
			topic, field := "/v1/topics/"+name, fmt.Sprintf("%q:%s", c.field, c.json)
			messages := fmt.Sprintf(`"messages":[{"topic":%q,%s}]`, name, field)
			a.ok("POST "+topic+"/messages", c.want)
			a.ok("POST "+topic+"/publish", fmt.Sprintf("{%q:%s}", map[string]string{"value": "text", "value_base64": "value"}[c.field], c.json))
			a.lines().ok("POST "+topic+"/messages", "{"+field+"}")
			a.ok("POST /v1/transactions", "{"+messages+"}")
			a.ok("POST "+topic+"/queues/q/ack-and-publish", a.ok("POST "+topic+"/queues/q/receive").receipts(messages))
			a.ok("PUT "+topic+"/cron/n", `{"every":"1m",`+field+"}")
			testenv.Sleep(61 * time.Second)
			stored, want := a.ok("GET "+topic+"/messages"), c.want
			if c.field == "value_base64" {
				want = base64.StdEncoding.EncodeToString([]byte(want))
			}
			for route := range 6 {
				stored.has(fmt.Sprint(route, ".", c.field), want)
			}
			stored.has("5.offset", "5")
			a.ok("DELETE " + topic)
		}
	})
}

func TestABatchIsReadAsItWasSaved(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		const one, two = `{"value":"1"}`, `{"value":"é"}`
		for i, body := range []string{one + "\r" + two + "\r", one + "\r\n" + two, "{\"value\":\r\"1\"}\n" + two, "\ufeff" + one + "\n\ufeff" + two} {
			path := fmt.Sprint("/v1/topics/t", i, "/messages")
			a.with("Content-Type", "Application/NDJSON; charset=utf-8").ok("POST "+path, body)
			a.ok("GET "+path).has("*.value", "1 é")
		}
		a.lines().do("POST /v1/topics/t/messages", one+"\r\r{").problem(400, "BAD_REQUEST", "line 3")
		a.lines().do("POST /v1/topics/t/messages", "\xff\xfe{\x00}\x00").problem(400, "BAD_REQUEST", "UTF-16")
	})
}

func TestARefusedTransactionCreatesNoTopic(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		var many []string
		for i := range 1100 {
			many = append(many, fmt.Sprintf(`{"topic":"t%d","value":""}`, i))
		}
		a.do("POST /v1/transactions", `{"messages":[`+strings.Join(many, ",")+`]}`).problem(413, "TOO_LARGE", "target partitions")
		a.do("POST /v1/transactions", `{"messages":[`+many[0]+`,{"topic":"a b","value":""}]}`).problem(400, "BAD_NAME", "a b")
		a.ok("GET /v1/topics").has("total", "0")
	})
}

// allocated returns the bytes that the process allocates during do.
func allocated(do func()) int {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	do()
	runtime.ReadMemStats(&after)
	return int(after.TotalAlloc - before.TotalAlloc)
}

func TestARefusedBodyCostsAFewTimesItsSize(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		const size = 900 << 10
		many := func(item string) string { return strings.Repeat(item+",", size/(len(item)+1)) + item }
		for _, c := range []struct {
			*api
			line, body string
		}{
			{a, "POST /v1/topics/t/publish", "{" + many(`"":1`) + "}"},
			{a, "POST /v1/topics/t/publish", `{"text":"","headers":{` + many(`"":""`) + "}}"},
			{a, "POST /v1/topics/t/publish", `{"` + many("x") + `":1}`},
			{a, "POST" + q + "/ack-and-publish", `{"receipts":[` + many(`""`) + "]}"},
			{a, "POST /v1/transactions", `{"messages":[{` + many(`"":1`) + "}]}"},
			{a.lines(), "POST /v1/topics/t/messages", `{"value":"","headers":[` + many("1") + "]}"},
			{a.lines(), "POST /v1/topics/t/messages", `{"value":"","headers":{` + many(`"":1`) + "}}"},
			{a, "POST /v1/topics/t/dead-letters/drop", `{"reason":"(?:` + strings.Repeat("x", 3300) + `){1000}"}`},
			{a, "POST /v1/topics/t/dead-letters/drop", `{"reason":"` + strings.Repeat(`\\pL`, 2000) + `"}`},
			{a, "POST /v1/topics/t/dead-letters/drop", `{"reason":"` + strings.Repeat(`(a?)`, 2000) + `"}`},
		} {
			require.Less(t, allocated(func() { c.do(c.line, c.body).problem(400, "BAD_REQUEST", "") }), 8*size, "%s %.50s", c.line, c.body)
		}
		a.ok("GET /v1/topics/t/dead-letters?reason=" + strings.Repeat("x", 8<<10))
	})
}

func TestPatternsAndDecodedListsCountTowardsTheBudget(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.raw("POST /v1/topics/t/messages HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\nx")
		testenv.Sleep(time.Second)
		a.ok("GET /v1/topics/t/dead-letters?reason=x{10}")
		a.do("GET /v1/topics/t/dead-letters?reason=x{1000}").problem(429, "THROTTLED", "in memory")
		a.do("POST"+q+"/ack", `{"receipts":[`+strings.Repeat(`"",`, 999)+`""]}`).problem(429, "THROTTLED", "in memory")
	}, func(o *httpapi.Options) { o.InflightBytes = 50 << 10 })
}

func TestTheLimitsOfRequests(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		announce := func(line string, size int) reply {
			if size < 256<<10 { // net/http waits for the rest of a short body
				return a.do(line, strings.Repeat(" ", size))
			}
			return a.readReply(a.raw(fmt.Sprintf("%s HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n", line, size)))
		}
		for line, limit := range map[string]int{"POST /v1/topics/t/publish": 16 << 20, "POST /v1/transactions": 16 << 20, "POST" + q + "/ack-and-publish": 16 << 20,
			"POST /v1/topics": 1 << 20, "PUT /v1/topics/t/cron/n": 128 << 10, "POST /v1/login": 8 << 10, "DELETE /v1/topics/t": 8 << 10} {
			announce(line, limit+1).problem(413, "TOO_LARGE", "").has("limit", fmt.Sprint(limit))
		}
		require.Equal(t, 431, a.with("X", strings.Repeat("x", 80<<10)).do("GET /v1/me").StatusCode)
		a.do("GET /v1/topics?contains="+strings.Repeat("x", 8<<10+1)).problem(400, "BAD_REQUEST", "at most 8192")
		a.do("GET /v1/topics?limit=1001").problem(400, "BAD_REQUEST", "1 to 1000")
		a.do("POST /v1/transactions", `{"messages":[`+strings.Repeat("1,", 10_000)+"1]}").problem(400, "BAD_REQUEST", "1 to 10000")
		a.lines().do("POST /v1/topics/t/messages", strings.Repeat(`{"value":0}`+"\n", 100_001)).problem(413, "TOO_LARGE", "").has("limit", "100000")
	})
}

func TestEveryListedMessageCanBePublishedAgain(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.lines().ok(postMessages, `{"key":"a","value":"x"}`, `{"key":"b","value":null}`)
		a.ok("POST /v1/topics/t/queues", `{"name":"q"}`)
		peeked, leased := a.ok("GET"+q+"/messages"), a.ok("POST"+q+"/receive?max=2")
		a.ok("POST"+q+"/dead", leased.receipts())
		testenv.Sleep(time.Second)
		for i, r := range []reply{peeked, leased, a.ok("GET /v1/topics/t/dead-letters")} {
			var lists struct {
				Messages []json.RawMessage
				Letters  []json.RawMessage `json:"dead_letters"`
			}
			require.NoError(t, json.Unmarshal([]byte(r.body), &lists))
			target := fmt.Sprint(" /v1/topics/copy", i, "/messages")
			for _, line := range append(lists.Messages, lists.Letters...) {
				a.lines().ok("POST"+target, string(line))
			}
			a.ok("GET"+target).has("*.key", "a b").has("*.value", "x <nil>")
		}
	})
}
