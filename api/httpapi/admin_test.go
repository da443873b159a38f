package httpapi_test

import (
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/httpapi"
	"github.com/millrace-mq/millrace/test/testenv"
)

// pages follows next and returns the values at a path of every page.
func (a *api) pages(line, path string) (values []string) {
	for after := ""; ; {
		r := a.ok(line + "&after=" + url.QueryEscape(after))
		require.False(a.t, after != "" && r.get("next") == after, "%s repeats a page", line)
		if values, after = append(values, strings.Fields(r.get(path))...), r.get("next"); after == "" {
			return values
		}
	}
}

func TestListsArePagedFilteredAndSorted(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		for i, name := range []string{"a", "Orders", "b", "orders.eu", "c"} {
			a.fill(name, i+1)
		}
		require.Equal(t, []string{"Orders", "a", "b", "c", "orders.eu"}, a.pages("GET /v1/topics?limit=2", "topics.*.name"))
		require.Equal(t, []string{"c", "orders.eu", "b", "Orders", "a"}, a.pages("GET /v1/topics?limit=2&sort=messages", "topics.*.name"))
		a.ok("GET /v1/topics?contains=ORD&limit=1").has("total", "2").has("topics.*.name", "Orders")
		for _, queue := range []string{"a x", "a y/1", "a z", "c x"} {
			topic, name, _ := strings.Cut(queue, " ")
			a.ok("POST /v1/topics/"+topic+"/queues", fmt.Sprintf(`{"name":%q,"dead_letter":"-","from":"end"}`, name)).has("counts.ready", "0")
		}
		for _, limit := range []string{"1", "2", "3", "100"} {
			require.Equal(t, []string{"x", "y/1", "z", "x"}, a.pages("GET /v1/queues?limit="+limit, "queues.*.name"))
			require.Equal(t, []string{"x", "y/1", "z"}, a.pages("GET /v1/topics/a/queues?limit="+limit, "queues.*.name"))
		}
		a.ok("PATCH /v1/topics/a/queues/y%2F1", `{"settings":{"visibility":"90s"}}`).has("settings.visibility", "1m30s")
		require.Zero(t, a.stat("connections_strangers"))
	})
}

func TestSettingsReadBackAsTheyAreWritten(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 2, `"retention":"36h"`, `"archive":true`, `"cleanup":"compact,delete"`, `"durability":"written"`)
		before := a.ok("GET /v1/topics/t").has("settings.archive", "yes")
		settings := before.body[strings.Index(before.body, `"settings"`):strings.Index(before.body, `,"partitions":[`)]
		require.Equal(t, before.body, a.ok("PATCH /v1/topics/t", "{"+settings+"}").body)
		a.ok("POST /v1/topics/t/messages", "x").has("level", "written")
		a.ok("POST /v1/topics/t/messages?durability=durable", "x").has("level", "durable")
		a.ok("POST /v1/topics/t/compact?preview").has("partitions.*.state", "idle idle")
		require.Contains(t, a.ok("GET /v1/settings").get("queue.*.name"), "max_attempts")
		require.Contains(t, a.ok("GET /v1/settings").get("topic.0.warning"), "cannot be undone")
	})
}

func TestTrimHasAPreview(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1, `"segment_bytes":"64KiB"`)
		for range 4 {
			a.ok("POST /v1/topics/t/messages", strings.Repeat("x", 60<<10))
		}
		a.ok("POST /v1/topics/t/trim", `{"before":2,"preview":true}`).has("partitions.*.messages_removed", "2")
		a.ok("GET /v1/topics/t").has("messages", "4")
		a.ok("POST /v1/topics/t/trim", `{"before":"2"}`)
		a.ok("GET /v1/topics/t/messages").has("*.offset", "2 3")
	})
}

