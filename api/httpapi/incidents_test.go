package httpapi_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/httpapi"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// scene stages an incident in the topic t, with the queue q or the group g.
type scene struct {
	*api
	client *client.Client
}

// every runs step at intervals until the test ends.
func (s scene) every(interval time.Duration, step func(i int)) {
	background(s.t, func(ctx context.Context) {
		for i := 0; ctx.Err() == nil; i++ {
			step(i)
			_ = concurrent.Sleep(ctx, interval) // the loop checks the context
		}
	})
}

func (s scene) publish(key, value string) { s.ok("POST /v1/topics/t/messages?key="+key, value) }

// traffic publishes two jobs a second, with so many different keys.
func (s scene) traffic(keys int) {
	s.every(500*time.Millisecond, func(i int) { s.publish(fmt.Sprint("k", i%keys), "job") })
}

// everyFifth publishes two jobs a second, of which every fifth has that value.
func (s scene) everyFifth(value string) {
	s.every(500*time.Millisecond, func(i int) { s.publish(fmt.Sprint("k", i), []string{"job", "job", "job", "job", value}[i%5]) })
}

// commitAll commits the end of each partition for the group, without joining it.
func (s scene) commitAll() {
	ctx := context.WithoutCancel(s.t.Context())
	topic, err := s.client.DescribeTopic(ctx, "t")
	assert.NoError(s.t, err)
	ends := map[uint32]uint64{}
	for n, p := range topic.Partitions {
		ends[uint32(n)] = p.End
	}
	assert.NoError(s.t, s.client.CommitGroup(ctx, "g", "t", ends))
}

// poller is an HTTP worker that settles one job a second with a verb.
func (s scene) poller(name, verb string, fields ...string) {
	s.every(time.Second, func(int) {
		if r := s.ok("POST" + q + "/receive?consumer=" + name); r.get("messages.*.offset") != "" {
			s.ok("POST"+q+"/"+verb, r.receipts(fields...))
		}
	})
}

// workers run jobs for some time, and treat them as their values say.
func (s scene) workers(n int, takes time.Duration) {
	queue, err := s.client.Queue("t", "q")
	require.NoError(s.t, err)
	background(s.t, func(running context.Context) {
		assert.NoError(s.t, queue.Work(running, n, func(_ context.Context, d *client.Delivery) error {
			switch string(d.Value) {
			case "fails":
				return errors.New("no such\naccount")
			case "dies":
				return d.Dead(running, "unknown currency")
			case "flaky":
				if d.Attempt == 1 {
					return errors.New("timeout")
				}
			case "slow":
				_ = concurrent.Sleep(running, 35*time.Second) // the test has ended
			case "oversized":
				return d.AckWithoutResult(running, "too large")
			case "circles":
				_ = concurrent.Sleep(running, time.Second) // the test has ended
				return client.Release(nil)
			case "naps":
				return client.Snooze(5*time.Second, nil)
			case "snoozes":
				return client.Snooze(time.Hour, nil)
			case "hangs":
				<-running.Done()
			}
			_ = concurrent.Sleep(running, takes) // the test has ended
			return nil
		}))
	})
}

// throttledWorkers call a provider that takes 300 ms to answer, and snooze a job unless it accepts the call.
func (s scene) throttledWorkers(n int, snooze time.Duration, accepts func(call int64) bool) {
	queue, err := s.client.Queue("t", "q")
	require.NoError(s.t, err)
	var calls atomic.Int64
	background(s.t, func(running context.Context) {
		assert.NoError(s.t, queue.Work(running, n, func(context.Context, *client.Delivery) error {
			_ = concurrent.Sleep(running, 300*time.Millisecond) // the test has ended
			if accepts(calls.Add(1)) {
				return nil
			}
			return client.Snooze(snooze, nil)
		}))
	})
}

