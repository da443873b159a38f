package httpapi_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestOneUnavailablePartitionHidesNothingElse(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		const topic, queue = " /v1/topics/s", " /v1/topics/s/queues/q"
		a := on[0]
		a.createQueue("t", "q", "")
		a.ok("POST /v1/topics", `{"name":"s","settings":{"partitions":3,"replicas":1}}`)
		a.createQueue("s", "q", "")
		c.Settle()
		for n := range 3 {
			a.ok(fmt.Sprint("POST"+topic+"/messages?key=k&partition=", n), "job")
			a.ok(fmt.Sprint("POST"+topic+"/messages?delay=1h&partition=", n), "later")
		}
		a.ok("POST /v1/groups/g/seek", `{"topic":"s","to":"start"}`)
		a.ok("PUT"+topic+"/schema", `{"schema":true}`)
		a.ok("GET /v1/groups/g/activity").has("incomplete", "")
		dead := c.Leader("s", 0)
		a = on[c.Others(dead)[0].Index]
		dead.Kill()
		testenv.Sleep(15 * time.Second)

		expired := time.After(time.Second) // of virtual time, for all requests together
		for _, read := range [][3]string{
			{" /v1/queues", "queues.*.topic", "s t"},
			{" /v1/topics", "topics.*.messages", "2 0"},
			{topic + "/queues?partial=true&activity=true", "queues.*.activity.state", "unavailable"},
			{topic + "/queues?partial=true", "queues.*.unavailable.*.topic", "s"},
			{queue + "?partial=true", "counts.ready", "2"},
			{queue + "/messages?partial=true&after=s/0@7", "messages.*.partition", "1 2"},
			{topic + "/delayed?partial=true", "waiting", "2"},
			{topic + "/delayed/messages?partial=true", "messages.*.partition", "1 2"},
			{topic + "/keys?partial=true&last=1", "keys.*.key", "k"},
			{topic + "/schema", "violations", "0"},
			{topic + "/trace?partial=true&key=k", "truncated", "false"},
		} {
			a.ok("GET"+read[0]).has(read[1], read[2]).has("unavailable.*.topic", "s").has("unavailable.*.partitions.*", "0")
		}
		a.ok("GET"+topic).has("partitions.*.state", "failed ok ok")
		a.ok("GET"+topic+"/dead-letters/reasons?partial=true").has("total", "0")
		a.ok("GET /v1/search?key=k").has("matches.*.partition", "1 2").has("incomplete.*.partition", "0")
		a.ok("GET /v1/cron").has("unavailable.*", "s")
		a.ok("GET /v1/groups").has("groups.*.lag", "2").has("groups.*.partitions_unreadable", "1").has("incomplete", "true")
		a.ok("GET /v1/groups/g/activity").has("lag", "2").has("incomplete", "true")
		a.ok("GET /v1/overview").has("queues.*.state", "unavailable").has("groups.*.state", "unavailable")
		for _, path := range []string{queue, topic + "/queues", queue + "/messages", queue + "/flows", queue + "/finished", topic + "/delayed", topic + "/delayed/messages",
			topic + "/keys",
			topic + "/open-transactions", topic + "/trace?key=k", topic + "/trace?partition=0&offset=0"} {
			a.do("GET"+path).problem(503, "NO_QUORUM", "leader")
		}
		// These do not reach the partition.
		a.ok("GET"+topic+"/trace?key=k&partition=1").has("unavailable", "")
		a.ok("GET"+queue+"/messages?after=s/1@0").has("messages.*.partition", "2").has("unavailable", "")
		select {
		case <-expired:
			t.Fatal("a request waited for the missing leader")
		default:
		}

		a.do("DELETE /v1/groups/g").problem(503, "NO_QUORUM", "leader")
		dead.Start()
		c.Settle()
		a.ok("GET /v1/queues").has("queues.*.counts.ready", "3 0").has("unavailable", "")
		a.ok("GET"+topic+"/schema").has("unavailable", "")
	})
}

func TestCompactionOfOnlySomePartitionsAnswers207(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		const compact = "POST /v1/topics/s/compact"
		on[0].ok("POST /v1/topics", `{"name":"s","settings":{"partitions":3,"replicas":1,"cleanup":"compact"}}`)
		c.Settle()
		dead := c.Leader("s", 0)
		a := on[c.Others(dead)[0].Index]
		require.Equal(t, 200, a.do(compact).StatusCode)
		dead.Kill()
		testenv.Sleep(15 * time.Second)
		r := a.do(compact)
		require.Equal(t, 207, r.StatusCode, r.body)
		r.has("partitions.*.code", "NO_QUORUM")
	})
}

func TestListsWaitForAnElection(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		on[0].fill("t", 60)
		on[0].createQueue("t", "q", "")
		survivor := c.Leader("", 0)
		c.Others(survivor)[0].Kill()
		testenv.Sleep(time.Millisecond)
		on[survivor.Index].ok("GET /v1/queues").has("queues.*.counts.ready", "60").has("unavailable", "")
	})
}
