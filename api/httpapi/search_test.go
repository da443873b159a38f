package httpapi_test

import (
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// allPages joins the values at a path of every page.
func (a *api) allPages(line, path string) string {
	a.t.Helper()
	var values []string
	for after := ""; ; {
		r := a.ok(line + "&after=" + url.QueryEscape(after))
		if values, after = append(values, strings.Fields(r.get(path))...), r.get("next"); after == "" {
			return strings.Join(values, " ")
		}
	}
}

func TestDelayedMessagesAreListedByDueTime(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		for i := range 300 { // pairs are due together, in one partition or in two
			n := i * 7 % 300
			on[0].ok(fmt.Sprintf("POST /v1/topics/t/messages?partition=%d&at=2000-01-02T00:%02d:%02dZ", n%6/3, n/2/60, n/2%60), fmt.Sprint(n))
		}
		values := strings.Fields(on[1].allPages("GET /v1/topics/t/delayed/messages?limit=7", "messages.*.value"))
		require.ElementsMatch(t, numbers(300), values)
		require.Equal(t, strings.Join(values, " "), on[2].ok("GET /v1/topics/t/delayed/messages?limit=1000").get("messages.*.value"))
		require.IsNonDecreasing(t, strings.Fields(on[2].ok("GET /v1/topics/t/delayed/messages?limit=1000").get("messages.*.due")))

		for range 20 { // more than one reply holds
			on[0].ok("POST /v1/topics/t/messages?delay=1h&partition=5", "x"+strings.Repeat("é", 3000))
		}
		on[1].ok("GET /v1/topics/t/delayed/messages?limit=20").has("messages.*.truncated", times(20, "true")).has("messages.19.value", "x"+strings.Repeat("é", 2047))
		on[1].do("GET /v1/topics/t/delayed/messages?after=1.2.3x").problem(400, "BAD_REQUEST", "after")
	})
}

func TestOneDelayedMessageIsShownInFull(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		value := strings.Join(numbers(30_000), "é") // several parts
		ticket := on[0].ok("POST /v1/topics/t/messages?delay=1h&partition=5&key=k", value).get("ticket")
		path := " /v1/topics/t/delayed/5/" + ticket
		for _, node := range on {
			require.NotEmpty(t, node.ok("GET"+path).has("value", value).has("key", "k").get("due"))
		}
		on[0].ok("DELETE" + path)
		on[1].ok("GET"+path).has("value", value).has("due", "")
		for _, unknown := range []string{"0", "1", "999"} {
			on[1].do("GET /v1/topics/t/delayed/4/"+unknown).problem(404, "UNKNOWN_JOB", "no ticket")
		}
	})
}

func TestOneDelayedMessageIsFoundAfterItWasRelocated(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		ticket := a.ok("POST /v1/topics/t/messages?delay=1h", "later").get("ticket")
		path := " /v1/topics/t/delayed/0/" + ticket
		a.ok("POST /v1/topics/t/messages", strings.Join(numbers(2000), " "))
		a.ok("POST /v1/topics/t/trim", `{"before":"end"}`).has("partitions.*.messages_removed", "1")
		a.ok("GET"+path).has("value", "later")
		a.ok("POST" + path + "/deliver")
		testenv.Sleep(time.Second)
		a.ok("GET"+path).has("value", "later").has("due", "")
		a.ok("GET /v1/topics/t/trace?offset=1").has("events.*.from_ticket", ticket)
	})
}

func TestTraceByKeyIncludesDelayedMessages(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		const publish = "POST /v1/topics/t/messages?partition=1&key="
		on[0].ok(publish+"k", "now")
		first, second := on[0].ok(publish+"k&delay=1h", "a").get("ticket"), on[0].ok(publish+"k&delay=2h", "b").get("ticket")
		on[0].ok(publish+"other&delay=1h", "c")
		on[0].ok("PATCH /v1/topics/t/delayed/1/"+first, `{"delay":"3h"}`)
		on[2].ok("GET /v1/topics/t/trace?key=k").has("events.*.event", "PUBLISHED REPLICATED RETAINED SCHEDULED REPLICATED MOVED SCHEDULED REPLICATED").
			has("events.*.ticket", times(3, first)+" "+times(2, second))
		on[2].ok("GET /v1/topics/t/trace?key=k&to=1").has("events.*.ticket", "")
	})
}