// member reads the topic in the group g.
func (s scene) member(takes time.Duration) (stop func()) {
	g, err := s.client.JoinGroup("g", []string{"t"})
	require.NoError(s.t, err)
	return background(s.t, func(running context.Context) {
		for batch, err := range g.Batches(running) {
			if err != nil {
				return
			}
			for r := range batch.Records() {
				if concurrent.Sleep(running, takes) != nil || g.Commit(running, "t", batch.Partition(), r.Offset+1) != nil {
					return
				}
			}
		}
	})
}

// ofGroup replaces the settings in an incident of a consumer group.
const ofGroup = "group"

type incident struct {
	name, settings string
	stage          func(scene)
	seconds        int
	state          activity.State
	sentence       string
}

func (incident incident) check(t *testing.T, s scene) {
	path, list := "/v1/groups/g", "groups"
	if incident.settings != ofGroup {
		path, list = "/v1/topics/t/queues/q", "queues"
		s.createQueue("t", "q", incident.settings)
	}
	incident.stage(s)
	testenv.Sleep(time.Duration(incident.seconds)*time.Second + 250*time.Millisecond)
	overview := s.ok("GET /v1/overview") // first, because other requests apply expiry
	got := s.ok("GET " + path + "/activity")
	require.Regexp(t, incident.sentence, got.get("diagnosis"))
	got.has("state", string(incident.state))
	if incident.settings != ofGroup {
		requireBalanced(t, s.activity())
	}
	if incident.state.NeedsAttention() {
		overview.has(list+".*.state", string(incident.state))
	} else {
		overview.has(list+".*.state", "")
	}
	require.Contains(t, s.fields("GET /v1/"+list+"?activity=true", list+".*.activity.state"), string(incident.state))
}

