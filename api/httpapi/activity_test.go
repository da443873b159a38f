package httpapi_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/httpapi"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/monitoring"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/promtest"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

func decoded[T any](a *api, line string) (out T) {
	a.t.Helper()
	require.NoError(a.t, json.Unmarshal([]byte(a.ok(line).body), &out))
	return out
}

func (a *api) activity() activity.Queue { return decoded[activity.Queue](a, "GET"+q+"/activity") }

func (a *api) history() []activity.QueuePoint {
	return decoded[activity.QueueHistory](a, "GET"+q+"/history").Points
}

func (a *api) createQueue(topic, name, settings string) {
	a.ok("POST /v1/topics/"+topic+"/queues", fmt.Sprintf(`{"name":%q,"settings":{%s}}`, name, settings))
}

// background runs f until the returned function is called or the test ends.
func background(t *testing.T, f func(ctx context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { f(ctx) })
	stop = func() { cancel(); running.Wait() }
	t.Cleanup(stop)
	return stop
}

// arrive publishes n jobs every second to the partitions of t in turn.
func arrive(t *testing.T, c *client.Client, partitions uint32, n int) (stop func()) {
	p, err := c.NewProducer()
	require.NoError(t, err)
	return background(t, func(ctx context.Context) {
		for i := uint32(0); ctx.Err() == nil; time.Sleep(time.Second) {
			for range n {
				assert.NoError(t, p.Async(client.Message{Topic: "t", Partition: client.Partition(i % partitions), Value: []byte("job")}, nil))
				i++
			}
		}
		assert.NoError(t, p.Close(context.Background()))
	})
}

// work runs a Go worker whose handlers take some time and return outcome.
func work(t *testing.T, c *client.Client, name string, handlers int, takes time.Duration, outcome error) (stop func()) {
	queue, err := c.Queue("t", "q", client.Holder(name))
	require.NoError(t, err)
	return background(t, func(running context.Context) {
		assert.NoError(t, queue.Work(running, handlers, func(context.Context, *client.Delivery) error {
			select {
			case <-time.After(takes):
				return outcome
			case <-running.Done():
				return client.Release(nil)
			}
		}))
	})
}

