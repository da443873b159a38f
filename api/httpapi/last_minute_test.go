package httpapi_test

import (
	"fmt"
	"maps"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// requireBalanced checks that the totals of a queue's last minute add up, and agree with its other figures.
func requireBalanced(t *testing.T, q activity.Queue) {
	t.Helper()
	m := q.LastMinute
	require.Equal(t, m.Jobs.Now+m.Jobs.Removed, m.Jobs.Before+m.Jobs.Added, "jobs: %+v", m.Jobs)
	require.Equal(t, m.Leases.Now+m.Leases.Removed, m.Leases.Before+m.Leases.Added, "leases: %+v", m.Leases)
	require.Equal(t, q.Ready+q.Leased+q.Retrying, m.Jobs.Now)
	require.Equal(t, q.Leased, m.Leases.Now)
	require.Equal(t, q.Measured, m.Partitions)
}

// lastMinute returns the lines of the queue's account that are not 0.
func (a *api) lastMinute() map[string]uint64 {
	a.t.Helper()
	got, lines := a.activity(), map[string]uint64{}
	requireBalanced(a.t, got)
	for _, section := range got.LastMinute.Sections {
		for _, line := range section.Lines {
			if line.Count > 0 {
				lines[section.Name+"."+line.Name] = line.Count
			}
		}
	}
	return lines
}

func TestLastMinuteCountsACallbackThatWaits(t *testing.T) {
	runCluster(t, func(t *testing.T, _ *clustertest.Cluster, on []*api) {
		a := on[0]
		a.endOne(a.startFlow(""), 0, "ack", batchOf(`{"value":"a"}`, `{"value":"b"}`))
		parts := a.next("a b")
		a.endOne(parts, 0, "ack")
		require.Equal(t, map[string]uint64{"entered.stored": 3, "left.acked": 2, "deliveries.acked": 2, "backlog.leased": 1, "upcoming.callbacks": 1}, a.lastMinute())
		require.Contains(t, a.activity().Diagnosis, "1 callback waits for the parts of its batch")

		a.endOne(parts, 1, "ack")
		a.endOne(a.next("callback"), 0, "ack", batchOf(`{"value":"c"}`))
		require.EqualValues(t, 1, a.lastMinute()["upcoming.callbacks"])
		a.ok("POST"+q+"/job/cancel", `{"partition":0,"offset":0}`).has("state", "cancelled")
		require.Equal(t, map[string]uint64{"entered.stored": 5, "left.acked": 4, "deliveries.acked": 4, "left.cancelled": 1}, a.lastMinute())
	})
}

func TestLastMinuteCountsWhatClientsDidOnEveryNode(t *testing.T) {
	runCluster(t, func(t *testing.T, _ *clustertest.Cluster, on []*api) {
		a := on[0]
		a.createQueue("t", "q", `"backoff_min":"1h","backoff_max":"1h"`)
		settle := func(n int, action string, fields ...string) {
			for range n {
				a.ok("POST"+q+"/"+action, a.ok("POST"+q+"/receive?wait=5s").receipts(fields...))
			}
		}
		a.fill("t", 40)
		settle(7, "ack")
		settle(6, "nack")
		testenv.Sleep(activity.Interval)
		settle(5, "dead")
		settle(4, "release")
		settle(3, "snooze", `"delay":"1h"`)
		a.ok("POST" + q + "/receive?wait=5s&visibility=1s")
		a.ok("POST" + q + "/receive?wait=5s&visibility=1h")
		for range 3 {
			on[1].with("Idempotency-Key", "once").ok("POST /v1/topics/t/messages", "job")
		}
		on[2].ok("POST /v1/topics/t/messages?delay=1s", "job")
		on[2].ok("POST /v1/topics/t/messages?delay=72h", "job")
		on[1].with("Idempotency-Key", "once").do("POST /v1/topics/t/messages", "another job")
		testenv.Sleep(activity.Interval + time.Second)

		now := map[string]uint64{"backlog.worker": 19, "backlog.leased": 1, "backlog.retry": 7, "backlog.snoozed": 3, "upcoming.delayed_batches": 1}
		want := map[string]uint64{
			"entered.stored": 41, "entered.due": 1, "not_entered.delayed": 2, "not_entered.duplicate": 2, "not_entered.refused": 1,
			"deliveries.acked": 7, "deliveries.failed": 6, "deliveries.died": 5, "deliveries.released": 4, "deliveries.snoozed": 3, "deliveries.lease_lost": 1,
			"left.acked": 7, "left.dead": 5,
		}
		maps.Copy(want, now)
		for _, node := range on {
			require.Equal(t, want, node.lastMinute())
		}
		for range 7 { // the balances hold while the events leave the window
			testenv.Sleep(activity.Interval)
			a.lastMinute()
		}
		require.Equal(t, now, a.lastMinute())

		a.ok("POST" + q + "/purge")
		require.Equal(t, map[string]uint64{"left.purged": 30, "deliveries.revoked": 1, "upcoming.delayed_batches": 1}, a.lastMinute())
	})
}

func TestLastMinuteSaysWhyJobsWaitAndHowTheyLeave(t *testing.T) {
	for name, test := range map[string]struct {
		settings string
		stage    func(s scene)
		want     map[string]uint64
	}{
		"paused": {"", func(s scene) {
			s.fill("t", 2)
			s.ok("POST" + q + "/pause")
		}, map[string]uint64{"entered.stored": 2, "backlog.paused": 2}},
		"key": {`"ordered":"yes"`, func(s scene) {
			for range 3 {
				s.publish("k", "hangs")
			}
			s.workers(2, 0)
		}, map[string]uint64{"entered.stored": 3, "backlog.leased": 1, "backlog.key": 2}},
		"rate": {`"rate":"1/h"`, func(s scene) {
			s.fill("t", 3)
			s.workers(1, 0)
		}, map[string]uint64{"entered.stored": 3, "deliveries.acked": 1, "left.acked": 1, "backlog.rate": 2}},
		"quiet": {`"latest":true,"quiet":"1m"`, func(s scene) {
			for range 3 {
				s.publish("k", "job")
			}
			s.workers(1, 0)
		}, map[string]uint64{"entered.stored": 3, "left.replaced": 2, "backlog.quiet": 1}},
		"cancelled": {"", func(s scene) {
			s.ok("POST"+q+"/job/cancel", "{"+s.fill("t", 1).jobs()[0]+"}")
		}, map[string]uint64{"entered.stored": 1, "left.cancelled": 1}},
		"expired": {"", func(s scene) {
			s.ok("POST /v1/topics/t/messages?ttl=1s", "job")
		}, map[string]uint64{"entered.stored": 1, "left.expired": 1}},
		"trimmed": {"", func(s scene) {
			s.fill("t", 3)
			s.ok("POST" + q + "/receive")
			s.fill("t", 1)
			s.ok("POST /v1/topics/t/trim", `{"before":"end"}`)
		}, map[string]uint64{"entered.stored": 4, "left.removed": 4, "deliveries.revoked": 1}},
		"scheduled": {"", func(s scene) {
			s.ok("PUT /v1/topics/t/cron/s", `{"every":"10s","value":"job"}`)
		}, map[string]uint64{"entered.scheduled": 1, "backlog.worker": 1}},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T, a *api) {
				a.topic("t", 1)
				a.createQueue("t", "q", test.settings)
				test.stage(scene{a, a.broker.Client()})
				testenv.Sleep(15 * time.Second)
				require.Equal(t, test.want, a.lastMinute())
			})
		})
	}
}

