package httpapi_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/httpapi"
	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// jobs names the jobs of a batch's response.
func (r reply) jobs() (list []string) {
	topicID, offsets := r.get("topic_id"), strings.Fields(r.get("results.*.offset"))
	for i, partition := range strings.Fields(r.get("results.*.partition")) {
		list = append(list, fmt.Sprintf(`"topic_id":%q,"partition":%s,"offset":%s`, topicID, partition, offsets[i]))
	}
	return list
}

func waitBody(wait string, jobs ...string) string {
	const start = `{"topic":"t","queue":"q",`
	return `{"wait":"` + wait + `","jobs":[` + start + strings.Join(jobs, "},"+start) + `}]}`
}

// waitFor starts a request for jobs, and returns its lines that are not empty.
func (a *api) waitFor(jobs ...string) <-chan reply {
	response, err := a.http.Do(a.request(a.t.Context(), "POST /v1/jobs/wait", waitBody("5m", jobs...)))
	require.NoError(a.t, err)
	require.Equal(a.t, 200, response.StatusCode)
	lines := make(chan reply, 2*len(jobs))
	go func() {
		defer close(lines)
		defer response.Body.Close()
		for in := bufio.NewScanner(response.Body); in.Scan(); {
			if in.Text() != "" {
				lines <- reply{a.t, &http.Response{}, in.Text()}
			}
		}
	}()
	testenv.Sleep(time.Second)
	return lines
}

func TestIdleWaitsShareOneRequestAndAreWoken(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		jobs := a.fill("t", 200).jobs()
		leased := a.ok("POST" + q + "/receive?visibility=1h")
		queue, err := a.broker.Client().Queue("t", "q")
		require.NoError(t, err)
		connections := a.stat("connections")
		ended := make(chan client.JobStatus, len(jobs))
		for i := range jobs {
			go func() {
				status, _ := queue.Wait(t.Context(), client.JobAt(0, uint64(i)))
				ended <- status
			}()
		}
		single, lines := a.start("GET"+q+"/job?offset=0&wait=5m"), a.waitFor(jobs...)
		require.Equal(t, connections, a.stat("connections"))
		before := a.stat("requests")
		testenv.Sleep(10 * jobwire.MaxHold)
		require.LessOrEqual(t, a.stat("requests")-before, uint64(2*10+1), "two watches, and the CLOSE of the handle that the receive used")

		a.ok("POST"+q+"/ack", leased.receipts(`"result":"sent"`))
		synctest.Wait()
		require.Equal(t, []int{1, 1, 1}, []int{len(single), len(lines), len(ended)}, "no time has passed")
		(<-single).has("result", "sent")
		(<-lines).has("index", "0").has("status.result", "sent")
		require.Equal(t, "sent", (<-ended).Result)

		a.ok("POST" + q + "/purge")
		for range len(jobs) - 1 {
			(<-lines).has("status.state", "expired")
			require.Equal(t, protocol.StateExpired, (<-ended).State)
		}
		require.Empty(t, (<-lines).body, "the response ends")
	})
}

func TestAWaitNoticesEveryWayInWhichAJobEnds(t *testing.T) {
	for name, c := range map[string]struct {
		options    string
		end        func(a *api, ticket string)
		path, want string
	}{
		"a delayed job dies": {`,"delay":"3s"`, func(a *api, _ string) { a.ok("POST"+q+"/dead", a.ok("POST"+q+"/receive?wait=1m").receipts()) }, "status.state", "dead"},
		"cancel":             {`,"delay":"1h"`, func(a *api, ticket string) { a.ok("DELETE /v1/topics/t/delayed/0/" + ticket) }, "status.state", "cancelled"},
		"expiry":             {`,"ttl":"1500ms"`, func(*api, string) {}, "status.state", "expired"},
		"trim":               {"", func(a *api, _ string) { a.ok("POST /v1/topics/t/trim", `{"before":"end"}`) }, "status.error", "removed by retention or a trim"},
		"no queue":           {"", func(a *api, _ string) { a.ok("DELETE" + q) }, "error.code", "UNKNOWN_SUBSCRIPTION"},
		"no topic":           {"", func(a *api, _ string) { a.ok("DELETE /v1/topics/t") }, "error.code", "UNKNOWN_TOPIC"},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T, a *api) {
				a.ok("POST" + q + "/receive")
				ticket := a.ok(postBatch, `{"value":1,"id":"j"`+c.options+`}`).get("results.0.ticket")
				lines := a.waitFor(`"id":"j"`)
				(<-lines).has("status.ended", "false")
				c.end(a, ticket)
				testenv.Sleep(time.Second)
				require.Len(t, lines, 1)
				(<-lines).has(c.path, c.want)
			})
		})
	}
}