func TestActivityDiagnosesTheBacklog(t *testing.T) {
	for name, test := range map[string]struct {
		settings string
		scene    func(t *testing.T, a *api, c *client.Client)
		state    activity.State
		sentence string
		check    func(t *testing.T, got activity.Queue)
	}{
		"empty": {"", func(*testing.T, *api, *client.Client) {}, activity.Idle, `^The queue is empty\.$`, nil},
		"healthy": {"", func(t *testing.T, _ *api, c *client.Client) {
			arrive(t, c, 3, 6)
			work(t, c, "w", 6, 200*time.Millisecond, nil)
			testenv.Sleep(90500 * time.Millisecond)
		}, activity.Healthy, `^Workers keep up`, func(t *testing.T, got activity.Queue) {
			require.InEpsilon(t, 6, got.Published, 0.03)
			require.InEpsilon(t, 6, got.Acked, 0.03)
			require.InEpsilon(t, 0.2, *got.Handler, 0.1)
			require.Zero(t, *got.Drain)
			require.Equal(t, []activity.Worker{{Name: "w", State: activity.Connected, Acked: 91 * 6}}, got.Workers)
		}},
		"acks in transactions": {"", func(t *testing.T, a *api, _ *client.Client) {
			a.fill("t", 200)
			for range 70 {
				leased := a.ok("POST" + q + "/receive?consumer=w")
				testenv.Sleep(time.Second)
				a.ok("POST"+q+"/ack-and-publish", leased.receipts(`"messages":[{"topic":"results","value":"x"}]`))
			}
		}, activity.Draining, `^Workers are catching up`, func(t *testing.T, got activity.Queue) {
			require.InEpsilon(t, 1, got.Acked, 0.05)
			require.InEpsilon(t, 1, *got.Handler, 0.05)
			require.Equal(t, uint64(70), got.Workers[0].Acked)
		}},
		"never a worker": {"", func(_ *testing.T, a *api, _ *client.Client) {
			a.fill("t", 1500)
			testenv.Sleep(4 * time.Minute)
		}, activity.NoWorker, `^No worker for at least 4 minutes, and 1,500 jobs wait\.$`, func(t *testing.T, got activity.Queue) {
			require.InDelta(t, 240, *got.OldestReady, 1)
			require.Nil(t, got.Drain)
		}},
		"the worker left": {"", func(t *testing.T, a *api, c *client.Client) {
			stop := work(t, c, "w", 1, 0, nil)
			testenv.Sleep(10 * time.Minute)
			stop()
			a.fill("t", 1)
			testenv.Sleep(4 * time.Minute)
		}, activity.NoWorker, `^No worker for 4 minutes, and 1 job waits\.$`, func(t *testing.T, got activity.Queue) {
			require.Equal(t, []activity.Worker{{Name: "w", State: activity.Gone, LastSeen: 240}}, got.Workers)
		}},
		"slow workers": {"", func(t *testing.T, _ *api, c *client.Client) {
			arrive(t, c, 3, 6)
			work(t, c, "w", 2, time.Second, nil)
			testenv.Sleep(2 * time.Minute)
		}, activity.FallingBehind, `^Jobs arrive (2\.9|3|3\.1) times as fast as they finish\.$`, func(t *testing.T, got activity.Queue) {
			require.InEpsilon(t, 2, got.Acked, 0.03)
			require.InDelta(t, 1.5, *got.Handler, 0.6)
			require.Nil(t, got.Drain)
		}},
		"max_in_flight": {`"max_in_flight":1`, func(t *testing.T, _ *api, c *client.Client) {
			arrive(t, c, 3, 12)
			work(t, c, "w", 20, time.Second, nil)
			testenv.Sleep(90500 * time.Millisecond)
		}, activity.FallingBehind, `; max_in_flight is reached\.$`, nil},
		"burst": {"", func(t *testing.T, a *api, c *client.Client) {
			work(t, c, "w", 5, time.Second, nil)
			testenv.Sleep(2 * time.Minute)
			a.fill("t", 3000)
			testenv.Sleep(25 * time.Second)
		}, activity.Draining, `^A burst has ended, and its backlog of 2,8\d\d jobs will drain in about (9|10) minutes\.$`, func(t *testing.T, got activity.Queue) {
			require.InEpsilon(t, (3000-25*5)/5, *got.Drain, 0.1)
		}},
		"catching up": {"", func(t *testing.T, a *api, c *client.Client) {
			a.fill("t", 1500)
			arrive(t, c, 3, 3)
			work(t, c, "w", 6, time.Second, nil)
			testenv.Sleep(95500 * time.Millisecond) // not at the instant of a sample
		}, activity.Draining, `^Workers are catching up, .* in about 7 minutes\.$`, nil},
		"level": {"", func(t *testing.T, a *api, c *client.Client) {
			a.fill("t", 300)
			arrive(t, c, 3, 3)
			work(t, c, "w", 3, time.Second, nil)
			testenv.Sleep(100 * time.Second)
		}, activity.Behind, `^Jobs finish only as fast as they arrive`, nil},
		"failing jobs": {"", func(t *testing.T, _ *api, c *client.Client) {
			arrive(t, c, 3, 3)
			work(t, c, "w", 3, 0, errors.New("no database"))
			testenv.Sleep(2 * time.Minute)
		}, activity.Failing, `^100% of attempts fail; 100% of the jobs die, for example with "no database"; millrace dlq ls \S+ --queue \S+ lists those not yet redriven or dropped\.$`, func(t *testing.T, got activity.Queue) {
			require.InEpsilon(t, 3*5, got.Failed, 0.05, "each job has five attempts, and its dead letter is not another one")
		}},
		"expiring leases": {`"visibility":"5s"`, func(_ *testing.T, a *api, _ *client.Client) {
			a.fill("t", 100)
			for range 4 {
				a.ok("POST" + q + "/receive?max=5")
				testenv.Sleep(10 * time.Second)
			}
		}, activity.Failing, `^100% of attempts fail, mostly because their leases expire`, nil},
		"hanging handlers": {"", func(t *testing.T, a *api, c *client.Client) {
			a.fill("t", 100)
			work(t, c, "w", 2, time.Hour, nil)
			testenv.Sleep(3 * time.Minute)
		}, activity.Stalled, `^1 worker holds \d+ jobs, the oldest for 3 minutes, and has finished none for at least 3 minutes\.$`, nil},
		"a dead HTTP worker": {"", func(_ *testing.T, a *api, _ *client.Client) {
			a.fill("t", 100)
			a.ok("POST" + q + "/receive?max=2")
			testenv.Sleep(20 * time.Second)
		}, activity.Stalled, `^1 worker that holds 2 jobs has not been seen for 20 seconds and may have died\.$`, nil},
		"a dead HTTP worker with the last job": {`"visibility":"1h"`, func(_ *testing.T, a *api, _ *client.Client) {
			a.fill("t", 1)
			a.ok("POST" + q + "/receive")
			testenv.Sleep(3 * time.Minute)
		}, activity.Measuring, `; 1 worker that holds 1 job has not been seen for 3 minutes and may have died\.$`, nil},
		"a hanging HTTP worker that extends its lease": {"", func(_ *testing.T, a *api, _ *client.Client) {
			a.fill("t", 100)
			leased := a.ok("POST" + q + "/receive")
			for range 9 {
				testenv.Sleep(20 * time.Second)
				a.ok("POST"+q+"/extend", leased.receipts())
			}
		}, activity.Stalled, `^1 worker holds 1 job, the oldest for 3 minutes, and has finished none for at least 3 minutes\.$`, nil},
		"paused": {"", func(_ *testing.T, a *api, _ *client.Client) {
			a.fill("t", 2)
			a.ok("POST" + q + "/pause")
		}, activity.Paused, `^The queue is paused, and 2 jobs wait\.$`, nil},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T, a *api) {
				a.topic("t", 3)
				a.createQueue("t", "q", test.settings)
				test.scene(t, a, a.broker.Client())
				got := a.activity()
				require.Regexp(t, test.sentence, got.Diagnosis)
				require.Equal(t, test.state, got.State)
				requireBalanced(t, got)
				if test.check != nil {
					test.check(t, got)
				}
			})
		})
	}
}

