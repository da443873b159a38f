package httpapi_test

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// firstJob names the job that startFlow publishes.
const firstJob = "?partition=0&offset=0"

// startFlow creates the queue q of t with some settings, and leases its first job.
func (a *api) startFlow(settings string) reply {
	a.createQueue("t", "q", settings)
	a.ok("POST /v1/topics/t/messages?partition=0", "first")
	return a.next("first")
}

// next leases all ready jobs, which must have these values.
func (a *api) next(values string) reply {
	a.t.Helper()
	return a.ok("POST"+q+"/receive?max=1000&wait=2s&visibility=1h").has("messages.*.value", values)
}

// endOne settles one message of a receive.
func (a *api) endOne(leased reply, i int, verb string, fields ...string) reply {
	receipt := fmt.Sprintf(`"receipts":[%q]`, leased.get(fmt.Sprintf("messages.%d.receipt", i)))
	return a.ok("POST"+q+"/"+verb, "{"+strings.Join(append(fields, receipt), ",")+"}")
}

func batchOf(parts ...string) string {
	return `"batch":{"callback":{"value":"callback"},"parts":[` + strings.Join(parts, ",") + `]}`
}

func TestOneHandleFollowsAChainThroughPartitionsTopicsAndDelays(t *testing.T) {
	runCluster(t, func(t *testing.T, _ *clustertest.Cluster, on []*api) {
		a, key := on[1], keyOf(1)
		a.topic("mail", 3)
		a.createQueue("mail", "mailer", "")
		first := a.startFlow("")
		waited := on[2].start("GET" + q + "/job" + firstJob + "&wait=5m")
		a.ok("POST"+q+"/ack", first.receipts(`"then":[{"value":"here"}]`))
		a.do("POST"+q+"/ack", first.receipts(`"then":[{"value":"twice"}]`)).problem(409, "LEASE_LOST", "")
		a.endOne(a.next("here").has("messages.0.partition", "0"), 0, "ack", `"then":[{"value":"keyed","key":"`+key+`"}]`)
		a.endOne(a.next("keyed"), 0, "ack", `"then":[{"value":"later","delay":"1m"}]`)
		a.ok("GET"+q+"/job"+firstJob+"&follow=true").has("state", "delayed").has("chained", "true")
		testenv.Sleep(time.Minute)
		a.endOne(a.next("later"), 0, "ack", `"then":[{"value":"last","topic":"mail","queue":"mailer"}]`)
		last := a.ok("POST /v1/topics/mail/queues/mailer/receive?wait=1m")
		require.Empty(t, waited)
		a.ok("POST /v1/topics/mail/queues/mailer/ack", last.receipts(`"result":"`+strings.Repeat("r", 5000)+`"`))
		(<-waited).has("state", "acked").has("topic", "mail").has("queue", "mailer").has("result", strings.Repeat("r", 5000))
		a.ok("GET"+q+"/job"+firstJob).has("state", "acked").has("continued", "true").has("continued_by.offset", "1")
		a.ok("GET"+q+"/job/flow"+firstJob).has("steps.*.status.topic", "t t t t mail").has("steps.1.parent", "t/0@0").has("more", "")
		a.ok("GET"+q+"/job/flow"+firstJob+"&limit=2").has("steps.*.status.offset", "0 1").has("more", "true")
	})
}