func TestEachWaitFailsAloneAndTheirNumberIsBounded(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		job := a.fill("t", 1).jobs()[0]
		a.createQueue("t", "q", "")
		r := a.ok("POST /v1/jobs/wait", waitBody("2500ms", job, `"ofset":0`, `"id":""`, `"offset":9`))
		r.has("*.index", "1 2 3").has("*.error.code", "BAD_REQUEST BAD_REQUEST UNKNOWN_JOB")
		require.True(t, strings.HasSuffix(r.body, "}\n\n\n"), "two heartbeats: %q", r.body)
		a.do("POST /v1/jobs/wait", waitBody("6m", job)).problem(400, "BAD_REQUEST", "wait")

		a.waitFor(slices.Repeat([]string{job}, 500)...)
		a.do("POST /v1/jobs/wait", waitBody("1s", job)).problem(429, "THROTTLED", "waits for jobs")
		a.ok("POST"+q+"/ack", a.ok("POST"+q+"/receive").receipts())
	}, func(o *httpapi.Options) { o.InflightBytes = 64 << 10 })
}

func TestAWaitThatRunsOutHasTheCurrentStatus(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.fill("t", 1)
		a.createQueue("t", "q", "")
		waited := a.start("GET" + q + "/job?offset=0&wait=10s")
		a.ok("POST" + q + "/receive")
		(<-waited).has("state", "leased")
	})
}

func TestWaitsOutlastTheirLeaders(t *testing.T) {
	for _, fail := range []func(*clustertest.Node){(*clustertest.Node).Kill, (*clustertest.Node).Stop, (*clustertest.Node).Freeze} {
		runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
			jobs := on[0].fill("t", 30).jobs()
			leased := on[2].ok("POST" + q + "/receive?max=30&visibility=1h")
			lines := on[0].waitFor(jobs...)
			fail(c.Nodes[1])
			testenv.Sleep(4 * time.Second)
			on[2].ok("POST"+q+"/ack", leased.receipts())
			testenv.Sleep(time.Second)
			require.Len(t, lines, len(jobs))
			for line := range lines {
				line.has("status.state", "acked")
			}
			c.Heal()
		})
	}
}

func TestALeaderThatIsCutOffReportsNoStatus(t *testing.T) {
	request := &jobwire.Lookups{Queue: jobwire.Queue{Name: "q"}, Jobs: []jobwire.Selector{{}}}
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		on[0].ok(postBatch, `{"value":1,"partition":0}`)
		on[0].ok("POST" + q + "/receive")
		cl := c.Nodes[0].Client()
		require.NoError(t, raw.Of(cl).Ask(t.Context(), protocol.OpJobLookup, "t", request, nil))
		c.Nodes[0].Isolate() // it cannot know whether another leader has taken the job's ack
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		require.Error(t, raw.Of(cl).Ask(ctx, protocol.OpJobLookup, "t", request, nil))
		c.Heal()
	})
}

func TestAWatcherThatFallsBehindIsToldSo(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.fill("t", 3000)
		a.createQueue("t", "q", "")
		cl := a.broker.Client()
		var changes jobwire.Changes
		watch := func() {
			require.NoError(t, raw.Of(cl).Ask(t.Context(), protocol.OpJobWatch, "t", &jobwire.Watch{Queue: jobwire.Queue{Name: "q"}, Cursor: changes.Cursor}, &changes))
		}
		watch()
		for range 3 {
			receipts := strings.Fields(a.ok("POST" + q + "/receive?max=1000").get("messages.*.receipt"))
			slices.Reverse(receipts) // so that their ranges are not joined
			a.ok("POST"+q+"/ack", `{"receipts":["`+strings.Join(receipts, `","`)+`"]}`)
		}
		watch()
		require.True(t, changes.Missed)
		watch()
		require.False(t, changes.Missed)
	})
}

func TestAnUnfinishedJobIsFoundAfterItsIDIsForgotten(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 2, `"id_window":"1m"`)
		a.createQueue("t", "q", "")
		a.ok(postBatch, `{"value":1,"id":"running","partition":1}`, `{"value":1,"id":"done","partition":1}`, `{"value":1,"id":"later","delay":"1h"}`)
		a.ok("POST"+q+"/settle", a.ok("POST"+q+"/receive?max=2").items(0, `"extend","visibility":"1h"`, `"ack"`))
		a.broker.Advance(10 * time.Minute)
		a.ok("GET"+q+"/job?id=running").has("state", "leased")
		a.ok("GET"+q+"/job?id=later").has("state", "delayed")
		a.do("GET"+q+"/job?id=done").problem(404, "UNKNOWN_JOB", "")
	})
}

func TestADeadJobNamesItsRedrivenCopy(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.fill("t", 1)
		a.receiveAll(1, "dead")
		testenv.Sleep(time.Second)
		a.ok("GET"+q+"/job?offset=0").has("redriven_to", "")
		a.ok("POST /v1/topics/t/dead-letters/redrive", `{"all":true}`)
		a.ok("GET"+q+"/job?offset=0").has("state", "dead").has("redriven_to", "t/0@1")
	})
}