func TestActivityOfANewQueueDoesNotCountOldMessagesAsPublished(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.fill("t", 500)
		a.createQueue("t", "q", "")
		testenv.Sleep(5 * time.Second)
		a.ok("GET"+q+"/activity").has("ready", "500").has("published_per_second", "0")
		requireBalanced(t, a.activity())
		a.do("GET /v1/topics/t/queues/other/activity").problem(404, "UNKNOWN_SUBSCRIPTION", "other")
		a.do("GET /v1/topics/other/queues/q/history").problem(404, "UNKNOWN_TOPIC", "other")
	})
}

func TestActivityDoesNotCountARedriveToAnotherQueue(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.fill("t", 10)
		a.createQueue("t", "other", "")
		a.ok("POST"+q+"/dead", a.ok("POST"+q+"/receive?max=10").receipts())
		testenv.Sleep(2 * time.Minute)
		a.ok("POST /v1/topics/t/dead-letters/redrive", `{"all":true,"only_failed":true}`).has("moved", "10")
		testenv.Sleep(15 * time.Second)
		const other = "GET /v1/topics/t/queues/other/activity"
		a.ok(other).has("published_per_second", "0").has("acked_per_second", "0").has("ready", "10")
		requireBalanced(t, decoded[activity.Queue](a, other))
		redriven := a.activity().Published
		require.Positive(t, redriven)
		a.fill("t", 10)
		require.Equal(t, redriven, decoded[activity.Queue](a, other).Published)
	})
}

func TestOverviewDoesNotCountTheConsolesReadsAsDelivered(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		on[0].fill("t", 60)
		on[0].receiveAll(60, "dead")
		for requestedWith, counted := range map[string]bool{"millrace-console": false, "other": true} {
			for _, path := range []string{"messages?from=start", "dead-letters"} {
				testenv.Sleep(time.Minute)
				for _, a := range on {
					a.with("X-Requested-With", requestedWith).ok("GET /v1/topics/t/" + path)
				}
				testenv.Sleep(activity.Interval)
				delivered := decoded[activity.Overview](on[0], "GET /v1/overview").Cluster.Now.Delivered
				require.Equal(t, counted, delivered > 0, "%s, %s: %v", requestedWith, path, delivered)
			}
		}
	})
}