func TestIncidentsAreDiagnosed(t *testing.T) {
	const (
		patient = `"max_attempts":0,"backoff_min":"10s","backoff_max":"10s"`
		ordered = `"ordered":"yes"`
	)
	ttl := func(s scene) { s.ok("PATCH /v1/topics/t", `{"settings":{"ttl":"3s"}}`) }
	for _, incident := range []incident{
		{"jobs expire", "", func(s scene) {
			ttl(s)
			s.traffic(1000)
			s.workers(1, 2*time.Second)
		}, 45, activity.Expiring, `^[67]\d% of the jobs expire before a worker finishes them\.$`},
		{"jobs expire into the dead letters", `"dead_expired":"yes"`, func(s scene) {
			ttl(s)
			s.traffic(1000)
			s.workers(1, 2*time.Second)
		}, 45, activity.Expiring, `^[67]\d% of the jobs expire`},
		{"jobs expire while nobody looks", "", func(s scene) {
			s.ok("POST /v1/topics/t/messages?ttl=3s", "job")
		}, 25, activity.Expiring, `^100% of the jobs expire`},
		{"jobs expire without a worker", "", func(s scene) {
			ttl(s)
			s.traffic(1000)
		}, 25, activity.NoWorker, `^No worker .*; 100% of the jobs expire`},
		{"a purge is no expiry", "", func(s scene) {
			s.fill("t", 5)
			s.ok("POST" + q + "/purge")
		}, 15, activity.Healthy, `^Workers keep up`},
		{"every fifth job dies", "", func(s scene) {
			s.everyFifth("dies")
			s.workers(2, 0)
		}, 12, activity.Dying, `^20% of the jobs die, for example with "unknown currency"; millrace dlq ls \S+ --queue \S+ lists those not yet redriven or dropped\.$`},
		{"seven of eight handlers hang, and one job dies", "", func(s scene) {
			for i := range 7 {
				s.publish(fmt.Sprint("k", i), "hangs")
			}
			s.publish("k0", "dies")
			s.traffic(1000)
			s.workers(8, 0)
		}, 32, activity.Hanging, `^Worker ".+" has held 7 jobs for up to 32 seconds, while others take at most 1 second; \d% of the jobs die`},
		{"one job keeps failing", patient, func(s scene) {
			s.publish("k0", "fails")
			s.traffic(1000)
			s.workers(2, 0)
		}, 55, activity.JobFailing, `^Job t/\d@0 has failed \d+ times, last with "no such"\.$`},
		{"one job fails briefly", "", func(s scene) {
			s.publish("k0", "fails")
			s.traffic(1000)
			s.workers(2, 0)
		}, 11, activity.Healthy, `^Workers keep up`},
		{"a retry has just become ready", "", retryIn(80 * time.Second), 82, activity.Healthy, `^Workers keep up`},
		{"a retry is not taken", "", retryIn(80 * time.Second), 100, activity.Stalled, `^1 job waits, but 1 worker takes none\.$`},
		{"a hot key", ordered, func(s scene) {
			s.traffic(1)
			s.workers(6, time.Second)
		}, 35, activity.FallingBehind, `; one key is hot: \d+ jobs wait behind job t/\d@\d+ for the key "k0", .* more workers do not help\.$`},
		{"too few keys", ordered, func(s scene) {
			s.traffic(4)
			s.workers(20, 5*time.Second)
		}, 38, activity.FallingBehind, `jobs wait for busy keys, .* more workers do not help\.$`},
		{"too few workers", ordered, func(s scene) {
			s.traffic(1000)
			s.workers(1, time.Second)
		}, 35, activity.FallingBehind, `as they finish; all workers are busy\.$`},
		{"a failing job blocks its key", ordered + "," + patient, func(s scene) {
			s.publish("k0", "fails")
			s.traffic(30)
			s.workers(6, 0)
		}, 55, activity.Behind, `^Job t/\d@0 blocks 4 later jobs of the key "k0": it has failed \d+ times, last with "no such"\.$`},
		{"a hanging job blocks its key", ordered, func(s scene) {
			s.publish("k0", "hangs")
			s.traffic(30)
			s.workers(6, 0)
		}, 55, activity.Behind, `^Job t/\d@0 blocks 4 later jobs of the key "k0": it has been leased for 55 seconds\.$`},
		{"the rate is the limit", `"rate":"1/s"`, func(s scene) {
			s.fill("t", 300)
			s.workers(6, 0)
		}, 35, activity.Draining, `; the queue's rate of 1/s is the limit\.$`},
		{"a low rate is no stall", `"rate":"1/h"`, func(s scene) {
			s.publish("k0", "job")
			s.publish("k0", "job")
			s.workers(1, 0)
		}, 75, activity.Behind, `; the queue's rate of 1/h is the limit\.$`},
		{"a backlog behind a low rate", `"rate":"1/h"`, func(s scene) {
			s.fill("t", 30)
			s.workers(1, 0)
		}, 75, activity.Behind, `; at that rate, the ready jobs need at least 28 hours\.$`},
		{"workers are slower than the rate", `"rate":"3/s"`, func(s scene) {
			s.fill("t", 300)
			s.workers(1, 5*time.Second)
		}, 35, activity.Draining, `^[^;]*$`},
		{"keys at their rate are no stall", `"key_rate":"1/m"`, func(s scene) {
			for i := range 10 {
				s.publish(fmt.Sprint("k", min(i/3, 1)), "job")
			}
			s.workers(4, 0)
		}, 105, activity.Draining, // the last minute's samples still include the jobs that ran after 60 s
			`; 6 jobs wait for the key_rate of 1/m in 2 keys, and more workers do not help those; the key "k1" has 5 of them, from job t/\d@\d on\.$`},
		{"workers are slower than the rate of a key", `"key_rate":"3/s"`, func(s scene) {
			for range 100 {
				s.publish("k0", "job")
			}
			s.workers(1, 4*time.Second)
		}, 35, activity.Draining, `^[^;]*$`},
		{"a snooze is no failure", "", func(s scene) {
			s.publish("k0", "snoozes")
			s.workers(1, 0)
		}, 15, activity.Snoozed, `^Workers have snoozed 1 job\.$`},
		{"most jobs are snoozed, and a few finish", "", func(s scene) {
			s.every(100*time.Millisecond, func(i int) { s.publish(fmt.Sprint("k", i), "snoozes") })
			s.traffic(1000)
			s.workers(2, 0)
		}, 25, activity.Snoozed, `^Workers have snoozed 25\d jobs\.$`},
		{"a few jobs are snoozed", "", func(s scene) {
			s.publish("k0", "snoozes")
			s.traffic(1000)
			s.workers(2, 0)
		}, 15, activity.Healthy, `^Workers keep up`},
		{"a snoozed job blocks its key", ordered, func(s scene) {
			s.publish("k0", "snoozes")
			s.publish("k0", "job")
			s.workers(1, 0)
		}, 15, activity.Stalled, `^Job t/\d@0 blocks 1 later job of the key "k0": it waits for its next attempt; workers have snoozed 1 job\.$`},
		{"a provider refuses every job", "", func(s scene) {
			s.fill("t", 300)
			s.throttledWorkers(1, 30*time.Second, func(int64) bool { return false })
		}, 25, activity.Stalled, `^\d+ jobs wait, and workers finish none; workers have snoozed \d+ jobs\.$`},
		{"a provider refuses every job, and snoozes are shorter than its calls", "", func(s scene) {
			s.fill("t", 300)
			s.throttledWorkers(4, 100*time.Millisecond, func(int64) bool { return false })
		}, 25, activity.Stalled, `^\d+ jobs wait, and workers finish none`},
		{"a provider refuses every job within the rate", `"rate":"5/s"`, func(s scene) {
			s.fill("t", 300)
			s.throttledWorkers(4, 30*time.Second, func(int64) bool { return false })
		}, 25, activity.Stalled, `workers finish none; .*; most deliveries end in a snooze, which uses up the queue's rate of 5/s\.$`},
		{"a provider allows less than the rate", `"rate":"5/s"`, func(s scene) {
			s.fill("t", 300)
			s.throttledWorkers(4, 30*time.Second, func(call int64) bool { return call%5 == 0 })
		}, 25, activity.Draining, `; most deliveries end in a snooze, which uses up the queue's rate of 5/s\.$`},
		{"a provider refuses a few jobs", `"rate":"5/s"`, func(s scene) {
			s.fill("t", 300)
			s.throttledWorkers(4, 30*time.Second, func(call int64) bool { return call%5 != 0 })
		}, 25, activity.Draining, `; the queue's rate of 5/s is the limit\.$`},
		{"an SQS handler throws", `"visibility":"5s"`, func(s scene) {
			s.fill("t", 20)
			s.every(time.Second, func(int) { s.ok("POST" + q + "/receive?consumer=sqs+10.0.0.7") })
		}, 25, activity.Failing, `SQS workers do not delete them in time: the handler fails`},

		{"a group keeps up", ofGroup, func(s scene) {
			s.traffic(1000)
			s.member(400 * time.Millisecond)
		}, 45, activity.Healthy, `^The group keeps up\.$`},
		{"a group commits rarely and without members", ofGroup, func(s scene) {
			s.traffic(1000)
			s.every(30*time.Second, func(int) { s.commitAll() })
		}, 58, activity.Healthy, `^The group keeps up\.$`},
		{"a group without members is moved forward", ofGroup, func(s scene) {
			s.fill("t", 300)
			s.ok("POST /v1/groups/g/seek", `{"topic":"t","to":"start"}`)
			testenv.Sleep(time.Minute)
			s.ok("POST /v1/groups/g/seek", `{"topic":"t","to":"-10"}`)
		}, 15, activity.NoMember, `^The group has no member, and at most \d+ messages wait\.$`},
		{"a group's member has left", ofGroup, func(s scene) {
			s.traffic(1000)
			defer s.member(0)()
			testenv.Sleep(15 * time.Second)
		}, 12, activity.NoMember, `^The group has no member, and at most \d+ messages wait\.$`},
		{"a group is too slow", ofGroup, func(s scene) {
			s.traffic(1)
			s.member(time.Second)
		}, 65, activity.FallingBehind, `^Messages arrive [\d.]+ times as fast as they are committed`},
		{"a group catches up", ofGroup, func(s scene) {
			s.fill("t", 400) // the partition that is read first must not end within the time
			s.member(time.Second)
		}, 35, activity.Draining, `^The group is catching up`},
		{"messages are removed before a group reads them", ofGroup, func(s scene) {
			s.fill("t", 30)
			s.ok("POST /v1/groups/g/seek", `{"topic":"t","to":"start"}`)
			s.member(time.Hour)
			s.traffic(1000)
			testenv.Sleep(time.Second) // the member is busy with its first message
			s.every(5*time.Second, func(int) { s.ok("POST /v1/topics/t/trim", `{"before":"end"}`) })
		}, 53, activity.FallingBehind, `^The group loses messages, and at most \d+ messages wait; retention or a trim removed at most \d+ uncommitted messages\.$`},
		{"a group's idle topic was trimmed", ofGroup, func(s scene) {
			s.fill("idle", 3)
			s.ok("POST /v1/groups/g/seek", `{"topic":"idle","to":"start"}`)
			s.ok("POST /v1/topics/idle/trim", `{"before":"end"}`)
			s.traffic(1000)
			s.member(400 * time.Millisecond)
		}, 15, activity.Healthy, `^The group keeps up; retention or a trim removed at most 3 `},
		{"a group hangs", ofGroup, func(s scene) {
			s.traffic(1)
			s.member(time.Hour)
		}, 65, activity.Stalled, `^Nothing was committed( in t/\d)? for at least \d+ seconds`},
	} {
		for _, partitions := range []int{1, 3} {
			t.Run(fmt.Sprint(incident.name, "/", partitions), func(t *testing.T) {
				run(t, func(t *testing.T, a *api) {
					a.topic("t", partitions)
					incident.check(t, scene{a, a.broker.Client()})
				})
			})
		}
		t.Run(incident.name+"/cluster", func(t *testing.T) {
			runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) { incident.check(t, scene{on[1], c.Client()}) })
		})
	}
}