func TestGroupsShowLagAndSeek(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.fill("t", 5)
		testenv.Sleep(time.Minute)
		a.fill("t", 5)
		a.ok("POST /v1/groups/g/seek", `{"topic":"t","to":3,"preview":true}`).has("partitions.*.before", "").has("partitions.*.after", "3")
		a.do("GET /v1/groups/g").problem(404, "UNKNOWN_SUBSCRIPTION", `group "g"`)
		a.ok("POST /v1/groups/g/seek", `{"topic":"t","to":3}`)
		a.ok("POST /v1/groups/h/seek", `{"topic":"t","to":"end"}`)
		a.ok("GET /v1/groups/g").has("state", "empty").has("partitions.*.committed", "3").has("lag", "7").has("lag_seconds", "60")
		require.Equal(t, []string{"7", "0"}, a.pages("GET /v1/groups?limit=1&topic=t", "groups.*.lag"))
		a.ok("GET /v1/groups?topic=other").has("groups", "[]")
		a.ok("DELETE /v1/groups/g")
		a.ok("GET /v1/groups").has("groups.*.name", "h")
	})
}

func TestHealthAndStatsReportAFullDisk(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.fill("t", 3)
		a.ok("GET /v1/stats").has("counters.records_appended", "3")
		a.ok("GET /v1/health").has("ok", "true")
		a.broker.DiskFull(true)
		testenv.Sleep(time.Minute)
		a.do("POST /v1/topics/t/messages", "x").problem(507, "NO_SPACE", "")
		a.ok("GET /v1/health").has("ok", "false").has("problems.0.check", "disk")
		a.broker.DiskFull(false)
	})
}

func TestAPathIsNotRedirectedToAnotherResource(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.ok("POST /v1/topics/t/queues", `{"name":".."}`)
		a.do("DELETE /v1/topics/t/queues/..").problem(400, "BAD_REQUEST", "%2E")
		a.do("DELETE /v1/topics//t").problem(400, "BAD_REQUEST", "empty")
		a.ok("GET /v1/topics/t/queues/..%7F").has("name", "..")
		a.ok("DELETE /v1/topics/t/queues/%2E%2E")
		a.ok("GET /v1/topics/t/queues").has("queues", "[]")
	})
}

func TestASeekCanRepeatItsPreview(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		const seek = "POST /v1/groups/g/seek"
		a.topic("t", 2)
		a.ok("POST /v1/topics/t/messages?partition=1", "x")
		a.ok(seek, `{"topic":"t","to":"end","preview":true}`).has("partitions.*.after", "0 1")
		a.fill("t", 10)
		a.ok(seek, `{"topic":"t","offsets":[0,1]}`).has("partitions.*.after", "0 1")
		a.do(seek, `{"topic":"t","offsets":[0]}`).problem(400, "BAD_REQUEST", "2 partitions")
		a.do(seek, `{"topic":"t","offsets":[0,1],"to":"end"}`).problem(400, "BAD_REQUEST", "either")
		a.do(seek, `{"topic":"t"}`).problem(400, "BAD_REQUEST", "either")
	})
}

func TestListsOfMessagesKeepToTheBudget(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		for range 3 {
			a.ok("POST /v1/topics/t/messages", strings.Repeat("x", 4000)) // more than the eighth that responses always have
		}
		a.ok("POST /v1/topics/t/queues", `{"name":"other"}`)
		for i := range 3 {
			a.ok("POST"+q+"/dead", a.ok("POST"+q+"/receive?max=3").has("messages.*.offset", fmt.Sprint(i)).receipts())
		}
		a.raw("POST /v1/topics/t/messages HTTP/1.1\r\nHost: localhost\r\nContent-Length: 30000\r\n\r\nx")
		testenv.Sleep(time.Second)
		a.ok("GET /v1/topics/t/queues/other/messages").has("messages.*.offset", "0").has("next", "t/0@0")
		a.ok("GET /v1/topics/t/dead-letters").has("dead_letters.*.origin", "t/0@0").has("next", "t.dlq/0@0")
	}, func(o *httpapi.Options) { o.InflightBytes = 31_000 })
}
