package httpapi_test

import (
	"context"
	"fmt"
	"path"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/httpapi"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// runCluster runs a test with the API of each of three nodes, and a topic t whose six partitions have different leaders.
func runCluster(t *testing.T, test func(t *testing.T, c *clustertest.Cluster, on []*api)) {
	runClusterWith(t, clustertest.Options{}, test)
}

func runClusterWith(t *testing.T, o clustertest.Options, test func(t *testing.T, c *clustertest.Cluster, on []*api)) {
	o.NoTunnel = true // so that a cut makes some leaders unreachable
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t, o)
		var on []*api
		for _, n := range c.Nodes {
			on = append(on, serveWith(t, httpapi.Options{Serve: n.Server.Serve}))
		}
		on[1].topic("t", 6)
		c.Settle()
		for p := range uint32(6) {
			c.Transfer("t", p, c.Nodes[p%3])
		}
		test(t, c, on)
	})
}

func TestEveryNodeServesEveryPartition(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		on[0].fill("t", 60).has("level", "quorum")
		for _, a := range on {
			values, _ := a.readAll("GET /v1/topics/t/messages?limit=25")
			require.ElementsMatch(t, numbers(60), values)
			a.ok("GET /v1/topics/t").has("messages", "60")
		}
		leased := on[1].ok("POST" + q + "/receive?max=50&visibility=10m")
		on[2].ok("POST"+q+"/ack", leased.receipts()).has("count", "50")
		on[0].ok("POST"+q+"/dead", on[2].ok("POST"+q+"/receive?max=50").receipts(`"reason":"bad"`)).has("count", "10")
		c.Await("dead letters", func() bool { return on[1].ok("GET /v1/topics/t/dead-letters/reasons").get("total") == "10" })
		on[2].ok("POST /v1/topics/t/dead-letters/redrive", `{"all":true}`).has("moved", "10")
		on[0].ok("GET"+q).has("counts.acked", "50").has("counts.ready", "10")
		require.Contains(t, on[0].ok("GET /v1/topics/t/trace?key=7").get("events.*.event"), "DELIVERED")
		on[1].ok("POST /v1/groups/g/seek", `{"topic":"t","to":"start"}`)
		on[2].ok("GET /v1/groups").has("groups.*.lag", "70")

		on[2].ok("POST /v1/cluster/transfer", fmt.Sprintf(`{"topic":"t","partition":0,"to":%q}`, c.Nodes[1].Addr))
		c.Settle()
		on[0].ok("GET /v1/cluster?topic=t").has("status.partitions.0.leader", c.Nodes[1].Addr).has("status.nodes.*.up", "true true true")
		on[0].ok("GET /v1/cluster").has("status.partitions", "[]")
	})
}

func TestRequestsSurviveTheLossOfALeader(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		const publish = "POST /v1/topics/t/messages?partition=0"
		on[1].ok(publish, "before")
		leased := on[1].ok("POST" + q + "/receive?visibility=10m")
		stream, poll := on[2].follow("GET /v1/topics/t/messages"), on[2].start("GET /v1/topics/t/messages?from=end&wait=2m")
		receive := on[1].start("POST" + q + "/receive?wait=2m")

		c.Transfer("t", 0, c.Nodes[2])
		c.Transfer("t", 0, c.Nodes[0])
		c.Settle()
		c.Nodes[0].Kill()
		synctest.Wait()
		on[1].ok(publish, "after").has("offset", "1")
		require.Contains(t, stream.next(), `"after"`)
		(<-poll).has("*.value", "after")
		(<-receive).has("messages.*.value", "after")
		on[2].ok("POST"+q+"/ack", leased.receipts())

		c.Nodes[1].Kill()
		testenv.Sleep(10 * time.Second)
		on[2].do(publish, "no quorum").problem(503, "NO_QUORUM", "")
		require.Equal(t, 2, strings.Count(on[2].ok("GET /v1/cluster").get("status.nodes.*.up"), "false"))
	})
}

func TestANodeThatIsCutOffRefusesPromptly(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		on[0].fill("t", 6)
		on[0].ok("POST" + q + "/receive")
		c.Nodes[0].Isolate()
		testenv.Sleep(3 * time.Second)
		for _, request := range [][]string{
			{"POST /v1/topics/t/messages?partition=0", "x"}, {"POST /v1/topics/t/messages?partition=1", "x"}, {"POST /v1/topics/new/messages", "x"},
			{"GET /v1/topics/t/messages"}, {"POST" + q + "/receive"}, {"POST" + q + "/receive?wait=1m"}, {"GET" + q}, {"GET /v1/topics"}, {"GET /v1/groups"},
			{"DELETE /v1/topics/t"},
		} {
			began := time.Now()
			on[0].do(request[0], request[1:]...).problem(503, "NO_QUORUM", "")
			assert.Less(t, time.Since(began), 3*time.Second, request[0])
		}
		on[0].ok("GET /v1/cluster")
	})
}

func TestAStandaloneBrokerHasNoClusterStatus(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		require.JSONEq(t, `{"clustered":false}`, a.ok("GET /v1/cluster").body)
		a.do("POST /v1/cluster/transfer", `{"topic":"t","to":"x"}`).problem(501, "UNSUPPORTED", "not a member")
	})
}