func TestActivityListsHTTPWorkersByName(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.fill("t", 10)
		a.ok("POST" + q + "/receive?max=2&consumer=stuck&visibility=1h")
		testenv.Sleep(20 * time.Second)
		for range 3 {
			a.ok("POST"+q+"/ack", a.ok("POST"+q+"/receive?max=2&consumer=busy").receipts())
		}
		a.ok("POST"+q+"/dead", a.ok("POST"+q+"/receive").receipts())
		testenv.Sleep(20 * time.Second)
		require.Equal(t, []activity.Worker{
			{Name: "stuck", State: activity.Silent, LastSeen: 40, Held: 2, Oldest: &activity.Lease{Age: 40}},
			{Name: "busy", State: activity.Polling, LastSeen: 20, Acked: 6},
			{Name: "http 127.0.0.1", State: activity.Polling, LastSeen: 20, Failed: 1},
		}, a.activity().Workers)

		testenv.Sleep(time.Minute)
		a.ok("GET"+q+"/activity").has("workers.*.state", "silent gone gone").has("worker_count", "1").has("state", "stalled")
		testenv.Sleep(15 * time.Minute)
		a.ok("GET"+q+"/activity").has("workers.*.name", "stuck")
	})
}

func TestNoDrainIsPromisedAfterTheLastHTTPWorkerHasDied(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.fill("t", 1000)
		for range 60 {
			a.ok("POST"+q+"/ack", a.ok("POST"+q+"/receive?max=5").receipts())
			testenv.Sleep(time.Second)
		}
		require.Equal(t, activity.Draining, a.activity().State)
		testenv.Sleep(24 * time.Second)
		require.Contains(t, a.activity().Diagnosis, "700 jobs wait, and workers have finished none for 25 seconds")
	})
}

func TestActivityRemembersABoundedNumberOfWorkers(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		for i := range 300 {
			a.ok(fmt.Sprintf("POST%s/receive?consumer=%s%d", q, strings.Repeat("%3C", 190), i))
			testenv.Sleep(time.Millisecond)
		}
		got := a.activity()
		require.InDelta(t, 192, got.WorkerCount, 64)
		require.Len(t, got.Workers, 50, "as many as fit in a frame")
	})
}

func TestHistoryHasTheLastHour(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 2)
		a.createQueue("t", "q", "")
		testenv.Sleep(45*time.Minute + time.Second)
		a.fill("t", 300)
		testenv.Sleep(30 * time.Minute)

		points := a.history()
		require.Len(t, points, 120)
		require.Equal(t, time.Hour-30*time.Second, points[119].Time.Sub(points[0].Time))
		require.Equal(t, []activity.QueuePoint{{Time: points[59].Time}, {Time: points[60].Time, Ready: 300, Published: 10}, {Time: points[61].Time, Ready: 300}}, points[59:62])
		loads := decoded[activity.History](a, "GET /v1/overview/history").Points
		require.Len(t, loads, 120)
		require.Equal(t, []float64{0, 10, 0}, []float64{loads[59].Published, loads[60].Published, loads[61].Published})

		a.ok("DELETE" + q)
		a.createQueue("t", "q", "")
		require.Empty(t, a.history(), "another queue of the same name")
	})
}