func TestACallbackStartsAfterEveryKindOfEnd(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		a := on[1]
		a.createQueue("t", "other", "")
		const lenient = `{"value":"callback","headers":{"x-allow-failed-parts":"yes"}}`
		const five = `[{"value":"a"},{"value":"b"},{"value":"c"},{"value":"d","ttl":"1s"},{"value":"e"}]`
		a.endOne(a.startFlow(""), 0, "ack", `"batch":{"callback":`+lenient+`,"parts":`+five+`}`)
		testenv.Sleep(2 * time.Second)
		parts := a.next("a b c e")
		large := strings.Repeat("é", 1<<19)
		a.endOne(parts, 0, "ack", `"result":"`+large+`"`)
		a.endOne(parts, 1, "dead", `"reason":"bad"`)
		a.ok("POST"+q+"/job/cancel", `{"partition":0,"offset":3}`)
		a.endOne(parts, 3, "ack", `"batch":{"parts":[{"value":"inner"}],"callback":{"value":"inner-callback"}}`)
		c.Transfer("t", 0, c.Nodes[2])
		a.endOne(a.next("inner"), 0, "ack", `"then":[{"value":"inner-next"}]`)
		a.endOne(a.next("inner-next"), 0, "ack")
		inner := a.next("inner-callback")
		a.ok("GET"+q+"/job"+firstJob+"&follow=true").has("state", "waiting").has("ended", "false").has("progress", "4 of 5 parts")
		a.next("")
		a.endOne(inner, 0, "ack", `"result":"nested"`)

		callback := a.next("callback")
		list := "GET" + q + "/job/parts?partition=0&offset=" + callback.get("messages.0.offset")
		all := a.ok(list).has("total", "5").has("parts.*.state", "acked dead cancelled expired acked").has("parts.4.result", "nested")
		require.True(t, all.get("parts.0.result") == large)
		a.ok(list+"&omit_result=true&limit=2").has("parts.0.result", "").has("parts.0.result_bytes", "1048576").has("next", "2")
		a.ok(list+"&after=2").has("parts.*.state", "cancelled expired acked").has("next", "")
		a.ok("GET"+q+"/job/flow"+firstJob+"&parts=1").has("steps.*.status.state", "acked leased").has("steps.0.batch.states.acked", "2").has("steps.0.batch.parts.*.offset", "1")
		a.endOne(callback, 0, "ack", `"batch":{"callback":{"value":"empty"}}`)
		a.endOne(a.next("empty"), 0, "ack", `"result":"done"`)
		a.ok("GET"+q+"/job"+firstJob+"&wait=1m").has("result", "done")
		a.next("")
		a.ok("POST /v1/topics/t/queues/other/receive?max=100&wait=1s").has("messages.*.value", "first")
	})
}

func TestCancellingAHandleEndsItsBatch(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.endOne(a.startFlow(""), 0, "ack", `"then":[{"value":"second"}]`)
		a.endOne(a.next("second"), 0, "ack", batchOf(`{"value":"a"}`, `{"value":"b"}`, `{"value":"c"}`))
		parts := a.next("a b c")
		a.endOne(parts, 0, "ack")
		a.endOne(parts, 1, "ack", batchOf(`{"value":"inner"}`))
		a.ok("POST"+q+"/job/cancel", `{"offset":0}`).has("state", "cancelled").has("offset", "1")
		a.ok("GET"+q+"/job/parts?offset=1").has("parts.*.state", "acked cancelled cancelled")
		a.ok("GET"+q+"/job?offset=5").has("state", "cancelled")
		a.ok("GET"+q+"/job/flow?offset=0").has("steps.*.status.offset", "0 1").has("steps.1.batch.cancelled", "true")
		a.next("")
		a.ok("GET /v1/topics/t").has("messages", "6")
	})
}

func TestTenThousandPartsFit(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		first := a.startFlow(`"consumer_in_flight":1000`)
		part := `{"value":"` + strings.Repeat("x", 600) + `"}`
		a.do("POST"+q+"/ack", first.receipts(batchOf(strings.Repeat(part+",", 10_000)+part))).problem(413, "TOO_LARGE", "parts").has("limit", "10000")
		a.ok("POST"+q+"/ack", first.receipts(batchOf(strings.Repeat(part+",", 9_999)+part)))
		a.ok("GET"+q+"/job?offset=0&follow=true").has("progress", "0 of 10000 parts")
		a.ok("POST" + q + "/purge")
		a.next("")
		a.ok("GET"+q+"/job/flow?offset=0&parts=0").has("steps.0.batch.states.expired", "10000").has("steps.0.batch.cancelled", "true")
	})
}

