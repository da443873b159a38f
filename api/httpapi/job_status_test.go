package httpapi_test

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/httpapi"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestJobRequestsRefuseBadInput(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 2)
		a.with("Idempotency-Key", "twice").ok("POST /v1/topics/t/messages?partition=0", "a")
		a.do("GET"+q+"/job?id=twice").problem(404, "UNKNOWN_SUBSCRIPTION", "")
		r := a.ok("POST" + q + "/receive")
		a.do("POST"+q+"/snooze", r.receipts()).problem(400, "BAD_REQUEST", "required")
		a.do("POST"+q+"/snooze", r.receipts(`"delay":null`)).problem(400, "BAD_REQUEST", "delay")
		a.do("POST"+q+"/snooze", r.receipts(`"delay":"50d"`)).problem(400, "BAD_REQUEST", "delay")
		longest := strings.Repeat("é", 500)
		a.do("POST"+q+"/ack", r.receipts(`"result":"x`+strings.Repeat("é", 1<<19)+`"`)).problem(413, "TOO_LARGE", "result")
		a.ok("GET"+q+"/job?id=twice&wait=1ns").has("state", "leased").has("ended", "false")
		a.ok("POST"+q+"/ack", r.receipts(`"result":"`+longest+`"`))
		a.ok("GET /v1/topics/t/trace?partition=0&offset=0").has("jobs.*.state", "acked").has("jobs.0.result", longest)

		a.with("Idempotency-Key", "twice").ok("POST /v1/topics/t/messages?partition=1", "b")
		a.ok("GET"+q+"/job?id=twice&partition=1").has("state", "ready")
		for query, detail := range map[string]string{"id=twice": "partitions 0, 1", "": "exactly one", "id=a&offset=0": "exactly one", "offset=0": "partition", "id=a&wait=6m": "wait"} {
			a.do("GET"+q+"/job?"+query).problem(400, "BAD_REQUEST", detail)
		}
		a.do("PATCH"+q, `{"settings":{"rate":5}}`).problem(400, "BAD_REQUEST", "5/s")
		a.ok("PATCH"+q, `{"settings":{"rate":"100/min"}}`).has("settings.rate", "100/m")
		a.ok("PATCH"+q, `{"settings":{"max_attempts":2}}`).has("settings.rate", "100/m")
	})
}

func TestAnIDChoosesAmongTheJobsOfATicketAfterItIsForgotten(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 2)
		a.createQueue("t", "q", "")
		p, err := a.broker.Client().NewProducer(client.ShareTickets(), client.Linger(time.Second))
		require.NoError(t, err)
		due := time.Now().Add(11 * time.Minute)
		for _, id := range []string{"a", "b"} {
			require.NoError(t, p.Async(client.Message{Topic: "t", Partition: client.Partition(1), ID: id, DeliverAt: due}, nil))
		}
		require.NoError(t, p.Close(t.Context()))
		job := "GET" + q + "/job?ticket=" + a.ok("GET"+q+"/job?id=b").get("ticket")
		testenv.Sleep(12 * time.Minute)
		a.receiveAll(2, "ack")
		a.do("GET"+q+"/job?id=b").problem(404, "UNKNOWN_JOB", "")
		a.ok(job+"&partition=1&id=b").has("offset", "1")
		a.ok(job+"&partition=1").has("offset", "0")
		a.do(job+"&partition=1&id=c").problem(404, "UNKNOWN_JOB", "")
		a.do(job+"&id=b").problem(400, "BAD_REQUEST", "partition")
	})
}