// scrape returns a node's metrics with a series for each queue. No virtual time passes: the listener stays open until
// the test ends, because http.Server.Shutdown sleeps if a connection is not yet idle.
func scrape(t *testing.T, a *api, n *clustertest.Node) promtest.Text {
	l, err := memnet.Listen("127.0.0.1:0")
	require.NoError(t, err)
	s := monitoring.Start(l, monitoring.Options{Detail: true})
	t.Cleanup(func() { assert.NoError(t, s.Close()) })
	s.Attach(n.Broker, n.Server)
	response, err := a.http.Get("http://" + s.Addr() + "/metrics")
	require.NoError(t, err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	require.NoError(t, err)
	text, err := promtest.Parse(string(body))
	require.NoError(t, err)
	return text
}

func TestActivityIsTheSameOnEveryNodeAndAfterAFailover(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		on[0].createQueue("t", "q", "")
		arrive(t, c.Nodes[1].Client(), 6, 6)
		work(t, c.Nodes[1].Client(), "go", 2, time.Second, nil)
		on[2].ok("POST" + q + "/receive?consumer=curl&visibility=1h&wait=10s")
		testenv.Sleep(95500 * time.Millisecond)

		check := func(nodes ...int) activity.Queue {
			t.Helper()
			want, exported := on[nodes[0]].activity(), 0
			require.Equal(t, activity.FallingBehind, want.State, want.Diagnosis)
			requireBalanced(t, want)
			require.InEpsilon(t, 6, want.Published, 0.1)
			require.InEpsilon(t, 2, want.Acked, 0.15)
			require.Equal(t, []int{6, 2}, []int{want.Measured, want.WorkerCount})
			require.Equal(t, "curl silent 1", fmt.Sprintf("%s %s %d", want.Workers[0].Name, want.Workers[0].State, want.Workers[0].Held))
			for _, i := range nodes {
				require.Equal(t, want, on[i].activity())
				require.Equal(t, []activity.NamedQueue{{Topic: "t", Name: "q", Urgency: want.Urgency(), Figures: want.Figures}}, decoded[activity.Overview](on[i], "GET /v1/overview").Queues)
				text := scrape(t, on[i], c.Nodes[i])
				if len(text["millrace_queue_state"].Samples) == 0 {
					continue
				}
				exported++
				value := func(name string, labels ...string) float64 {
					return text.Value("millrace_queue_"+name, append([]string{"topic", "t", "subscription", "q"}, labels...)...)
				}
				require.Equal(t, []float64{1, want.Published, want.Acked, *want.Handler, 2}, []float64{value("state", "state", "falling_behind"),
					value("records_per_second", "event", "published"), value("records_per_second", "event", "acked"), value("handler_seconds"), value("workers")})
			}
			require.Equal(t, 1, exported)
			return want
		}
		check(0, 1, 2)

		c.Transfer("t", 1, c.Nodes[2])
		testenv.Sleep(2 * time.Second)
		require.Equal(t, activity.FallingBehind, on[0].activity().State, "one new leader of six does not hide the diagnosis")
		testenv.Sleep(58 * time.Second)
		check(0, 1, 2)
		before := on[0].history()
		require.GreaterOrEqual(t, len(before), 5)
		for _, p := range before[1:] {
			require.False(t, p.Partial, "the former leader still has its share")
			require.InEpsilon(t, 6, p.Published, 0.1)
		}

		c.Nodes[0].Kill()
		c.Settle()
		testenv.Sleep(11 * time.Second)
		require.InEpsilon(t, 6, on[1].activity().Published, 0.25, "a new leader counts only what it has seen arrive")
		testenv.Sleep(time.Minute)
		check(1, 2)
		after := on[1].history()
		require.True(t, after[1].Partial)
		require.InEpsilon(t, 4, after[1].Published, 0.1)
		require.False(t, after[len(after)-1].Partial)
		require.InEpsilon(t, 6, after[len(after)-1].Published, 0.1)

		overview := decoded[activity.Overview](on[2], "GET /v1/overview")
		require.InEpsilon(t, 6, overview.Cluster.Now.Published, 0.1)
		require.Equal(t, uint64(6), overview.Cluster.UnderReplicated)
		for _, n := range overview.Cluster.Nodes {
			up := n.Client != c.Nodes[0].Addr
			require.Equal(t, []bool{up, up, up}, []bool{n.Up, n.Usage != nil, n.Error == ""}, n.Client)
		}
		on[2].ok("GET /v1/overview").has("nodes_unmeasured", "1").has("problems.*.check", "cluster cluster")
	})
}

func TestActivitySaysWhichPartitionsItLacks(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		on[0].createQueue("t", "q", "")
		synctest.Wait()
		c.Nodes[1].Kill()
		c.Nodes[2].Kill()
		testenv.Sleep(20 * time.Second)
		on[0].ok("GET"+q+"/activity").has("state", "unavailable").has("diagnosis", "6 of 6 partitions are unavailable, so their jobs are not delivered.")
		on[0].ok("GET /v1/overview").has("cluster.partitions_without_leader", "6")
	})
}