func TestFlowsThatCannotWorkAreRefused(t *testing.T) {
	refusals := map[string]string{
		`"then":[]`:                                         "no successor",
		`"then":[{"value":"a"}],"result":"r"`:               "no result",
		`"then":[{"value":"a"}],` + batchOf():               "either",
		`"then":[{"value":"a","id":"i"}]`:                   `successor 1: a step takes no "id"`,
		`"then":[{"value":"a","queue":"other"}]`:            "stays in the queue",
		`"then":[{"value":"a","max_attempts":0}]`:           "max_attempts",
		`"then":[{"value":"a","headers":{"x-parts":"1"}}]`:  "reserved",
		`"batch":{"parts":[]}`:                              "callback",
		`"batch":{"callback":{"value":"a","ttl":"1h"}}`:     "time to live",
		batchOf(`{"value":"a","delay":"1s"}`):               "cannot be delayed",
		batchOf(`{"value":1}`, `{"value":2,"topic":"far"}`): "part 2: a batch runs in the queue",
	}
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 2)
		a.topic("far", 1)
		a.createQueue("t", "other", "")
		first := a.startFlow("")
		for fields, reason := range refusals {
			a.do("POST"+q+"/ack", first.receipts(fields)).problem(400, "BAD_REQUEST", reason)
		}
		a.do("POST"+q+"/ack", first.receipts(`"then":[{"value":"a","topic":"far"}]`)).problem(404, "UNKNOWN_SUBSCRIPTION", "far")
		a.do("POST"+q+"/ack", first.receipts(`"then":[{"value":"a","topic":"none"}]`)).problem(404, "UNKNOWN_TOPIC", "successor 1")
		a.ok("GET /v1/topics/t").has("messages", "1")
		a.ok("GET /v1/topics/far").has("messages", "0")
		a.do("GET"+q+"/job/parts"+firstJob).problem(400, "BAD_REQUEST", "no batch")
		a.createQueue("far", "q", "")
		a.endOne(first, 0, "ack", batchOf(`{"value":"part"}`))
		part := a.next("part")
		a.do("POST"+q+"/ack", part.receipts(`"then":[{"value":"a","topic":"far"}]`)).problem(400, "BAD_REQUEST", "part of a batch")
		a.do("POST"+q+"/ack", part.receipts(`"then":[{"value":"a","delay":"1s"}]`)).problem(400, "BAD_REQUEST", "part of a batch")
		a.ok("PATCH /v1/topics/t", `{"settings":{"cleanup":"compact"}}`)
		a.do("POST"+q+"/ack", part.receipts(`"then":[{"value":"a"}]`)).problem(400, "BAD_REQUEST", "compacted")
	})
}

func TestASettleLeasesTheSuccessorAndReclaimsItsJob(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1, `"max_backlog":1`)
		first := a.startFlow("")
		second := a.ok("POST"+q+"/settle", first.items(1, `"ack","then":[{"value":"second"}]`)).has("messages.*.value", "second")
		testenv.Sleep(time.Minute)
		a.ok("POST"+q+"/settle", second.items(1, `"ack","reclaim":true,"then":[{"value":"third"}]`)).has("messages.*.value", "third")
	})
}

func TestProgressLastsForOneAttempt(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		first := a.startFlow("")
		watched := make(chan reply)
		go func() {
			watched <- a.do("POST /v1/jobs/wait", `{"wait":"1m","progress":true,"jobs":[{"topic":"t","queue":"q","offset":0}]}`)
		}()
		for _, fields := range []string{`"progress":"half"`, `"visibility":"1h"`, `"progress":"` + strings.Repeat("x", 300) + `"`} {
			a.endOne(first, 0, "extend", fields)
			testenv.Sleep(time.Second)
		}
		a.endOne(first, 0, "nack", `"delay":"0s"`)
		again := a.next("first")
		a.ok("GET"+q+"/job?offset=0").has("state", "leased").has("progress", "")
		a.endOne(again, 0, "ack", `"result":"`+strings.Repeat("r", 2000)+`"`)
		lines := <-watched
		lines.body = strings.Join(strings.FieldsFunc(lines.body, func(r rune) bool { return r == '\n' }), "\n") // without the heartbeats
		lines.has("*.status.progress", "half "+strings.Repeat("x", 256)).has("*.status.result", strings.Repeat("r", 2000))
	})
}

func TestAJobsOwnAttemptsReplaceThoseOfItsQueue(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.createQueueOfNewTopic(`"backoff_min":"0s"`)
		a.ok("POST /v1/topics/t/messages?max_attempts=1", "once")
		a.ok("POST /v1/topics/t/publish", `{"text":"thrice","max_attempts":3}`)
		a.ok("POST /v1/topics/t/batch", `{"value":"queue's"}`+"\n"+`{"value":"six","max_attempts":6}`)
		a.ok("POST /v1/transactions", `{"messages":[{"topic":"t","value":"lost","max_attempts":1}]}`)
		first := a.ok("POST" + q + "/receive?max=5&visibility=1s")
		for i := range 4 {
			a.endOne(first, i, "nack")
		}
		testenv.Sleep(2 * time.Second)
		a.receiveAll(2+4+5, "nack")
		for offset, attempts := range []string{"1", "3", "5", "6", "1"} {
			a.ok(fmt.Sprint("GET", q, "/job?offset=", offset)).has("state", "dead").has("attempts", attempts)
		}
	})
}