func TestIncidentsWithoutFailuresAreNamed(t *testing.T) {
	for _, incident := range []incident{
		{"every result is dropped", "", func(s scene) {
			s.every(time.Second, func(i int) { s.publish(fmt.Sprint("k", i), "oversized") })
			s.workers(1, 0)
		}, 12, activity.Unusual, `^In the last minute, 13 results were dropped \(100%, for example that of job t/\d@\d+: "too large"\)\.$`},
		{"every job is delayed by days", "", func(s scene) {
			s.every(time.Second, func(int) { s.ok("POST /v1/topics/t/messages?delay=72h", "job") })
		}, 12, activity.Healthy,
			`^No job has entered the queue; in the last minute, 13 publishes were delayed \(100%\); 13 delayed publishes are not due yet \(none within 3 days\)\.$`},
		{"every publish repeats one ID", "", func(s scene) {
			s.every(time.Second, func(int) { s.with("Idempotency-Key", "same").ok("POST /v1/topics/t/messages", "job") })
			s.workers(1, 0)
		}, 72, activity.Unusual, `^In the last minute, 5\d publishes were duplicates \(100%\)\.$`},
		{"one job is released every second beside other work", "", func(s scene) {
			s.publish("k0", "circles")
			s.traffic(1000)
			s.workers(2, 0)
		}, 22, activity.Unusual, `^In the last minute, 2\d deliveries were released \(3\d%\)\.$`},
		{"a few jobs snooze forever beside other work", "", func(s scene) {
			for i := range 8 {
				s.publish(fmt.Sprint("k", i), "naps")
			}
			s.traffic(1000)
			s.workers(2, 0)
		}, 22, activity.Unusual, `^In the last minute, 40 deliveries were snoozed \(4\d%\); 8 jobs are snoozed\.$`},
		{"a schedule is blocked", "", func(s scene) {
			s.ok("PUT /v1/topics/t/cron/s", `{"every":"1s","value":"job"}`)
			s.ok("PATCH /v1/topics/t", `{"settings":{"max_backlog":"1"}}`)
		}, 72, activity.NoWorker, `1 schedule is blocked \(see millrace cron ls\)\.$`},
		{"one job is long", "", func(s scene) {
			s.publish("k0", "hangs")
			s.traffic(1000)
			s.workers(2, 0)
		}, 42, activity.Healthy, `^Workers keep up.*; worker ".+" has held 1 job for 42 seconds, while others take at most 1 second\.$`},
	} {
		t.Run(incident.name, func(t *testing.T) {
			runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) { incident.check(t, scene{on[1], c.Client()}) })
		})
	}
}