func TestAStatusTakesTheTopicIDOfTheCommandLine(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		id, err := strconv.ParseUint(a.fill("t", 1).get("topic_id"), 10, 64)
		require.NoError(t, err)
		a.createQueue("t", "q", "")
		a.ok(fmt.Sprintf("GET%s/job?offset=0&topic_id=%016x", q, id))
		a.do(fmt.Sprintf("GET%s/job?offset=0&topic_id=%016x", q, id+1)).problem(404, "UNKNOWN_JOB", "")
	})
}

func TestHeldWatchesAreBounded(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.ok("POST" + q + "/receive")
		request := jobwire.Watch{Queue: jobwire.Queue{Name: "q"}, HoldMillis: 1000}
		var first jobwire.Changes
		require.NoError(t, raw.Of(a.broker.Client()).Ask(t.Context(), protocol.OpJobWatch, "t", &request, &first))
		request.Cursor = first.Cursor
		refused, answered := a.stat("requests_refused"), make(chan error, 3000)
		for _, n := range []int{1025, 1024, 3} {
			cl := a.broker.Client()
			for range n {
				go func() { answered <- raw.Of(cl).Ask(t.Context(), protocol.OpJobWatch, "t", &request, nil) }()
			}
			synctest.Wait()
		}
		require.Equal(t, refused+1, a.stat("requests_refused"), "beyond the limit of a connection")
		require.Len(t, answered, 3, "beyond the limit of the broker")
	})
}

func TestAWaitEndsWithItsRightOrToken(t *testing.T) {
	for _, c := range []struct {
		code  string
		acked bool
	}{{"DENIED", false}, {"DENIED", true}, {"UNAUTHENTICATED", false}, {"UNAUTHENTICATED", true}} {
		runSecured(t, func(t *testing.T, s secured) {
			root := s.as("root", password)
			jobs := root.fill("t", 1).jobs()
			leased := root.ok("POST" + q + "/receive")
			token, id, err := s.admin.NewToken(t.Context(), "viewer", time.Time{})
			require.NoError(t, err)
			viewer := s.with("Authorization", "Bearer "+token)
			viewer.do(postBatch, `{"value":1}`).problem(403, "DENIED", "write")
			viewer.do("POST"+q+"/settle", leased.items(0, `"ack"`)).problem(403, "DENIED", "read")
			single, lines := viewer.start("GET"+q+"/job?offset=0&wait=5m"), viewer.waitFor(jobs...)

			if c.code == "DENIED" {
				_, err = s.admin.PutUser(t.Context(), "viewer", access.UserChange{Roles: new(access.RoleProducer)})
			} else {
				err = s.admin.DeleteToken(t.Context(), "viewer", id)
			}
			require.NoError(t, err)
			if c.acked {
				root.ok("POST"+q+"/ack", leased.receipts(`"result":"secret"`))
			}
			testenv.Sleep(jobwire.MaxHold)
			require.Equal(t, []int{1, 1}, []int{len(single), len(lines)}, c)
			(<-single).has("code", c.code)
			(<-lines).has("error.code", c.code)
			viewer.do("POST /v1/jobs/wait", waitBody("1s", jobs...)).has("code", c.code)
		})
	}
}

func TestHeartbeatsContinueWhileALargeResultIsRead(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const size = 1 << 20
		var slow atomic.Bool
		a := serve(t, testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) {
			o.FS = vfs.Fault(o.FS, func(op vfs.Op) error {
				if op.Kind == vfs.OpRead && op.Size >= size/32 && slow.CompareAndSwap(true, false) {
					time.Sleep(4500 * time.Millisecond)
				}
				return nil
			})
		}}))
		a.createQueueOfNewTopic("")
		a.ok("POST /v1/topics/t/messages", "job")
		a.endOne(a.next("job"), 0, "ack", `"result":"`+strings.Repeat("r", size)+`"`)

		slow.Store(true)
		response, err := a.http.Do(a.request(t.Context(), "POST /v1/jobs/wait", waitBody("1m", `"partition":0,"offset":0`)))
		require.NoError(t, err)
		defer response.Body.Close()
		body, err := io.ReadAll(response.Body)
		require.NoError(t, err)
		require.Equal(t, "\n\n\n\n{", string(body[:5]))
		require.Greater(t, len(body), size)
	})
}

func TestAStepCreatesNoTopic(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		first := a.startFlow("")
		a.do("POST"+q+"/ack", first.receipts(`"then":[{"value":"a","topic":"missing"}]`)).problem(404, "UNKNOWN_TOPIC", "missing")
		require.Equal(t, 404, a.do("GET /v1/topics/missing").StatusCode)

		a.ok("POST /v1/topics/t/messages", "second")
		c := a.broker.Client()
		queue, err := c.Queue("t", "q")
		require.NoError(t, err)
		for d, err := range queue.Deliveries(t.Context()) {
			require.NoError(t, err)
			require.ErrorIs(t, d.Then(t.Context(), client.Message{Topic: "missing"}), protocol.UnknownTopic)
			break
		}
		require.Equal(t, 404, a.do("GET /v1/topics/missing").StatusCode)
	})
}
