package httpapi_test

import (
	"encoding/json"
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

const slowQueue = `{"name":"q","settings":{"backoff_min":"12h","backoff_max":"12h","visibility":"12h"}}`

func selection(addresses ...string) string {
	list, _ := json.Marshal(addresses) // strings always encode
	return `{"messages":` + string(list) + `}`
}

// inEach returns the address of an offset in each of the six partitions of t.
func inEach(offset int) (addresses []string) {
	for p := range 6 {
		addresses = append(addresses, fmt.Sprintf("t/%d@%d", p, offset))
	}
	return addresses
}

func times(n int, text string) string { return strings.TrimSpace(strings.Repeat(text+" ", n)) }

// receiveAll leases n messages, and settles them with a verb unless it is empty.
func (a *api) receiveAll(n int, verb string, fields ...string) {
	a.t.Helper()
	for n > 0 {
		r := a.ok(fmt.Sprintf("POST%s/receive?max=%d&wait=1m", q, n))
		got := len(strings.Fields(r.get("messages.*.offset")))
		require.NotZero(a.t, got)
		n -= got
		if verb != "" {
			a.ok("POST"+q+"/"+verb, r.receipts(fields...))
		}
	}
}

func TestJobActionsHoldAcrossNodesAndFailovers(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		on[0].ok("POST /v1/topics/t/queues", slowQueue)
		add := func() {
			for p := range 6 {
				on[0].ok(fmt.Sprint("POST /v1/topics/t/messages?partition=", p), "job")
			}
		}
		for _, verb := range []string{"ack", "", "nack", "nack", "nack"} { // offsets 0 to 4
			add()
			if verb == "nack" {
				on[1].receiveAll(6, verb, `"reason":"timeout"`)
			} else {
				on[1].receiveAll(6, verb)
			}
		}
		add() // 5 stays ready
		act := func(a *api, verb string, offset int, want string) {
			t.Helper()
			a.ok("POST"+q+"/messages/"+verb, selection(inEach(offset)...)).has("messages.*.outcome", times(6, want))
		}
		for i, verb := range []string{"retry", "dead-letter", "purge"} {
			act(on[i], verb, 0, "settled")
			act(on[i], verb, 1, "leased")
			act(on[i], verb, 6, "missing")
		}
		on[2].ok("GET"+q+"/messages?state=retrying").has("messages.*.error", times(18, "timeout"))
		act(on[0], "retry", 5, "ready")
		act(on[1], "retry", 2, "done")
		act(on[2], "purge", 3, "done")
		act(on[0], "dead-letter", 4, "done")

		c.Nodes[0].Kill() // before the letters are written
		testenv.Sleep(10 * time.Second)
		act(on[1], "retry", 2, "ready")
		act(on[2], "purge", 3, "settled")
		act(on[1], "dead-letter", 4, "settled")
		act(on[2], "dead-letter", 5, "done")
		c.Nodes[0].Start()
		c.Settle()
		c.Await("dead letters", func() bool { return on[1].ok("GET"+q).get("counts.dead") == "12" })
		on[2].ok("GET"+q).has("counts.ready", "6").has("counts.leased", "6").has("counts.retrying", "0").has("counts.acked", "6").has("counts.purged", "6")
		letters := on[1].ok("GET /v1/topics/t/dead-letters")
		require.ElementsMatch(t, append(inEach(4), inEach(5)...), strings.Fields(letters.get("dead_letters.*.origin")))
		require.Equal(t, 6, strings.Count(letters.get("dead_letters.*.error"), "moved by an operator: timeout"))
		on[1].ok("GET"+q+"/messages?state=ready").has("messages.*.offset", times(6, "2")).has("messages.*.attempts", times(6, "1")).has("messages.*.error", times(6, "timeout"))
	})
}

func TestJobActionsReportThePartitionThatFailed(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		on[1].ok("POST /v1/topics/t/queues", slowQueue)
		on[1].ok("POST /v1/topics/t/messages?partition=0", "a")
		on[1].ok("POST /v1/topics/t/messages?partition=1", "b")
		c.Cut(c.Nodes[0], c.Nodes[1])
		c.Cut(c.Nodes[1], c.Nodes[0])
		testenv.Sleep(4 * time.Second)
		r := on[1].do("POST"+q+"/messages/purge", selection("t/1@0", "t/0@0", "t/1@0"))
		require.Equal(t, 207, r.StatusCode, r.body)
		r.has("messages.*.outcome", "failed done").has("messages.0.code", "NO_QUORUM")
	})
}

