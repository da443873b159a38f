package httpapi_test

import (
	"context"
	"fmt"
	"math"
	"net/url"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestAPageCostsTheSameInALongerList(t *testing.T) {
	for name, c := range map[string]struct{ create, body, page string }{
		"topics":     {"POST /v1/topics", `{"name":"n%03d"}`, "GET /v1/topics?limit=2&after=n000"},
		"all queues": {"POST /v1/topics", `{"name":"n%03d"}`, "GET /v1/queues?limit=2"},
		"queues":     {"POST /v1/topics/t/queues", `{"name":"n%03d"}`, "GET /v1/topics/t/queues?limit=2"},
		"groups":     {"POST /v1/groups/n%03d/seek", `{"topic":"t","to":0}`, "GET /v1/groups?limit=2"},
		"schedules":  {"PUT /v1/topics/t/cron/n%03d", `{"every":"24h","value":"` + strings.Repeat("x", 16_000) + `"}`, "GET /v1/topics/t/cron?limit=2&after=n%03d"},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T, a *api) {
				a.topic("t", 1)
				numbered := func(text string, n int) string { return strings.Replace(text, "%03d", fmt.Sprintf("%03d", n), 1) }
				var costs []uint64
				for n := range 100 {
					a.ok(numbered(c.create, n), numbered(c.body, n))
					if n == 9 || n == 99 {
						page := numbered(c.page, n-3)
						costs = append(costs, uint64(testing.AllocsPerRun(3, func() { a.ok(page) })))
					}
				}
				require.Less(t, costs[1], costs[0]+60, "allocations with 10 and 100 items: %v", costs)
			})
		})
	}
}

// A copy of all topics is only one allocation, so this test counts bytes.
func TestAPageAllocatesNothingForOtherTopics(t *testing.T) {
	const others = 400
	pages := []string{"/v1/topics?limit=2", "/v1/queues?limit=1", "/v1/cron?limit=1", "/v1/schemas?limit=1",
		"/v1/search?key=k&limit=1", "/v1/topics/a/dead-letters"}
	runSecured(t, func(t *testing.T, s secured) {
		root := s.as("root", password)
		for _, name := range []string{"a", "b", "c"} {
			root.topic(name, 1)
			root.ok("POST /v1/topics/"+name+"/queues", `{"name":"q"}`)
			root.ok("PUT /v1/topics/"+name+"/cron/daily", `{"every":"24h","value":"v"}`)
			root.ok("POST /v1/topics/"+name+"/messages?key=k", "v")
		}
		costs := func() map[string]uint64 {
			bytes := map[string]uint64{}
			for _, page := range pages {
				bytes[page] = leastAllocated(func() { root.ok("GET " + page) })
			}
			return bytes
		}
		before := costs()
		for n := range others {
			root.topic(fmt.Sprint("other", n), 1)
		}
		for page, after := range costs() {
			require.Less(t, after, before[page]+4*others, "bytes for %s; a pointer has 8", page)
		}
	})
}

// leastAllocated returns the bytes that f allocates in the cheapest of several calls, which finds its pools filled.
func leastAllocated(f func()) uint64 {
	least := uint64(math.MaxUint64)
	for range 10 {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		f()
		runtime.ReadMemStats(&after)
		least = min(least, after.TotalAlloc-before.TotalAlloc)
	}
	return least
}

func TestPagesBySizeEndWhileTopicsChange(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		for i, name := range []string{"d", "c", "b", "a"} {
			a.fill(name, i+1)
		}
		const page = "GET /v1/topics?sort=messages&limit=2&after="
		next := url.QueryEscape(a.ok(page).has("topics.*.name", "a b").get("next"))
		a.fill("b", 10)
		a.ok(page+next).has("topics.*.name", "c d").has("next", "")
		a.ok("DELETE /v1/topics/b")
		a.ok(page+next).has("topics.*.name", "c d").has("next", "")
		a.do(page+"b").problem(400, "BAD_REQUEST", "of a page")
	})
}