func TestFindingsAreDiagnosed(t *testing.T) {
	for _, incident := range []incident{
		{"every fifth job fails once", "", func(s scene) {
			s.everyFifth("flaky")
			s.workers(2, 0)
		}, 28, activity.Repeating, `^1\d% of attempts fail and are repeated, for example with "timeout"\.$`},
		{"the first job is long", "", func(s scene) {
			s.publish("k0", "slow")
			s.workers(1, 0)
		}, 32, activity.Measuring, `no job has been acked to compare that with\.$`},
		{"long jobs are usual", "", func(s scene) {
			s.every(10*time.Second, func(i int) { s.publish(fmt.Sprint("k", i), "slow") })
			s.workers(8, 0)
		}, 42, activity.Healthy, `^Workers keep up[^;]*$`},
		{"one worker is misconfigured", "", func(s scene) {
			s.fill("t", 50)
			s.poller("good", "ack")
			s.poller("bad", "nack", `"reason":"no password"`)
		}, 12, activity.Failing, `of attempts fail, mostly on worker "bad", for example with "no password"\.$`},
		{"failed jobs wait for long", "", func(s scene) {
			s.fill("t", 20)
			s.ok("POST"+q+"/nack", s.ok("POST"+q+"/receive?max=20").receipts(`"delay":"1h"`))
			s.every(20*time.Second, func(int) { s.publish("k0", "job") })
			s.workers(1, 0)
		}, 62, activity.Repeating, `^20 failed jobs wait for the next attempt\.$`},
		{"a job is released again and again", "", func(s scene) {
			s.publish("k0", "job")
			s.poller("w", "release")
		}, 12, activity.Repeating, `^100% of the deliveries end in a release\.$`},
		{"publishes are refused", "", func(s scene) {
			s.ok("PUT /v1/topics/t/schema", `{"schema":{"type":"object"}}`)
			s.do("POST /v1/topics/t/messages", "1")
		}, 12, activity.Refusing, `^100% of the publishes are refused, last with SCHEMA_VIOLATION "`},
		{"most jobs are purged", "", func(s scene) {
			s.fill("t", 20)
			s.ok("POST" + q + "/purge")
		}, 12, activity.Discarding, `^Users cancelled, purged or dead-lettered 20 jobs`},
		{"a priority starves", `"strict_lanes":true`, func(s scene) {
			s.jobs(0, 3, "low")
			s.jobs(0, 50, "high")
			s.workers(1, time.Second)
		}, 22, activity.Draining, `; 3 jobs wait behind the priority high, which strict_lanes serves first\.$`},
		{"the time to drain respects the rate", `"rate":"1/m"`, func(s scene) {
			s.fill("t", 100)
			s.ok("POST"+q+"/ack", s.ok("POST"+q+"/receive").receipts())
			s.every(15*time.Second, func(int) { s.ok("POST" + q + "/receive") })
		}, 22, activity.Draining, `will drain in about 99 minutes; the queue's rate of 1/m is the limit\.$`},
		{"jobs are debounced", `"latest":true,"quiet":"20s"`, func(s scene) {
			s.publish("rare", "job")
			s.traffic(1)
			s.workers(1, 0)
		}, 12, activity.Healthy, `; 2 jobs wait for the end of a quiet period; newer jobs replaced 2\d jobs in the last minute\.$`},
		{"a key is at its limit", `"fair":true,"key_in_flight":2`, func(s scene) {
			s.traffic(1)
			s.workers(6, 4*time.Second)
		}, 22, activity.FallingBehind, `for the key "k0", and key_in_flight is 2, so more workers do not help\.$`},
		{"jobs are cancelled", "", func(s scene) {
			for _, job := range s.fill("t", 10).jobs() {
				s.ok("POST"+q+"/job/cancel", "{"+job+"}")
			}
		}, 12, activity.Discarding, `^Users cancelled, purged or dead-lettered 10 jobs`},
	} {
		t.Run(incident.name, func(t *testing.T) {
			run(t, func(t *testing.T, a *api) {
				a.topic("t", 3)
				incident.check(t, scene{a, a.broker.Client()})
			})
		})
	}
}