func TestDeadLettersAreListedForAReader(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		root, viewer := s.as("root", password), s.as("viewer", password)
		root.topic("t", 1)
		root.fill("t", 2)
		root.receiveAll(2, "dead")
		testenv.Sleep(time.Second)
		root.ok("POST /v1/topics/t/dead-letters/drop", `{"limit":1,"all":true}`)
		viewer.ok("GET /v1/topics/t/dead-letters").has("dead_letters.*.origin", "t/0@1")
		viewer.ok("GET /v1/topics/t/dead-letters/reasons").has("total", "1")
		require.NotContains(t, s.audit.String(), "denied")

		for _, path := range []string{"t/dead-letters/drop", "t/dead-letters/redrive"} {
			viewer.do("POST /v1/topics/"+path, `{"all":true}`).problem(403, "DENIED", "read")
		}
		viewer.do("GET /v1/topics/t.dlq/queues/dead-letters/messages").problem(403, "DENIED", "read")
		s.as("app", password).do("GET /v1/topics/t/dead-letters").problem(403, "DENIED", "read")
		require.ErrorIs(t, raw.Of(s.admin).Ask(t.Context(), protocol.OpDeadLetterList, "t", &protocol.Peek{Name: "q"}, nil), protocol.BadRequest)
	})
}

func TestJobErrorsSurviveACheckpoint(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.ok("POST /v1/topics/t/queues", slowQueue)
		a.fill("t", 2)
		a.receiveAll(1, "nack", `"reason":"first"`)
		a.receiveAll(1, "nack", `"reason":"`+strings.Repeat("é", 200)+`"`)
		a.ok("POST"+q+"/messages/retry", selection("t/0@0"))
		a.receiveAll(1, "nack", `"reason":"second"`)
		want := "second " + strings.Repeat("é", 128)
		a.ok("GET"+q+"/messages").has("messages.*.error", want)
		a.broker.Restart(true)
		serve(t, a.broker).ok("GET"+q+"/messages").has("messages.*.error", want).has("messages.*.attempts", "2 1")
	})
}

func TestJobActionsRefuseBadSelections(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.ok("POST /v1/topics/t/queues", `{"name":"q","dead_letter":"-"}`)
		a.fill("t", 1000)
		a.do("POST"+q+"/messages/dead-letter", selection("t/0@0")).problem(400, "BAD_REQUEST", "keeps no dead letters")
		a.do("POST"+q+"/messages/purge", `{"messages":[]}`).problem(400, "BAD_REQUEST", "messages")
		a.do("POST"+q+"/messages/purge", `{}`).problem(400, "BAD_REQUEST", "messages")
		a.do("POST"+q+"/messages/purge", selection("t/0@0", "u/0@0")).problem(400, "BAD_REQUEST", "not a message of topic t")
		a.do("POST"+q+"/messages/purge", selection("t/7@0")).problem(404, "UNKNOWN_PARTITION", "")
		a.do("POST /v1/topics/t/queues/none/messages/purge", selection("t/0@0")).problem(404, "UNKNOWN_SUBSCRIPTION", "")
		var all []string
		for _, n := range numbers(1000) {
			all = append(all, "t/0@"+n)
		}
		a.ok("POST"+q+"/messages/purge", selection(all...)).has("done", "1000")
	})
}

func TestJobActionsNeedRightsAndAreAudited(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		root := s.as("root", password)
		root.topic("t", 1)
		root.ok("POST /v1/topics/t/queues", slowQueue)
		root.fill("t", 3)
		root.receiveAll(3, "nack")
		for i, verb := range []string{"retry", "dead-letter", "purge"} {
			s.as("viewer", password).do("POST"+q+"/messages/"+verb, selection("t/0@0")).problem(403, "DENIED", "group")
			root.ok("POST"+q+"/messages/"+verb, selection(fmt.Sprint("t/0@", i))).has("done", "1")
		}
		root.ok("POST"+q+"/messages/purge", selection("t/0@9")).has("done", "0")
		testenv.Sleep(time.Second)
		for i, what := range []string{"RETRY", "DEAD", "PURGE"} {
			require.Regexp(t, fmt.Sprintf(`user=root.*what=MESSAGE_%s on="t q 1 of partition 0 \[%d\]"`, what, i), s.audit.String())
		}
		require.NotContains(t, s.audit.String(), "[9]")
		require.Contains(t, root.ok("GET /v1/topics/t/trace?offset=2").get("events.*.reason"), "purged by root")
	})
}

func TestDeadLettersAreSearchedAndGroupedByPattern(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		const letters = "/v1/topics/t/dead-letters"
		a.topic("t", 1)
		for i, reason := range []string{"order 17 not found", "order 4711 not found", "smtp 550", "smtp 451", "order 9 not found"} {
			a.ok(fmt.Sprintf("POST /v1/topics/t/messages?key=key-%d&header=tenant:shop-%d", i, i), fmt.Sprint("Value-", i))
			a.receiveAll(1, "dead", fmt.Sprintf(`"reason":%q`, reason))
		}
		testenv.Sleep(time.Second)
		for text, want := range map[string]string{"4711": "t/0@1", "KEY-2": "t/0@2", "value-3": "t/0@3", "shop-4": "t/0@4", "x-origin": ""} {
			a.ok("GET "+letters+"?contains="+text).has("dead_letters.*.origin", want)
		}
		a.ok("GET "+letters+"/reasons").has("reasons.*.count", "1 1 1 1 1")
		groups := a.ok("GET "+letters+"/reasons?by=pattern").has("reasons.*.count", "3 1 1").has("reasons.0.error", "order <id> not found")
		a.ok("POST "+letters+"/drop?pattern="+url.QueryEscape(groups.get("reasons.0.filter"))).has("moved", "3")
		a.ok("GET "+letters).has("dead_letters.*.error", "smtp 550 smtp 451")
	})
}