func TestTraceByKeyKeepsDelayedMessagesBehindAFullPage(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		ticket := a.ok("POST /v1/topics/t/messages?key=k&delay=1h", "later").get("ticket")
		for n := 1; n < 120; n++ {
			a.ok("POST /v1/topics/t/messages?key=k", "x")
			a.receiveAll(1, "nack", `"delay":"2h"`, `"reason":"`+strings.Repeat("r", 1024)+`"`)
			if n%50 > 45 || n%50 < 2 {
				r := a.ok("GET /v1/topics/t/trace?key=k").has("events.*.ticket", ticket)
				require.Equal(t, n, strings.Count(r.get("events.*.event"), "PUBLISHED"))
			}
		}
	})
}

func TestSearchReadsOnlyTheNewestDelayedMessages(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		const publish = "POST /v1/topics/t/messages?delay=1h&key="
		old := a.ok(publish+"k", "old").get("ticket")
		fill := func(n int) {
			for range n {
				a.ok(publish+"other", strings.Repeat("x", 512<<10))
			}
		}
		fill(127)
		recent := a.ok(publish+"k", "recent").get("ticket")
		a.ok("GET /v1/search?key=k").has("matches.*.ticket", old+" "+recent)
		fill(1) // 64 MiB are newer than the first
		a.ok("GET /v1/search?key=k").has("matches.*.ticket", recent)
	})
}

func TestTraceByKeyDoesNotReplayTheLogAfterADelayedMessage(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		ticket := a.ok("POST /v1/topics/t/messages?key=k&delay=1h", "x").get("ticket")
		for _, at := range []string{"2000-01-03T00:00:00Z", "2000-01-02T00:00:00Z"} {
			a.ok("PATCH /v1/topics/t/delayed/0/"+ticket, `{"at":"`+at+`"}`)
		}
		a.ok("GET /v1/topics/t/trace?ticket="+ticket).has("events.*.event", "SCHEDULED MOVED MOVED")
		r := a.ok("GET /v1/topics/t/trace?key=k").has("events.*.event", "SCHEDULED MOVED").has("events.1.at", "")
		require.Contains(t, r.get("events.1.until"), "2000-01-02T00:00:00")
	})
}

func TestSearchAndDelayedValuesNeedTheRightToRead(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		root, viewer := s.as("root", password), s.as("viewer", password)
		for _, topic := range []string{"open", "secret"} {
			root.ok("POST /v1/topics/"+topic+"/messages?key=k", topic)
			root.ok("POST /v1/topics/"+topic+"/messages?key=k&delay=1h", topic)
		}
		require.NoError(t, s.admin.PutRule(t.Context(), access.Rule{Deny: true, Subject: access.SubjectUser, Name: "viewer", Resource: access.ResourceTopic,
			Match: access.MatchExact, Pattern: "secret", Rights: 1 << protocol.RightRead}))
		viewer.ok("GET /v1/search?key=k").has("matches.*.topic", "open open").has("incomplete", "[]")
		viewer.ok("GET /v1/topics/open/delayed/messages").has("messages.*.value", "open")
		viewer.ok("GET /v1/topics/secret/delayed/messages").has("messages.*.messages", "1").has("messages.*.value", "").has("messages.*.key", "")
		viewer.do("GET /v1/topics/secret/delayed/0/2").problem(403, "DENIED", "read")
		s.as("app", password).do("GET /v1/search?key=k").problem(403, "DENIED", "read")
	})
}