func TestOverviewShowsOnlyWhatTheUserMayDescribe(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var guards []*guard.Guard
		c := clustertest.Start(t, clustertest.Options{Prepare: func(disk vfs.FS) { openUsers(t, disk, nil) },
			Server: func(o *server.Options) { o.Auth, guards = true, append(guards, o.Guard) }})
		a := serveWith(t, httpapi.Options{Serve: c.Nodes[0].Server.Serve, Guard: guards[0]})
		root, app := a.as("root", password), a.as("app", password)
		// The queue that app may see is on another node, behind more queues than a node offers.
		for topic, queues := range map[string]int{"secret": 25, "t": 2} {
			root.topic(topic, 1)
			root.fill(topic, queues)
			for i := range queues {
				root.createQueue(topic, fmt.Sprint("q", i), "")
			}
			root.ok("POST /v1/groups/q0/seek", fmt.Sprintf(`{"topic":%q,"to":"start"}`, topic))
			c.Settle()
			c.Transfer(topic, 0, c.Nodes[1])
		}
		root.fill("secret.unread", 1)
		admin := c.Client(client.User("root", password))
		for _, rule := range []access.Rule{{Name: "app", Resource: access.ResourceGroup, Pattern: "q0", Rights: 1 << protocol.RightDescribe},
			{Name: "app", Resource: access.ResourceTopic, Pattern: "secret.unread", Rights: access.AllRights, Deny: true},
			{Name: "app", Resource: access.ResourceTopic, Pattern: "secret", Rights: access.AllRights, Deny: true}} {
			require.NoError(t, admin.PutRule(t.Context(), rule))
		}
		testenv.Sleep(11 * time.Second)

		require.Len(t, root.fields("GET /v1/overview", "queues.*.name"), 10)
		root.ok("GET /v1/overview").has("groups.*.lag", "27").has("cluster.topics", "3").has("unread_topics.*.topic", "secret.unread")
		seen := app.ok("GET /v1/overview").has("queues.*.topic", "t").has("queues.*.name", "q0").has("groups.*.lag", "2").has("cluster", "")
		require.NotContains(t, seen.body, "secret")
		seen.has("more.queues", "0")
		root.ok("GET /v1/overview").has("more.queues", "17")
		app.ok("GET /v1/groups/q0/activity").has("lag", "2").has("partitions", "1")
		app.ok("GET /v1/topics/t/queues/q0/activity")
		for _, path := range []string{"topics/t/queues/q1/activity", "topics/t/queues/q1/history", "topics/secret/queues/q0/activity", "overview/history"} {
			app.do("GET /v1/"+path).problem(403, "DENIED", "describe")
		}

		root.ok("POST /v1/topics", `{"name":"secret.single","settings":{"partitions":3,"replicas":1}}`)
		require.NoError(t, admin.PutRule(t.Context(), access.Rule{Name: "app", Resource: access.ResourceTopic, Pattern: "secret.single", Rights: access.AllRights, Deny: true}))
		c.Settle()
		c.Nodes[2].Kill()
		testenv.Sleep(15 * time.Second)
		for key, want := range map[string]activity.Outages{"": {Hidden: true}, "secret.single": {}} {
			var got activity.Outages
			require.NoError(t, raw.Of(c.Nodes[0].Client(client.User("app", password))).Ask(t.Context(), protocol.OpUnavailable, key, &protocol.TopicList{}, &got))
			require.Equal(t, want, got)
		}
	})
}

func TestOverviewAndActivityCostTheSameWithManyTopics(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		topics := 0
		testenv.Sleep(time.Hour) // the history of the node is full in both rounds
		allocated := func(n int) float64 {
			for ; topics < n; topics++ {
				name := fmt.Sprint("t", topics)
				a.fill(name, 1)
				a.createQueue(name, "q", "")
			}
			testenv.Sleep(11 * time.Second)
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			for range 20 {
				for _, path := range []string{"overview", "overview/history", "topics/t0/queues/q/activity", "topics/t0/queues/q/history"} {
					a.ok("GET /v1/" + path)
				}
			}
			runtime.ReadMemStats(&after)
			return float64(after.Mallocs - before.Mallocs)
		}
		require.InEpsilon(t, allocated(20), allocated(300), 0.05)
	})
}