func (a *api) createQueueOfNewTopic(settings string) {
	a.topic("t", 1)
	a.createQueue("t", "q", settings)
}

func TestAConsumerStoresALargeResultButNoSuccessor(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		_, err := s.admin.PutUser(t.Context(), "worker", access.UserChange{New: true, Roles: new(access.RoleConsumer), Password: new(password)})
		require.NoError(t, err)
		root, worker := s.as("root", password), s.as("worker", password)
		root.topic("t", 1)
		first := root.startFlow("")
		worker.do("POST"+q+"/ack", first.receipts(`"then":[{"value":"a"}]`)).problem(403, "DENIED", "write")
		worker.do("POST"+q+"/ack", first.receipts(`"batch":{"callback":{"value":"a"}}`)).problem(403, "DENIED", "write")
		result := strings.Repeat("r", 300_000)
		worker.endOne(first, 0, "ack", `"result":"`+result+`"`)
		require.True(t, s.as("viewer", password).ok("GET"+q+"/job?offset=0").get("result") == result)
		s.as("app", password).do("GET"+q+"/job?offset=0").problem(403, "DENIED", "read")
	})
}

func TestTracesAndPartsExplainABatch(t *testing.T) {
	runCluster(t, func(t *testing.T, _ *clustertest.Cluster, on []*api) {
		a := on[0]
		a.endOne(a.startFlow(""), 0, "ack", batchOf(`{"value":"a"}`, `{"value":"b"}`, `{"value":"c"}`, `{"value":"d"}`))
		parts := a.next("a b c d")
		a.endOne(parts, 1, "ack")
		a.endOne(parts, 3, "ack")
		acked := "GET" + q + "/job/parts" + firstJob + "&state=acked&limit=1"
		a.ok(acked).has("parts.*.offset", "2").has("next", "2").has("total", "4")
		a.ok(acked+"&after=2").has("parts.*.offset", "4")

		a.ok("GET /v1/topics/t/trace?partition=0&offset=1").has("events.0.parent", "t/0@0").has("events.0.reason", "returned by t/0@0, only for queue q")
		trace := a.ok("GET /v1/topics/t/trace"+firstJob).has("jobs.0.parts.ended", "2")
		require.Contains(t, trace.get("events.*.reason"), "batch of 4 parts")
		a.ok("POST"+q+"/job/cancel", `{"partition":0,"offset":0}`)
		a.ok("GET /v1/topics/t/trace"+firstJob).has("jobs.0.parts.cancelled", "true")
	})
}

func TestALargeResultThatCannotBeStoredIsTooLarge(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.endOne(a.startFlow(""), 0, "ack", batchOf(`{"value":"a"}`, `{"value":"b"}`))
		parts, result := a.next("a b"), `"result":"`+strings.Repeat("r", 1001)+`"`
		a.do("POST"+q+"/ack", parts.receipts(result)).problem(413, "TOO_LARGE", "one receipt")
		a.do("POST"+q+"/ack", parts.receipts(batchOf())).problem(400, "BAD_REQUEST", "one receipt")
		a.endOne(parts, 0, "dead")
		const letters = "POST /v1/topics/t.dlq/queues/dead-letters"
		testenv.Sleep(time.Second)
		letter := a.ok(letters + "/receive?wait=1m")
		a.do(letters+"/ack", letter.receipts(result)).problem(413, "TOO_LARGE", "dead letter")
		a.ok(letters+"/settle", letter.items(0, `"ack",`+result)).has("results.0.ok", "true")
	})
}

func TestARedrivenCallbackReadsOnlyItsOwnParts(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.topic("far", 1)
		a.createQueue("far", "q", "")
		a.fill("far", 3) // other jobs, at the offsets of the batch
		a.endOne(a.startFlow(""), 0, "ack", batchOf(`{"value":"part"}`))
		a.endOne(a.next("part"), 0, "ack", `"result":"own"`)
		redrive := func(query string) {
			a.endOne(a.next("callback"), 0, "dead")
			testenv.Sleep(time.Second)
			a.ok("POST /v1/topics/t/dead-letters/redrive" + query)
		}
		redrive("?all=true")
		a.ok("GET"+q+"/job/parts?offset=3").has("parts.*.result", "own")
		redrive("?all=true&into=far")
		a.do("GET /v1/topics/far/queues/q/job/parts?offset=3").problem(404, "UNKNOWN_JOB", "t/0@0")
	})
}