// retryIn fails a job, and polls for the last time just before its next attempt.
func retryIn(delay time.Duration) func(scene) {
	return func(s scene) {
		s.publish("k0", "job")
		s.ok("POST"+q+"/nack", s.ok("POST"+q+"/receive?wait=5s").receipts(fmt.Sprintf(`"delay":%q`, delay)))
		time.AfterFunc(delay-time.Second, func() { s.ok("POST" + q + "/receive") })
	}
}

func TestDiagnosisShowsKeysAndErrorsOnlyToReaders(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var users *guard.Guard
		c := clustertest.Start(t, clustertest.Options{Nodes: 1, Prepare: func(disk vfs.FS) { openUsers(t, disk, nil) },
			Server: func(o *server.Options) { o.Auth, users = true, o.Guard }})
		a := serveWith(t, httpapi.Options{Serve: c.Nodes[0].Server.Serve, Guard: users})
		s := scene{a.as("root", password), c.Client(client.User("root", password))}
		for _, rule := range []access.Rule{{Name: "app", Resource: access.ResourceGroup, Pattern: "q", Rights: 1 << protocol.RightDescribe},
			{Name: "app", Resource: access.ResourceTopic, Pattern: "t", Rights: 1 << protocol.RightRead, Deny: true}} {
			require.NoError(t, s.client.PutRule(t.Context(), rule))
		}
		s.createQueue("t", "q", `"ordered":"yes","max_attempts":0`)
		s.publish("private", "fails")
		s.publish("private", "job")
		s.workers(2, 0)
		testenv.Sleep(15 * time.Second)
		for _, line := range []string{"GET" + q + "/activity", "GET /v1/overview"} {
			require.Regexp(t, "private.*no such", s.ok(line).body)
			seen := a.as("app", password).ok(line).body
			require.Contains(t, seen, "blocks 1 later job of its key")
			require.NotRegexp(t, "private|no such", seen)
		}
	})
}

