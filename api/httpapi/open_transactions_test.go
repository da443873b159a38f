package httpapi_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

const getOpenTransactions = "GET /v1/topics/t/open-transactions"

// begin returns an open transaction with one message in a partition of t. Its value is the transactional ID.
func begin(t *testing.T, c *client.Client, id string, partition uint32) *client.Transaction {
	t.Helper()
	p, err := c.NewTransactionalProducer(t.Context(), id, client.TransactionTimeout(time.Hour))
	require.NoError(t, err)
	t.Cleanup(func() { _ = p.Close(context.Background()) }) // the broker may have stopped
	tx, err := p.Begin(t.Context())
	require.NoError(t, err)
	_, err = tx.Send(t.Context(), client.Message{Topic: "t", Partition: client.Partition(partition), Key: []byte(id), Value: []byte(id)})
	require.NoError(t, err)
	return tx
}

func TestReadersGetOnlyCommittedMessages(t *testing.T) {
	test := func(t *testing.T, a *api, c *client.Client) {
		const plain, receive = postMessages + "?partition=0", "POST" + q + "/receive?max=10&visibility=1h"
		a.createQueue("t", "q", "")
		stream := a.follow(getMessages+"?partition=0").expect("cursor", "")
		require.NoError(t, begin(t, c, "aborted", 0).Abort(t.Context()))
		a.ok(plain, "before")
		open := begin(t, c, "committed", 0)
		a.ok(plain, "after")
		last := begin(t, c, "aborted last", 0)
		testenv.Sleep(time.Second)

		read := func() []string {
			values, _ := a.readAll(getMessages + "?limit=1")
			return values
		}
		require.Equal(t, []string{"before"}, read())
		require.Contains(t, stream.next(), `"value":"before"`)
		a.ok(receive).has("messages.*.value", "before")
		a.ok(getMessages+"?partition=0&from=2").has("*.value", "")
		for _, key := range []string{"aborted", "committed"} {
			a.ok("GET /v1/search?key="+key).has("matches", "[]")
		}

		waiting := a.start(receive + "&wait=30s")
		require.NoError(t, open.Commit(t.Context()))
		(<-waiting).has("messages.*.value", "committed after")
		require.NoError(t, last.Abort(t.Context()))
		testenv.Sleep(time.Second)
		require.Equal(t, []string{"before", "committed", "after"}, read())
		a.ok(receive).has("messages.*.value", "")
		a.ok(getMessages+"?key=aborted").has("*.value", "")

		a.ok(plain, "end")
		for _, want := range []string{"committed", "after", "end"} {
			require.Contains(t, stream.next(), `"value":"`+want+`"`)
		}
	}
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 2)
		test(t, a, a.broker.Client())
	})
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) { test(t, on[1], c.Client()) })
}

func TestOpenTransactionsAreListedByPartition(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		a, cl := on[0], c.Client()
		a.topic("other", 1)
		a.ok(getOpenTransactions).has("transactions", "[]")
		a.ok(postMessages+"?partition=1", "plain")
		first := begin(t, cl, "first", 1)
		begin(t, cl, "second", 1)
		begin(t, cl, "third", 5)
		a.ok(getOpenTransactions).has("transactions.*.partition", "1 5").has("transactions.*.id", "first third").
			has("transactions.*.offset", "1 0").has("transactions.*.others", "1 0").has("transactions.*.in_doubt", "false false")

		require.NoError(t, first.Commit(t.Context()))
		testenv.Sleep(time.Minute)
		a.ok(getOpenTransactions).has("transactions.*.id", "second third")
		require.Contains(t, a.ok("GET /v1/health?topic=t").get("notices"), `readers of t/1 wait at offset 2 for the transaction of "second"`)
		a.ok("GET /v1/health?topic=other").has("notices", "")
	})
}

func TestTransactionalIDIsShownOnlyWithItsRight(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		root, viewer := s.as("root", password), s.as("viewer", password)
		root.topic("t", 1, `"cleanup":"compact"`, `"max_compaction_lag":"1s"`)
		root.createQueue("t", "q", "")
		root.ok("POST /v1/groups/g/seek", `{"topic":"t","to":"start"}`)
		begin(t, s.admin, "secret", 0)
		testenv.Sleep(6 * time.Minute)

		check := func(named bool) {
			for path, sign := range map[string]string{
				"topics/t/queues/q/activity":    "has been open",
				"topics/t/queues?activity=true": "has been open",
				"groups/g/activity":             "has been open",
				"groups?activity=true":          "has been open",
				"overview":                      "has been open",
				"health":                        "holds back the compaction",
				"topics/t":                      "compaction by transaction",
				"topics/t/open-transactions":    `"offset":0`,
			} {
				body := viewer.ok("GET /v1/" + path).body
				require.Contains(t, body, sign, path)
				require.Equal(t, named, strings.Contains(body, "secret"), "%s: %s", path, body)
			}
		}
		check(true)
		deny := access.Rule{Name: "viewer", Resource: access.ResourceTransaction, Pattern: "secret", Rights: 1 << protocol.RightDescribe, Deny: true}
		require.NoError(t, s.admin.PutRule(t.Context(), deny))
		check(false)
	})
}