func TestARedriveSkipsTheStepsOfACancelledFlow(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.endOne(a.startFlow(""), 0, "ack", `"then":[{"value":"a"}]`)
		a.endOne(a.next("a"), 0, "dead")
		testenv.Sleep(time.Second)
		a.ok("POST"+q+"/job/cancel", `{"partition":0,"offset":0}`).has("state", "cancelled")
		a.ok("GET"+q+"/job/flow?offset=0").has("steps.1.flow_cancelled", "true")
		a.ok("GET /v1/topics/t/dead-letters").has("dead_letters.0.flow_cancelled", "true")
		a.ok("POST /v1/topics/t/dead-letters/redrive?all=true").has("moved", "0").has("cancelled", "1")
	})
}

// keyOf returns a key of one of the six partitions of runCluster.
func keyOf(partition uint32) (key string) {
	for i := 0; key == "" || protocol.KeyHashMurmur2.Partition([]byte(key), 6) != partition; i++ {
		key = fmt.Sprint(i)
	}
	return key
}

func TestASlowSuccessorDelaysNoOtherItemOfItsSettle(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		a := on[0]
		a.endOne(a.startFlow(""), 0, "ack", `"then":[{"value":"a"},{"value":"b"}]`)
		body := a.next("a b").items(0, `"ack","then":[{"value":"far","key":"`+keyOf(1)+`"}]`, `"ack"`)
		c.Cut(c.Nodes[0], c.Nodes[1])
		c.Cut(c.Nodes[1], c.Nodes[0])
		testenv.Sleep(2 * time.Second)
		settled := make(chan reply, 1)
		go func() { settled <- a.do("POST"+q+"/settle", body) }()
		testenv.Sleep(time.Second)
		a.ok("GET"+q+"/job?partition=0&offset=2").has("state", "acked")
		require.Empty(t, settled, "the successor has reached its partition")
		c.Heal()
		(<-settled).has("results.*.ok", "true true")
	})
}

func TestTheLargestStepsAreReplicatedAndRelayed(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		a := on[2]
		step := `{"key":"` + keyOf(1) + `","value":"` + strings.Repeat("x", 1_040_000) + `"}`
		a.endOne(a.startFlow(""), 0, "ack", `"then":[`+strings.Repeat(step+",", 11)+step+`]`)
		c.Transfer("t", 0, c.Nodes[2])
		a.ok("GET"+q+"/job"+firstJob+"&follow=true").has("state", "ready").has("partition", "1").has("offset", "11")
	})
}

func TestLeasesOfLargeJobsExpireInShortSteps(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const jobs, size = 24, 1_000_000
		var inStep, longest atomic.Int64 // bytes read since the last write, and the most of those
		a := serve(t, testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) {
			o.FS = vfs.Fault(o.FS, func(op vfs.Op) error {
				switch op.Kind {
				case vfs.OpRead:
					longest.Store(max(longest.Load(), inStep.Add(op.Size)))
				case vfs.OpWrite:
					inStep.Store(0)
				}
				return nil
			})
		}}))
		a.createQueueOfNewTopic(`"backoff_min":"1h","backoff_max":"1h"`)
		var receipts []string
		for range jobs {
			a.ok("POST /v1/topics/t/messages", strings.Repeat("x", size))
			receipts = append(receipts, a.ok("POST"+q+"/receive?visibility=1h").get("messages.0.receipt"))
		}
		a.ok("POST"+q+"/extend", `{"visibility":"1s","receipts":["`+strings.Join(receipts, `","`)+`"]}`) // one deadline for all
		longest.Store(0)
		testenv.Sleep(10 * time.Second)
		require.Greater(t, longest.Load(), int64(4*size), "the leases did not expire together")
		require.Less(t, longest.Load(), int64(jobs*size/2))
		for offset := range jobs {
			a.ok(fmt.Sprint("GET", q, "/job?offset=", offset)).has("state", "retrying")
		}
	})
}