func TestOverviewPutsTheMostUrgentFirstAndCountsTheRest(t *testing.T) {
	runCluster(t, func(t *testing.T, _ *clustertest.Cluster, on []*api) {
		a := on[0]
		a.fill("t", 60)
		for i := range 25 { // more than a node offers, each on all nodes
			a.createQueue("t", fmt.Sprint("q", i), "")
			a.ok(fmt.Sprintf("POST /v1/topics/t/queues/q%d/pause", i))
			a.ok(fmt.Sprintf("POST /v1/groups/g%d/seek", i), `{"topic":"t","to":"start"}`)
		}
		a.fill("urgent", 1)
		a.createQueue("urgent", "small", "")
		testenv.Sleep(11 * time.Second)
		a.ok("GET /v1/overview").has("queues.*.state", "no_worker"+strings.Repeat(" paused", 9)).has("more.queues", "16").has("more.groups", "15")
	})
}

func TestOverviewNamesAMisspelledTopic(t *testing.T) {
	runCluster(t, func(t *testing.T, _ *clustertest.Cluster, on []*api) {
		a := on[0]
		a.createQueue("emails", "q", "")
		a.topic("emials", 3)
		for _, topic := range []string{"emials", "emails2", "audit"} {
			a.fill(topic, 6)
		}
		testenv.Sleep(11 * time.Second)
		require.Contains(t, a.ok("GET /v1/overview").has("problems.*.topic", "emials").body, "mean emails?")
	})
}