func TestOverviewListsTopicsWithoutAReader(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		a := on[0]
		for _, topic := range []string{"forgotten", "grouped", "streamed", "empty"} {
			a.topic(topic, 3)
		}
		a.createQueue("t", "q", "")
		a.ok("POST /v1/groups/g/seek", `{"topic":"grouped","to":"start"}`)
		for _, topic := range []string{"forgotten", "grouped", "streamed", "t"} {
			a.fill(topic, 6)
		}
		for _, err := range c.Client().Read(t.Context(), "streamed", client.From(protocol.Start), client.OfPartition(0)) { // so one node sends
			require.NoError(t, err)
			break
		}
		testenv.Sleep(11 * time.Second)
		for _, node := range on {
			node.ok("GET /v1/overview").has("unread_topics.*.topic", "forgotten").has("unread_topics.*.messages", "6")
		}

		testenv.Sleep(2 * time.Minute)
		a.fill("streamed", 12) // after its reader has left
		testenv.Sleep(11 * time.Second)
		a.ok("GET /v1/overview").has("unread_topics.*.topic", "streamed forgotten")
		a.createQueue("forgotten", "q", "")
		testenv.Sleep(11 * time.Second)
		a.ok("GET /v1/overview").has("unread_topics.*.topic", "streamed")
	})
}

// The queue counts an ack before it appends the record, and is rebuilt without the ack if that fails.
func TestLastMinuteAddsUpAfterAFailedWrite(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.createQueue("t", "q", "")
		a.fill("t", 3)
		leased := a.ok("POST" + q + "/receive?visibility=1h")
		a.broker.DiskFull(true)
		a.do("POST"+q+"/ack", leased.receipts())
		a.broker.DiskFull(false)
		require.Equal(t, map[string]uint64{"backlog.worker": 2, "backlog.leased": 1}, a.lastMinute())
	})
}

// A reader that uses a follower, or one partition, is known to one node only. It still counts after the last message.
func TestOverviewOmitsATopicWhoseReaderUsedAnotherNode(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		a := on[0]
		a.topic("streamed", 3)
		a.fill("streamed", 6)
		for _, err := range c.Client().Read(t.Context(), "streamed", client.From(protocol.Start), client.OfPartition(0)) {
			require.NoError(t, err)
			break
		}
		testenv.Sleep(2 * time.Minute)
		a.ok("GET /v1/overview").has("unread_topics", "")
	})
}