func TestALimitRefusesOnlyItsItemAndLeavesItLeased(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.ok("POST /v1/topics", `{"name":"full","settings":{"partitions":1,"max_backlog":1}}`)
		a.createQueue("full", "q", "")
		a.ok("POST /v1/topics/full/messages", "fills")
		first := a.startFlow("")
		a.ok("POST /v1/topics/t/messages", "second")
		second := a.next("second")

		const then = `"then":[{"value":"next","topic":"full"}]`
		a.do("POST"+q+"/ack", first.receipts(then)).has("status", "429").has("setting", "max_backlog").has("results.0.setting", "max_backlog")
		items := fmt.Sprintf(`{"items":[{"receipt":%q,"action":"ack",%s},{"receipt":%q,"action":"ack","then":[{"value":"third"}]}]}`,
			first.get("messages.0.receipt"), then, second.get("messages.0.receipt"))
		a.do("POST"+q+"/settle", items).has("results.*.ok", "false true").has("results.0.error.setting", "max_backlog")
		a.endOne(first, 0, "snooze", `"delay":"1m"`)
		a.next("third")
	})
}

func TestCancellingAFlowReportsSuccessorsWithoutRights(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		_, err := s.admin.PutUser(t.Context(), "worker", access.UserChange{New: true, Password: new(password)})
		require.NoError(t, err)
		root, worker := s.as("root", password), s.as("worker", password)
		grant := func(topic, queue string) {
			const rights = 1<<protocol.RightRead | 1<<protocol.RightDescribe
			require.NoError(t, s.admin.PutRule(t.Context(), access.Rule{Name: "worker", Resource: access.ResourceTopic, Pattern: topic, Rights: rights}))
			require.NoError(t, s.admin.PutRule(t.Context(), access.Rule{Name: "worker", Resource: access.ResourceGroup, Pattern: queue, Rights: access.AllRights}))
		}
		root.topic("t", 1)
		root.createQueue("mail", "sender", "")
		root.endOne(root.startFlow(""), 0, "ack", `"then":[{"value":"side","topic":"mail"},{"value":"next"}]`)
		root.ok("GET"+q+"/job/flow"+firstJob).has("steps.0.also.*.queue", "sender").has("steps.0.also.*.state", "ready")

		grant("t", "q")
		worker.ok("GET"+q+"/job/flow"+firstJob).has("steps.0.also_total", "1").has("steps.0.also", "")
		worker.ok("POST"+q+"/job/cancel", `{"partition":0,"offset":0}`).has("state", "cancelled").
			has("error", "cancelled by worker; successors may still run in mail, where rights or queues are missing")
		root.ok("GET"+q+"/job/flow"+firstJob).has("steps.0.also.*.state", "ready")
		grant("mail", "sender")
		worker.ok("POST"+q+"/job/cancel", `{"partition":0,"offset":0}`).has("state", "cancelled").has("error", "cancelled by worker")
		worker.ok("GET"+q+"/job/flow"+firstJob).has("steps.0.also.*.state", "cancelled")
	})
}

func TestInvalidLimitsInHeadersAreRefused(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		first := a.startFlow("")
		for name, values := range map[string][]string{
			"x-max-attempts": {"0", "65536", "many", ""},
			"x-timeout-ms":   {"0", "2147483648", "5s", "-1"},
		} {
			for _, value := range values {
				refused := func(request, body string) { a.do(request, body).problem(400, "BAD_REQUEST", name) }
				headers := fmt.Sprintf(`"headers":{%q:%q}`, name, value)
				refused("POST /v1/topics/t/messages?header="+name+":"+value, "a")
				refused("POST /v1/topics/t/publish", `{"text":"a",`+headers+`}`)
				refused("POST /v1/transactions", `{"messages":[{"topic":"t","value":"a",`+headers+`}]}`)
				refused("POST"+q+"/ack", first.receipts(`"then":[{"value":"a",`+headers+`}]`))
				refused("PUT /v1/topics/t/cron/s", `{"cron":"0 9 * * *",`+headers+`}`)
				a.lines().do("POST /v1/topics/t/messages", `{"value":"a",`+headers+`}`).problem(400, "BAD_REQUEST", name)
				a.do(postBatch, `{"value":"a",`+headers+`}`).has("results.0.error.code", "BAD_REQUEST")
			}
		}
		a.ok("POST /v1/topics/t/messages?header=x-max-attempts:65535&header=x-timeout-ms:2147483647", "a")
	})
}