func TestListsShowAndCountOnlyWhatTheCallerMayDescribe(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		root, viewer := s.as("root", password), s.as("viewer", password)
		for _, name := range []string{"a1", "a2", "b", "hidden1", "z1"} {
			root.topic(name, 1)
			root.ok("POST /v1/topics/"+name+"/queues", `{"name":"q","dead_letter":"-"}`)
		}
		rule := access.Rule{Subject: access.SubjectUser, Name: "viewer", Deny: true, Rights: access.RightsOf(protocol.RightDescribe), Match: access.MatchExact, Pattern: "hidden1"}
		require.NoError(t, s.admin.PutRule(context.Background(), rule))
		viewer.ok("GET /v1/topics?limit=4").has("total", "4").has("topics.*.name", "a1 a2 b z1").has("next", "")
		viewer.ok("GET /v1/topics?contains=1").has("total", "2").has("topics.*.name", "a1 z1")
		require.Equal(t, []string{"a1", "a2", "b", "z1"}, viewer.pages("GET /v1/queues?limit=1", "queues.*.topic"))
		require.Contains(t, viewer.do("GET /v1/topics/hidden1").problem(403, "DENIED", "describe").get("hint"), "a rule denies it")
	})
}

func TestFilteredPagesOfGroupsMissNone(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.topic("u", 1)
		for i, topic := range []string{"t", "u", "t", "t", "u"} {
			a.ok(fmt.Sprint("POST /v1/groups/g", i, "/seek"), `{"topic":"`+topic+`","to":0}`)
		}
		require.Equal(t, []string{"g0", "g1", "g2", "g3", "g4"}, a.pages("GET /v1/groups?limit=2", "groups.*.name"))
		require.Equal(t, []string{"g0", "g2", "g3"}, a.pages("GET /v1/groups?limit=1&topic=t", "groups.*.name"))
		a.ok("GET /v1/groups?limit=1&contains=3").has("groups.*.name", "g3").has("next", "")
	})
}

func TestEveryListPagesThroughEachItemOnce(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		for _, topic := range []string{"t", "t-2", "u"} {
			a.topic(topic, 2)
			a.ok("PUT /v1/topics/"+topic+"/schema", `{"schema":true}`)
			for _, name := range []string{"q", "a/b", "é+ %41", "\ufffd", "\xfe", "\xff", "\xff\xff"} {
				a.ok("POST /v1/topics/" + topic + "/queues/" + url.PathEscape(name) + "/receive")
				a.ok("POST /v1/groups/"+url.PathEscape(name+"g")+"/seek", `{"topic":"t","to":0}`)
			}
			for _, n := range numbers(3) {
				a.ok("PUT /v1/topics/"+topic+"/cron/"+n, `{"every":"24h","value":1}`)
				a.ok("POST /v1/topics/"+topic+"/messages?delay=1h", n)
			}
			a.fill(topic, 8)
		}
		for range 4 {
			a.ok("POST"+q+"/dead", a.ok("POST"+q+"/receive").receipts())
		}
		testenv.Sleep(time.Second)
		a.ok("GET /v1/topics/t/queues").has("queues.*.name_base64", "/g== /w== //8=")
		a.ok("GET /v1/groups").has("groups.*.name_base64", "/mc= /2c= //9n")
		a.do("GET /v1/queues?after=%7F!").problem(400, "BAD_REQUEST", "after")

		lists := 0
		for path, methods := range a.document().Paths {
			if !methods["get"].takes("after") || !methods["get"].takes("limit") {
				continue
			}
			if strings.HasSuffix(path, "/job/parts") { // it belongs to one job and has larger pages; see the tests of flows
				continue
			}
			if strings.HasSuffix(path, "/flows") { // see TestOpenFlowsOfAllPartitionsAreListedOldestFirst
				continue
			}
			if strings.HasSuffix(path, "/finished") { // its order depends on the limit; see TestFinishedJobsArePagedOnce
				continue
			}
			lists++
			line := "GET " + fillPath(path) + "?"
			if path == "/v1/search" {
				line += "key=1&"
			}
			all := a.ok(line+"limit=1000").has("next", "")
			i := slices.IndexFunc(listFields, func(field string) bool { return all.get(field+".2") != "" })
			require.GreaterOrEqual(t, i, 0, "%s needs three items: %s", line, all.body)
			items := listFields[i] + ".*"
			for _, limit := range []string{"1", "2"} {
				a.ok(line+"limit="+limit).has(listFields[i]+"."+limit, "")
				require.Equal(t, strings.Fields(all.get(items)), a.pages(line+"limit="+limit, items), line)
			}
			a.do(line+"limit=1001").problem(400, "BAD_REQUEST", "limit")
		}
		require.GreaterOrEqual(t, lists, 11)
	})
}

var listFields = []string{"topics", "queues", "groups", "schemas", "schedules", "messages", "delayed", "dead_letters", "matches"}
