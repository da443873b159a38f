package httpapi_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

const (
	thenMail    = `"then":[{"value":"next","topic":"mail"}]`
	mailIsFull  = `; a settlement was last refused \d+ seconds? ago with THROTTLED \(max_backlog\): "the backlog of mail/0 is full`
	noneFinish  = `^The queue has \d+ jobs?, and none has finished for .*`
	stallNotice = `queue "q" of topic t is stalled: no job has finished since a settlement was refused with THROTTLED (max_backlog)`
)

// fillMail creates a topic that is full, and that nobody drains.
func (a *api) fillMail() {
	a.topic("mail", 1, `"max_backlog":1`)
	a.fill("mail", 1)
}

// repeatAck leases one job, and then only repeats its ack.
func (s scene) repeatAck(fields ...string) {
	body := s.ok("POST" + q + "/receive?wait=5s&consumer=w").receipts(fields...)
	s.every(2*time.Second, func(int) { s.do("POST"+q+"/ack", body) })
}

// snoozeRefused leases one job, and snoozes it for an hour after its ack was refused.
func (s scene) snoozeRefused() {
	leased := s.ok("POST" + q + "/receive?wait=5s")
	s.do("POST"+q+"/ack", leased.receipts(thenMail)).has("code", "THROTTLED")
	s.ok("POST"+q+"/snooze", leased.receipts(`"delay":"1h"`))
}

func (a *api) notices() string { return a.ok("GET /v1/health").get("notices.*") }

func TestQueuesWithoutProgressAreDiagnosed(t *testing.T) {
	ackSome := func(s scene) { s.ok("POST"+q+"/ack", s.ok("POST"+q+"/receive?max=20").receipts()) }
	for _, incident := range []incident{
		{"a Go worker is refused after some acks", "", func(s scene) {
			ackSome(s)
			queue, err := s.client.Queue("t", "q")
			require.NoError(s.t, err)
			background(s.t, func(running context.Context) {
				assert.NoError(s.t, queue.Work(running, 1, func(_ context.Context, d *client.Delivery) error {
					return d.Then(running, client.Message{Topic: "mail"})
				}))
			})
		}, 22, activity.Stalled, noneFinish + mailIsFull},
		{"the only job was snoozed minutes ago", "", func(s scene) {
			s.ok("POST" + q + "/purge")
			s.fill("t", 1)
			s.snoozeRefused()
			s.workers(1, 0)
		}, 100, activity.Stalled, noneFinish + mailIsFull},
		{"the refused worker has left", "", scene.snoozeRefused, 42, activity.NoWorker, `^No worker.*` + mailIsFull},
		{"other jobs keep up", "", func(s scene) {
			s.repeatAck(thenMail)
			s.traffic(1000)
			s.workers(1, 0)
		}, 22, activity.Unusual, `^Workers keep up.*` + mailIsFull},
		{"other jobs drain", "", func(s scene) {
			s.repeatAck(thenMail)
			s.workers(1, time.Second)
		}, 22, activity.Draining, `^The backlog has shrunk to \d+ jobs` + mailIsFull},
		{"the API refuses an ack", `"visibility":"2s"`, func(s scene) {
			s.repeatAck(`"then":[{"value":"next","topic":"missing"}]`)
		}, 42, activity.Stalled, noneFinish + `with UNKNOWN_TOPIC\.$`},
		{"the API refuses an item", "", func(s scene) {
			s.do("POST"+q+"/settle", `{"items":[{"action":"ack"}]}`)
		}, 22, activity.Stalled, noneFinish + `with BAD_REQUEST\.$`},
		{"the disk is full", "", func(s scene) {
			leased := s.ok("POST" + q + "/receive")
			s.broker.DiskFull(true)
			s.t.Cleanup(func() { s.broker.DiskFull(false) })
			s.every(2*time.Second, func(int) { s.do("POST"+q+"/ack", leased.receipts(`"then":[{"value":"next"}]`)) })
		}, 22, activity.Stalled, noneFinish + `a settlement was last refused .* with NO_SPACE`},
		{"the disk refuses a plain ack over TCP", "", func(s scene) {
			s.ok("POST" + q + "/purge")
			s.fill("t", 1)
			s.workers(1, 2*time.Second)
			testenv.Sleep(time.Second)
			s.broker.DiskFull(true)
			s.t.Cleanup(func() { s.broker.DiskFull(false) })
		}, 22, activity.Stalled, noneFinish + `with NO_SPACE`},
		{"no lease can be written", "", func(s scene) {
			s.broker.DiskFull(true)
			s.t.Cleanup(func() { s.broker.DiskFull(false) })
			s.every(2*time.Second, func(int) { s.do("POST" + q + "/receive") })
		}, 42, activity.Stalled, noneFinish + `a delivery was last refused .* with NO_SPACE`},
		{"a dead letter cannot be stored", "", func(s scene) {
			s.topic("t"+protocol.DeadLetterSuffix, 1)
			testenv.Sleep(time.Second)
			s.broker.FailSync()
			s.do("POST /v1/topics/t"+protocol.DeadLetterSuffix+"/messages", "letter")
			s.publish("k0", "dies")
			s.workers(1, 0)
		}, 32, activity.Dying, `accepts no letters; a dead letter was last refused .* with (STORAGE_FAILED|READ_ONLY)`},
		{"a worker hangs after some acks", "", func(s scene) {
			ackSome(s)
			s.workers(1, time.Hour)
		}, 22, activity.Behind, `jobs wait, and workers have finished none for 22 seconds`},
		{"a worker releases every job", "", func(s scene) {
			work(s.t, s.client, "w", 1, 3*time.Second, client.Release(nil))
		}, 52, activity.Stalled, `jobs wait, and workers finish none`},
	} {
		t.Run(incident.name, func(t *testing.T) {
			run(t, func(t *testing.T, a *api) {
				a.topic("t", 3)
				a.fillMail()
				a.fill("t", 60)
				incident.check(t, scene{a, a.broker.Client()})
				require.Nil(t, a.activity().Drain)
				require.Equal(t, strings.HasPrefix(incident.sentence, noneFinish), strings.Contains(a.notices(), "is stalled"))
			})
		})
	}
}

