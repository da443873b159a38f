package httpapi_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

const getNewest = "GET /v1/topics/t/newest"

func TestNewestMessagesOfUnevenPartitions(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		on[0].ok(getNewest).has("messages", "[]").has("next", "")
		var want []string
		for i := range 40 {
			partition := 4
			if i < 12 {
				partition = i % 6
			}
			on[0].ok(fmt.Sprint(postMessages, "?partition=", partition), fmt.Sprint(i))
			want = slices.Insert(want, 0, fmt.Sprint(i))
			testenv.Sleep(time.Millisecond)
		}
		first := on[1].ok(getNewest+"?limit=20").has("messages.*.value", strings.Join(want[:20], " "))
		require.Equal(t, strings.Join(want, " "), on[2].allPages(getNewest+"?limit=7", "messages.*.value"))
		require.Equal(t, "7 1", on[2].allPages(getNewest+"?limit=1&partition=1", "messages.*.value"))
		on[0].ok(getNewest+"?limit=40").has("next", "")
		on[0].do(getNewest+"?after=1.2").problem(400, "BAD_REQUEST", "after")
		on[0].do(getNewest+"?after=x"+first.get("next")).problem(400, "BAD_REQUEST", "after")
	})
}

func TestOlderMessagesCrossAGap(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		var lines []string
		for _, n := range numbers(700) {
			lines = append(lines, fmt.Sprintf(`{"value":%q}`, n))
		}
		a.lines().ok(postMessages, lines...)
		tx := begin(t, a.broker.Client(), "gap", 0)
		for range 5 {
			_, err := tx.Send(t.Context(), client.Message{Topic: "t", Value: []byte("aborted")})
			require.NoError(t, err)
		}
		require.NoError(t, tx.Abort(t.Context()))
		a.ok(postMessages, "last")
		a.ok(getNewest+"?limit=3").has("messages.*.value", "last 699 698")

		want := append(numbers(700), "last")
		slices.Reverse(want)
		a.ok(getNewest+"?limit=1000").has("messages.*.value", strings.Join(want, " ")).has("next", "")
	})
}

func TestNewestMessagesReadAboutWhatTheyReturn(t *testing.T) {
	const large = 256 << 10
	for name, smallAfter := range map[string]int{"only large messages": 0, "large messages before small ones": 60} {
		t.Run(name, func(t *testing.T) {
			costs(t, func(t *testing.T, a *api, measure func(func()) (int, int)) {
				a.topic("t", 1)
				for range 100 {
					a.ok(postMessages, strings.Repeat("v", large))
				}
				for range smallAfter {
					a.ok(postMessages, "v")
				}
				bytes, _ := measure(func() { a.ok(getNewest+"?limit=100").has("messages.0.offset", fmt.Sprint(99+smallAfter)) })
				t.Log(bytes >> 20)
				require.Less(t, bytes, 30<<20, "the 8 MiB of a page are read twice")
			})
		})
	}
}

func TestNewestMessagesNeedOnlyTheRightToRead(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		root, viewer := s.as("root", password), s.as("viewer", password)
		root.topic("t", 4)
		for _, value := range []string{"a", "b", "c"} {
			root.ok(postMessages+"?partition=2", value)
		}
		require.NoError(t, s.admin.PutRule(t.Context(), access.Rule{Deny: true, Subject: access.SubjectUser,
			Name: "viewer", Resource: access.ResourceTopic, Match: access.MatchExact, Pattern: "t",
			Rights: 1 << protocol.RightDescribe}))
		viewer.do("GET /v1/topics/t").problem(403, "DENIED", "describe")
		require.Equal(t, "c b a", viewer.allPages(getNewest+"?limit=2&partial=true", "messages.*.value"))
		s.as("app", password).do(getNewest).problem(403, "DENIED", "read")
	})
}

func TestSearchSaysThatATransactionHidesMessages(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 2)
		tx := begin(t, a.broker.Client(), "open", 1)
		a.ok(postMessages+"?partition=1&key=%20k", "behind")
		a.ok("GET /v1/search?key=%20k").has("matches", "[]").
			has("incomplete.*.partition", "1").has("incomplete.*.open_transaction", "true")
		require.NoError(t, tx.Commit(t.Context()))
		testenv.Sleep(time.Second)
		a.ok("GET /v1/search?key=%20k").has("matches.*.value", "behind").has("incomplete", "[]")
	})
}

func TestCountsSayWhatHappened(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.createQueue("t", "q", "")
		require.NoError(t, begin(t, a.broker.Client(), "aborted", 0).Abort(t.Context()))
		a.ok(postMessages, "done")
		a.receiveAll(1, "ack")
		a.ok(postMessages, "purged")
		a.ok("POST" + q + "/purge")
		for range 2 {
			a.ok("GET"+q).has("counts.acked", "1").has("counts.filtered", "0").has("counts.skipped", "1").
				has("partitions.0.counts.expired", "0").has("partitions.0.counts.purged", "1")
			a.ok("GET /v1/queues").has("queues.0.counts.expired", "0").has("queues.0.counts.purged", "1")
			a.ok("GET"+q).has("counts.accepted", "3").has("partitions.0.end", "3") // gateways rely on their equality
			a.ok("GET /v1/queues?activity=true").has("queues.0.counts.purged", "1").
				has("queues.0.activity.purged", "1")
			a.broker.Restart(true)
			a = serve(t, a.broker)
		}
	})
}