func TestAnUncommittedMessageIsExplainedAndNotCounted(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		c := a.broker.Client()
		a.topic("t", 1)
		a.createQueue("t", "q", "")
		a.ok(postMessages, "first")
		require.NoError(t, begin(t, c, "aborted", 0).Abort(t.Context()))
		a.ok(postMessages, "second")
		open := begin(t, c, "open", 0)
		testenv.Sleep(time.Second)

		const held = "waits for the transaction that begins at offset 3, which is still open"
		values, _ := a.readAll(getMessages + "?from=-2&limit=10")
		require.Equal(t, []string{"first", "second"}, values)
		a.do("GET /v1/topics/t/trace?offset=1").has("detail", "the transaction of message t/0@1 was aborted")
		a.do("GET /v1/topics/t/trace?offset=3").has("detail", "message t/0@3 "+held)
		const status = "GET" + q + "/job?partition=0&offset="
		a.do(status+"1").has("detail", "t/0 has no job at offset 1: its transaction was aborted")
		a.ok(status+"2").has("error", "")
		a.ok(status+"3").has("state", "ready").has("error", "")
		require.NoError(t, open.Commit(t.Context()))
		testenv.Sleep(time.Second)
		a.ok(status+"3").has("state", "ready").has("error", "")
	})
}

func TestJobsBehindTransactionsAreCountedWithoutAbortedOnes(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		a, cl := on[0], c.Client()
		a.createQueue("t", "q", "")
		first := begin(t, cl, "first", 0)
		require.NoError(t, begin(t, cl, "aborted", 0).Abort(t.Context()))
		a.ok(postMessages+"?partition=0", "plain")
		begin(t, cl, "second", 1)
		testenv.Sleep(time.Minute)
		a.ok("GET"+q).has("behind_transaction", "3").has("counts.ready", "0")
		a.ok("GET"+q+"/activity").has("behind_transaction", "3").has("drain_seconds", "")
		a.ok("GET /v1/queues?activity=true").has("queues.*.behind_transaction", "3")
		a.ok("GET /v1/overview").has("queues.*.behind_transaction", "3")
		a.ok("POST"+q+"/purge", "{}").has("purged", "0").has("behind_transaction", "3")

		require.NoError(t, first.Commit(t.Context()))
		testenv.Sleep(time.Second)
		a.ok("GET"+q).has("behind_transaction", "1").has("counts.ready", "2")
		for _, action := range []string{"retry", "dead-letter", "purge", "cancel"} {
			a.ok("POST"+q+"/messages/"+action, `{"messages":["t/0@1"]}`).
				has("messages.*.outcome", "missing").has("messages.*.detail", "its transaction was aborted")
		}
	})
}

func TestATransactionInDoubtIsShownOnlyWithItsRights(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		root, viewer := s.as("root", password), s.as("viewer", password)
		root.topic("t", 1)
		topic, err := s.broker.Broker.Topic("t")
		require.NoError(t, err)
		lost := txn.Parcel{Serial: 1, Frames: (&txn.Begin{Producer: txn.Producer{ID: 1}, Owner: "secret"}).Frame()}
		delivery := txn.Delivery{Source: txn.Source{Topic: 1}, Parcels: []txn.Parcel{lost}}
		require.NoError(t, topic.Partitions()[0].Transactions().Receive(t.Context(), &delivery))
		testenv.Sleep(time.Minute)
		hide := func(on access.Resource, name string) {
			rule := access.Rule{Name: "viewer", Resource: on, Pattern: name, Rights: 1 << protocol.RightDescribe, Deny: true}
			require.NoError(t, s.admin.PutRule(t.Context(), rule))
		}
		viewer.ok("GET /v1/overview").has("transactions_in_doubt.*.id", "secret")
		hide(access.ResourceTransaction, "secret")
		viewer.ok("GET /v1/overview").has("transactions_in_doubt.*.id", "").has("transactions_in_doubt.*.topic", "t")
		hide(access.ResourceTopic, "t")
		viewer.ok("GET /v1/overview").has("transactions_in_doubt", "")
	})
}