func TestEveryNodeReportsAStallUntilItEnds(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		s := scene{on[1], c.Client()} // the first node leads the job's partition
		s.fillMail()
		s.createQueue("mail", "q", "")
		s.createQueue("t", "q", `"visibility":"2s"`)
		s.ok("POST /v1/topics/t/messages?partition=0", "job")
		s.repeatAck(thenMail)
		testenv.Sleep(45 * time.Second)
		for _, a := range on {
			got := a.ok("GET"+q+"/activity").has("state", "stalled").has("workers.*.state", "polling")
			got.has("refusal.setting", "max_backlog")
			require.Regexp(t, noneFinish+mailIsFull, got.get("diagnosis"))
			require.Contains(t, a.notices(), stallNotice)
			a.ok("GET /v1/stats").has("counters.queues_stalled_by_refusals", "1")
		}
		s.ok("POST /v1/topics/mail/queues/q/purge")
		s.workers(1, 0)
		testenv.Sleep(activity.Interval)
		for _, a := range on {
			a.ok("GET"+q+"/activity").has("refusal.stalls", "false").has("refusal.code", "THROTTLED") // a lost lease is no refusal
			require.Contains(t, a.diagnosisOfQueue(), "leases expire while settlements are refused")
			require.NotContains(t, a.notices(), "stalled")
		}
	})
}

func TestRefusedSettlementsRespectRights(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		root, app := s.as("root", password), s.as("app", password)
		root.topic("t", 1)
		root.fillMail()
		root.createQueue("mail", "q", "")
		leased := root.startFlow("")
		app.do("POST"+q+"/ack", leased.receipts()).has("code", "DENIED")
		require.Nil(t, root.activity().Refusal, "only a worker of the queue can change its diagnosis")

		const read = 1<<protocol.RightRead | 1<<protocol.RightDescribe
		for _, user := range []string{"app", "viewer"} {
			require.NoError(t, s.admin.PutRule(t.Context(), access.Rule{Name: user, Resource: access.ResourceTopic, Pattern: "t", Rights: read}))
			require.NoError(t, s.admin.PutRule(t.Context(), access.Rule{Name: user, Resource: access.ResourceGroup, Pattern: "q", Rights: read}))
		}
		s.as("viewer", password).do("POST"+q+"/ack", leased.receipts(`"then":[{"value":"next"}]`))
		require.Regexp(t, `settlement was last refused .* DENIED: ".*needs the right write`, root.diagnosisOfQueue())

		root.do("POST"+q+"/ack", leased.receipts(thenMail))
		require.Regexp(t, mailIsFull, root.diagnosisOfQueue())
		require.Regexp(t, `with THROTTLED \(max_backlog\)\.$`, app.diagnosisOfQueue())
		require.Contains(t, root.ok("GET /v1/topics/mail/queues/q/activity").body, "in a transaction (max_backlog)")

		root.ok("PUT /v1/topics/mail/schema", `{"schema":{"required":["secret"]}}`)
		root.do("POST"+q+"/ack", leased.receipts(`"then":[{"value":"{}","topic":"mail"}]`))
		require.Regexp(t, `with SCHEMA_VIOLATION\.$`, app.diagnosisOfQueue())

		for range 20 { // twice the user's quota
			app.do("POST"+q+"/ack", leased.receipts(thenMail))
		}
		require.Contains(t, app.activity().Refusal.Setting, "messages")
	})
}