func TestJobsThatAQueueNeverGotAreUnknown(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.fill("t", 1)
		a.ok("POST /v1/topics/t/queues", `{"name":"late","from":"end"}`)
		a.do("GET /v1/topics/t/queues/late/job?offset=0").problem(404, "UNKNOWN_JOB", "starts at 1")
		a.receiveAll(1, "dead")
		testenv.Sleep(time.Second)
		a.ok("POST /v1/topics/t/dead-letters/redrive", `{"all":true,"only_failed":true}`)
		a.do("GET /v1/topics/t/queues/late/job?offset=1").problem(404, "UNKNOWN_JOB", "another queue")
		a.ok("POST" + q + "/purge")
		a.ok("GET"+q+"/job?offset=1").has("state", "expired").has("error", "purged")
	})
}

func TestAWaitShowsNoResultAfterItsRightHasEnded(t *testing.T) {
	for name, begin := range map[string]func(secured) (waiter *api, end func()){
		"a logout": func(s secured) (*api, func()) {
			cookie := s.ok("POST /v1/login", `{"user":"viewer","password":"`+password+`"}`).Cookies()[0]
			a := s.with("Cookie", cookie.Name+"="+cookie.Value)
			return a, func() { a.ok("POST /v1/logout") }
		},
		"a deleted token": func(s secured) (*api, func()) {
			token, id, err := s.admin.NewToken(s.t.Context(), "viewer", time.Time{})
			require.NoError(s.t, err)
			return s.with("Authorization", "Bearer "+token), func() { require.NoError(s.t, s.admin.DeleteToken(s.t.Context(), "viewer", id)) }
		},
		"a new rule": func(s secured) (*api, func()) {
			deny := access.Rule{Name: "viewer", Resource: access.ResourceTopic, Pattern: "t", Rights: 1 << protocol.RightRead, Deny: true}
			return s.as("viewer", password), func() { require.NoError(s.t, s.admin.PutRule(s.t.Context(), deny)) }
		},
	} {
		t.Run(name, func(t *testing.T) {
			runSecured(t, func(t *testing.T, s secured) {
				root := s.as("root", password)
				root.fill("t", 1)
				leased := root.ok("POST" + q + "/receive")
				waiter, end := begin(s)
				waiter.ok("GET"+q+"/job?offset=0").has("state", "leased")
				waited := waiter.start("GET" + q + "/job?offset=0&wait=1m")
				testenv.Sleep(time.Second)
				end()
				root.ok("POST"+q+"/ack", leased.receipts(`"result":"private"`))
				answer := <-waited
				require.Contains(t, []int{401, 403}, answer.StatusCode, answer.body)
				require.NotContains(t, answer.body, "private")
			})
		})
	}
}

func TestJobOfARecreatedTopicIsUnknown(t *testing.T) {
	check := func(t *testing.T, a *api) {
		create := func() string {
			a.topic("t", 1)
			a.ok("POST" + q + "/receive")
			var sent struct {
				TopicID string `json:"topic_id"`
			}
			require.NoError(t, json.Unmarshal([]byte(a.with("Idempotency-Key", "i").ok("POST /v1/topics/t/messages", "a").body), &sent))
			a.lines().ok("POST /v1/topics/t/messages", `{"value":"b"}`).has("topic_id", sent.TopicID)
			a.ok("GET"+q+"/job?offset=0&topic_id="+sent.TopicID).has("topic_id", sent.TopicID)
			return sent.TopicID
		}
		old := create()
		a.ok("DELETE /v1/topics/t")
		create()
		for _, selector := range []string{"offset=0", "offset=0&wait=1m", "ticket=1", "id=i", "offset=0&partition=5"} {
			a.do("GET"+q+"/job?topic_id="+old+"&"+selector).problem(404, "UNKNOWN_JOB", "created again")
		}
		a.do("GET"+q+"/job?offset=0&topic_id=x").problem(400, "BAD_REQUEST", "topic_id")
		a.ok("DELETE /v1/topics/t")
	}
	run(t, check)
	testenv.Run(t, func(t *testing.T) {
		for _, n := range clustertest.Start(t, clustertest.Options{}).Nodes {
			check(t, serveWith(t, httpapi.Options{Serve: n.Server.Serve}))
		}
	})
}