func TestALongTracebackIsSummarizedByItsException(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		stack := "Traceback (most recent call last):\n" + strings.Repeat("  File \"pay.py\", line 7, in pay\n", 60)
		a.topic("t", 1)
		for _, status := range []string{"404", "503"} {
			a.ok("POST /v1/topics/t/messages", "dies")
			a.receiveAll(1, "dead", fmt.Sprintf(`"reason":%q`, stack+"Failed: upstream said "+status))
		}
		a.ok("POST /v1/topics/t/messages", "fails")
		a.receiveAll(1, "nack", fmt.Sprintf(`"delay":"1h","reason":%q`, stack+"KeyError: 'total'"))
		testenv.Sleep(15 * time.Second)

		const both = "Failed: upstream said 404 Failed: upstream said 503"
		a.ok("GET /v1/topics/t/dead-letters").has("dead_letters.*.error_summary", both)
		a.ok("GET /v1/topics/t/dead-letters/reasons?by=pattern").has("reasons.*.error_summary", both)
		a.ok("GET"+q+"/messages").has("messages.*.error_summary", "KeyError: 'total'")
		a.ok("GET"+q+"/job?address=t/0@2").has("error_summary", "KeyError: 'total'")
		a.ok("GET"+q+"/job?address=0@0").has("error_summary", "rejected: Failed: upstream said 404")
		diagnosis := a.ok("GET" + q + "/activity").get("diagnosis")
		require.Regexp(t, "upstream said|KeyError", diagnosis)
		require.NotContains(t, diagnosis, "Traceback")
	})
}

func TestALongErrorKeepsTheReasonOfADeath(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.ok("POST /v1/topics/t/messages", "dies")
		text := strings.Repeat("x", 500) + "\n  ^\nTypeError: no total\n    at f"
		a.receiveAll(1, "dead", fmt.Sprintf(`"reason":%q`, text))
		testenv.Sleep(15 * time.Second)
		a.ok("GET /v1/topics/t/dead-letters").has("dead_letters.*.reason", "rejected")
		require.Regexp(t, "^rejected: TypeError: no total\n", a.ok("GET"+q+"/job?address=0@0").get("error"))
	})
}

func TestAHeaderInTheQueryKeepsEveryByteOfItsValue(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.ok("POST /v1/topics/t/messages?header=type:%20paid=yes:%20", "v")
		require.Contains(t, a.ok("GET /v1/topics/t/messages").body, `{"name":"type","value":" paid=yes: "}`)
	})
}

func TestAHeaderLineIsReadAsOnTheCommandLine(t *testing.T) {
	run(t, func(_ *testing.T, a *api) {
		a.topic("t", 1)
		const lines = "header_line=type:%20paid&header_line=type=paid&header_line=url=https://a"
		a.ok("POST /v1/topics/t/messages?"+lines, "v")
		a.receiveAll(1, "dead")
		testenv.Sleep(time.Second)
		a.ok("GET /v1/topics/t/dead-letters").has("dead_letters.0.headers.*.name", "type type url").
			has("dead_letters.0.headers.*.value", "paid paid https://a")
	})
}

func TestTraceLinksToTheRedrivenCopy(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		for _, p := range []string{"1", "1", "1", "2"} { // identical, and with equal offsets
			on[0].ok("POST /v1/topics/t/messages?partition="+p, "same")
		}
		on[1].receiveAll(4, "dead")
		c.Await("dead letters", func() bool { return on[1].ok("GET"+q).get("counts.dead") == "4" })
		on[2].ok("POST /v1/topics/t/dead-letters/redrive", `{"letters":["t/1@0"],"only_failed":true}`).has("moved", "1")
		on[2].ok("POST /v1/topics/t/dead-letters/drop", `{"letters":["t/1@1"]}`).has("moved", "1")
		const trace = "GET /v1/topics/t/trace?partition="
		on[0].ok(trace+"1&offset=0").has("events.*.letter.state", "redriven").has("events.*.letter.copy", "t/1@3")
		on[0].ok(trace+"1&offset=1").has("events.*.letter.state", "dropped")
		on[0].ok(trace+"1&offset=2").has("events.*.letter.state", "waiting")
		on[0].ok(trace+"2&offset=0").has("events.*.letter.state", "waiting").has("events.*.letter.copy", "")
	})
}