func TestSQSClientsOfOneAddressCountSeparately(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 3)
		a.createQueue("t", "q", "")
		s := scene{api: a}
		for range 3 {
			s.every(time.Millisecond, func(int) { a.ok("POST" + q + "/receive?wait=5s&consumer=sqs+10.0.0.7") })
		}
		s.traffic(1000)
		testenv.Sleep(9 * time.Second)
		a.ok("GET"+q+"/activity").has("worker_count", "3")
		a.ok("GET /v1/queues?activity=true").has("queues.*.activity.worker_count", "3")
	})
}

func TestBytesOutAreThoseOfTheDeliveredJobs(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.fill("t", 2000)
		a.ok("POST" + q + "/receive")
		sent := decoded[struct{ Counters map[string]uint64 }](a, "GET /v1/stats").Counters["bytes_sent"]
		require.Positive(t, sent)
		require.Less(t, sent, uint64(300))
	})
}

func TestRemovalIsNoProgress(t *testing.T) {
	commit := func(s scene, offset uint64) {
		require.NoError(s.t, s.client.CommitGroup(s.t.Context(), "g", "t", map[uint32]uint64{0: offset}))
	}
	trim := func(s scene, before int) { s.ok("POST /v1/topics/t/trim", fmt.Sprintf(`{"before":"%d"}`, before)) }
	// slowly commits one message a second.
	slowly := func(s scene, from, to uint64) {
		for offset := from; offset < to; offset++ {
			commit(s, offset)
			testenv.Sleep(time.Second)
		}
	}
	for _, incident := range []incident{
		{"a group works on removed messages", ofGroup, func(s scene) {
			slowly(s, 0, 22)
			trim(s, 800)
			slowly(s, 22, 25)
		}, 0, activity.FallingBehind, `^The group loses messages, and at most 200 messages wait; retention or a trim removed at most 776 `},
		{"a group jumps over removed messages", ofGroup, func(s scene) {
			slowly(s, 0, 22)
			trim(s, 800)
			slowly(s, 800, 803)
		}, 0, activity.Draining, `lag of at most 198 messages will be gone in about [34] minutes\.$`},
		{"messages are removed after their commit", ofGroup, func(s scene) {
			slowly(s, 0, 22)
			commit(s, 800)
			trim(s, 800)
			slowly(s, 800, 803)
		}, 0, activity.Draining, `lag of at most 198 messages will be gone in about \d seconds\.$`},
		{"a queue is trimmed", "", func(s scene) {
			s.poller("slow", "ack")
			testenv.Sleep(21500 * time.Millisecond)
			trim(s, 800)
		}, 3, activity.Draining, `197 jobs will drain in about 3 minutes; .* 778 jobs were removed`},
	} {
		t.Run(incident.name, func(t *testing.T) {
			run(t, func(t *testing.T, a *api) {
				a.topic("t", 1)
				a.fill("t", 1000)
				incident.check(t, scene{a, a.broker.Client()})
			})
		})
	}
}