func TestRightsAndRevocationsHoldOnEveryNode(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var guards []*guard.Guard // in the order of the nodes
		c := clustertest.Start(t, clustertest.Options{Prepare: func(disk vfs.FS) { openUsers(t, disk, nil) },
			Server: func(o *server.Options) { o.Auth, guards = true, append(guards, o.Guard) }})
		admin := c.Nodes[0].Client(client.User("root", password))
		a := serveWith(t, httpapi.Options{Serve: c.Nodes[1].Server.Serve, Guard: guards[1]})
		root := a.as("root", password)
		root.topic("t", 1)
		c.Settle()
		c.Transfer("t", 0, c.Nodes[2])
		cookie := a.ok("POST /v1/login", `{"user":"viewer","password":"`+password+`"}`).Cookies()[0]
		viewer := a.with("Cookie", cookie.Name+"="+cookie.Value)
		token, id, err := admin.NewToken(t.Context(), "viewer", time.Time{}) // replaces the table, but not the password
		require.NoError(t, err)
		stream := a.with("Authorization", "Bearer "+token).follow("GET /v1/topics/t/messages")

		root.ok("POST /v1/topics/t/messages", "x")
		require.Contains(t, stream.next(), `"value":"x"`)
		viewer.ok("GET /v1/topics/t/messages").has("*.value", "x")
		viewer.do("POST /v1/topics/t/messages", "y").problem(403, "DENIED", "write")
		viewer.do("POST"+q+"/ack", root.ok("POST"+q+"/receive").receipts()).problem(403, "DENIED", "read")
		require.NoError(t, admin.DeleteToken(t.Context(), "viewer", id))
		require.Contains(t, stream.next(), "UNAUTHENTICATED")
	})
}

func TestForceDeletesASourceThatHasLostAPartition(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		_, err := c.Client().EnsureTopic(t.Context(), "lone", client.TopicReplicas(1))
		require.NoError(t, err)
		lone := c.Leader("lone", 0)
		a := on[c.Others(lone)[0].Index]
		a.ok("POST /v1/transactions", `{"messages":[{"topic":"lone","value":"x"},{"topic":"t","value":"y"}]}`)
		lone.Kill()
		c.Leader("", 0)
		testenv.Sleep(5 * time.Second)
		a.do("DELETE /v1/topics/lone").problem(400, "BAD_REQUEST", "may hold messages of decided transactions")
		a.ok("DELETE /v1/topics/lone?force=true")
		a.do("GET /v1/topics/lone").problem(404, "UNKNOWN_TOPIC", "")
	})
}

func TestRequestsNeedOnlyTheirOwnPartition(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		a := on[1]
		a.ok("POST /v1/topics/t/queues", `{"name":"`+path.Base(q)+`"}`)
		c.Cut(c.Nodes[0], c.Nodes[1]) // partitions 0 and 3 keep their leader, which only the third node reaches
		c.Cut(c.Nodes[1], c.Nodes[0])
		testenv.Sleep(4 * time.Second)
		a.do("POST /v1/topics/t/messages?partition=0", "x").problem(503, "NO_QUORUM", "t/0")

		began := time.Now()
		for _, p := range []string{"1", "2"} {
			a.ok("POST /v1/topics/t/messages?partition="+p, "x").has("partition", p)
			a.ok("GET /v1/topics/t/messages?partition="+p).has("*.value", "x")
			a.ok("POST /v1/transactions", `{"messages":[{"topic":"t","partition":`+p+`,"value":"y"}]}`)
		}
		var keyless []string
		for range 8 {
			keyless = append(keyless, a.ok("POST /v1/topics/t/messages", "z").get("partition"))
		}
		require.ElementsMatch(t, strings.Fields("1 1 2 2 4 4 5 5"), keyless)
		for range 6 {
			a.ok("POST /v1/transactions", `{"messages":[{"topic":"t","value":"y"}]}`)
		}
		for range 6 {
			a.ok("POST"+q+"/ack", a.ok("POST"+q+"/receive?max=2").receipts()).has("count", "2")
		}
		a.ok("POST"+q+"/ack", a.ok("POST"+q+"/receive?max=50").receipts()).has("count", "6")
		require.Less(t, time.Since(began), time.Second, "a request waited for a leader")
		a.do("POST"+q+"/receive").problem(503, "NO_QUORUM", "")
	})
}

func TestCreatingATopicOnFullDisksIsRefusedAtOnce(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		for _, n := range c.Nodes {
			n.Disk.SetSpace(1<<20, 1<<40)
		}
		testenv.Sleep(time.Minute)
		began := time.Now()
		for i, a := range on {
			a.do("POST /v1/topics", `{"name":"new"}`).problem(507, "NO_SPACE", "")
			_, err := c.Nodes[i].Client().CreateTopic(t.Context(), "new", nil, false)
			require.ErrorIs(t, err, protocol.NoSpace)
			require.NotErrorIs(t, err, context.DeadlineExceeded)
		}
		require.Less(t, time.Since(began), time.Second)
	})
}

func TestGroupsAreMarkedIncompleteWhileAPartitionHasNoLeader(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		_, err := c.Nodes[0].Broker.Create("single", protocol.TopicSettings{{ID: protocol.SettingReplicas, Value: 1}})
		require.NoError(t, err)
		c.Settle()
		dead := c.Leader("single", 0)
		a := serveWith(t, httpapi.Options{Serve: c.Others(dead)[0].Server.Serve})
		a.do("GET /v1/groups/billing").problem(404, "UNKNOWN_SUBSCRIPTION", "billing")
		dead.Kill()
		testenv.Sleep(10 * time.Second)
		a.ok("GET /v1/groups").has("incomplete", "true")
		a.do("GET /v1/groups/billing").problem(503, "NO_QUORUM", "leader")
	})
}
