package behavior

import (
	"errors"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// queueCases cover subscriptions, leases, workers and dead letters.
var queueCases = []testCase{
	{"every queue gets every message once", []Feature{Queues}, func(s *scene) {
		s.queue("q")
		s.queue("other")
		s.work(Worker{Slots: 2})
		s.work(Worker{})
		values := s.fill(0, 4)
		s.awaitCounts("q", counts{Acked: 4})
		s.ran("0#1", "1#1", "2#1", "3#1")
		s.awaitCounts("other", counts{Ready: 4})
		require.ElementsMatch(s, values, valuesOf(s.stored(Topic)))
	}},

	{"a long job keeps its lease while its neighbors fail", []Feature{Queues}, func(s *scene) {
		s.queue("q", "visibility="+s.ample(time.Second).String(), "backoff_min=0")
		s.put(0, client.Normal, "short", "long", "fails")
		s.work(Worker{Slots: 3, Start: steps{"long": {Takes: 3 * s.ample(time.Second)}, "fails#1": {Result: Fail}}.start})
		s.awaitCounts("q", counts{Acked: 3})
		s.ran("short#1", "long#1", "fails#1", "fails#2")
	}},

	{"each message has its own lease", []Feature{Queues, SetLease}, func(s *scene) {
		s.queue("q", "visibility=2s", "backoff_min=0")
		s.put(0, client.Normal, "plain", "longer", "shorter", "done")
		s.work(Worker{Slots: 4, NoExtend: true, Start: steps{
			"plain#1":   endless,
			"longer":    {Lease: time.Minute, Takes: 4 * time.Second},
			"shorter#1": {Lease: time.Second, Takes: time.Hour},
			"done":      {Takes: 1500 * time.Millisecond},
		}.start})
		s.awaitRuns(4)
		s.work(Worker{})
		s.awaitCounts("q", counts{Acked: 4})
		s.ran("plain#1", "longer#1", "shorter#1", "done#1", "shorter#2", "plain#2")
		s.startedAfter("shorter#2", s.startOf("shorter#1"), time.Second)
		s.startedAfter("plain#2", s.startOf("plain#1"), 2*time.Second)
	}},

	{"a lease that was set survives a killed broker, and prolongs no other", []Feature{Queues, SetLease}, func(s *scene) {
		s.queue("q", "visibility=2s", "backoff_min=0")
		s.put(0, client.Normal, "plain", "longer")
		s.work(Worker{Slots: 3, NoExtend: true, Start: steps{"plain#1": endless, "longer": {Lease: time.Minute, Takes: 20 * time.Second}}.start})
		s.sleep(moment)
		s.kill()
		s.awaitCounts("q", counts{Acked: 1, Leased: 1})
		s.awaitCounts("q", counts{Acked: 2})
		s.ran("plain#1", "longer#1", "plain#2")
	}},

	{"an ack after the lease has ended does nothing", []Feature{Queues, Fencing}, func(s *scene) {
		lease := s.ample(time.Second)
		s.queue("q", "visibility="+lease.String(), "backoff_min=0")
		s.put(1, client.Normal, "a")
		s.work(Worker{NoExtend: true, Start: always(Step{Takes: 2 * lease})})
		s.awaitRuns(1)
		s.work(Worker{Start: always(Step{Takes: 3 * lease})})
		s.sleep(3 * lease)
		require.Equal(s, counts{Accepted: 1, Leased: 1}, s.describe("q").Counts)
		s.awaitCounts("q", counts{Acked: 1})
		s.ran("a#1", "a#2")
		s.startedAfter("a#2", s.startOf("a#1"), lease)
	}},

	{"retries back off and end in one dead letter", []Feature{Queues}, func(s *scene) {
		s.queue("q", "max_attempts=4", "backoff_min=500ms", "backoff_max=1500ms")
		s.publish(Message{Key: "k", Value: "a", Header: "mine"})
		s.work(Worker{Start: always(Step{Result: Fail})})
		s.awaitCounts("q", counts{Dead: 1})
		s.ran("a#1", "a#2", "a#3", "a#4")
		s.startedAfter("a#2", s.startOf("a#1"), 500*time.Millisecond)
		s.startedAfter("a#3", s.startOf("a#2"), time.Second)
		s.startedAfter("a#4", s.startOf("a#3"), 1500*time.Millisecond)
		letter := s.letter("a")
		require.Equal(s, []string{"k", "mine", "4", "max-attempts"},
			[]string{string(letter.Key), header(letter, HeaderName), header(letter, jobwire.HeaderAttempts), header(letter, jobwire.HeaderDeadReason)})
		if s.has(Reasons) {
			require.Contains(s, header(letter, jobwire.HeaderDeadError), Reason)
		}
	}},

	{"a rejected job is dead at once, and a redrive returns it", []Feature{Queues, Rejecting, Redriving}, func(s *scene) {
		s.queue("q")
		s.put(1, client.Normal, "a")
		s.work(Worker{Start: func(j Job) Step {
			if j.Offset < 2 {
				return Step{Result: Dead}
			}
			return Step{}
		}})
		s.awaitCounts("q", counts{Dead: 1})
		require.Contains(s, header(s.letter("a"), jobwire.HeaderDeadError), Reason)
		s.ok(s.in.Driver.Redrive(s.Context(), s.at, false))
		s.awaitCounts("q", counts{Dead: 2})
		s.ok(s.in.Driver.Redrive(s.Context(), s.at, true))
		s.awaitCounts("q", counts{Dead: 2, Acked: 1})
		s.ran("a#1", "a#1", "a#1")
	}},

	{"a release uses no attempt", []Feature{Queues, Releasing}, func(s *scene) {
		s.queue("q", "max_attempts=1")
		s.put(1, client.Normal, "a")
		s.work(Worker{Start: func(Job) Step {
			if len(s.log()) < 3 {
				return Step{Result: Release}
			}
			return Step{}
		}})
		s.awaitCounts("q", counts{Acked: 1})
		s.ran("a#1", "a#1", "a#1")
	}},

	{"a long retry delay does not hold back a short one", []Feature{Queues, RetryDelay}, func(s *scene) {
		s.queue("q")
		s.put(0, client.Normal, "long", "short")
		s.work(Worker{Start: steps{"long#1": {Result: Fail, RetryIn: 2 * time.Second}, "short#1": {Result: Fail, RetryIn: 200 * time.Millisecond}}.start})
		s.awaitCounts("q", counts{Acked: 2})
		s.startedAfter("long#2", s.startOf("long#1"), 2*time.Second)
		s.startedAfter("short#2", s.startOf("short#1"), 200*time.Millisecond)
	}},

	{"a job that kills its worker dies alone", []Feature{Queues}, func(s *scene) {
		s.queue("q", "max_attempts=2", "visibility="+s.ample(time.Second).String(), "backoff_min=0")
		s.put(0, client.Normal, "before", "poison", "after")
		s.put(1, client.Normal, "elsewhere")
		for range 2 {
			p := &process{}
			s.workAs(p, Worker{Slots: 4, Drain: time.Millisecond, Start: func(j Job) Step {
				if j.Value == "poison" {
					time.AfterFunc(s.ample(time.Millisecond), p.kill)
					return Step{Takes: 2 * s.ample(5*time.Millisecond)}
				}
				return Step{Takes: 10 * time.Millisecond}
			}})
			require.True(s, s.eventually(p.dead), "%v", s.jobs())
			s.ok(p.stop())
			s.sleep(2 * time.Second) // all of its jobs are ready again
		}
		s.work(Worker{Slots: 4})
		s.awaitCounts("q", counts{Acked: 3, Dead: 1})
		s.letter("poison")
	}},

	{"a stop lets jobs finish and costs no attempt", []Feature{Queues, FreeStop}, func(s *scene) {
		s.queue("q", "max_attempts=2")
		s.put(0, client.Normal, "endless", "brief")
		first := s.work(Worker{Slots: 2, Start: steps{"endless": endless, "brief": {Takes: s.ample(500 * time.Millisecond)}}.start})
		s.awaitRuns(2)
		s.put(1, client.Normal, "waiting")
		s.ok(first.stop())
		require.Equal(s, counts{Accepted: 3, Ready: 2, Acked: 1}, s.describe("q").Counts)
		second := s.work(Worker{Slots: 2, Start: always(endless)})
		s.awaitRuns(4)
		s.ok(second.stop())
		s.work(Worker{})
		s.awaitCounts("q", counts{Acked: 3})
		s.ran("brief#1", "endless#1", "endless#1", "endless#1", "waiting#1", "waiting#1")
	}},

	{"an ordered queue runs the jobs of a key one at a time, retries included", []Feature{Queues}, func(s *scene) {
		s.queue("q", "ordered=yes")
		for _, v := range []string{"a1", "a2", "b1", "a3"} {
			s.publish(Message{Key: v[:1], Value: v})
		}
		began := time.Now()
		s.work(Worker{Slots: 4, Start: steps{"a1#1": {Result: Fail}, "a2": {Takes: time.Second}}.start})
		s.awaitCounts("q", counts{Acked: 4})
		require.Equal(s, []string{"a1#1", "a1#2", "a2#1", "a3#1"}, slices.DeleteFunc(s.jobs(), func(j string) bool { return j == "b1#1" }))
		s.startedAfter("b1#1", began, 0)
		s.startedAfter("a3#1", s.startOf("a2#1"), time.Second)
	}},

	{"max_in_flight is exact", []Feature{Queues}, func(s *scene) {
		s.queue("q", "max_in_flight=2")
		s.put(1, client.Normal, "a", "b", "c")
		s.work(Worker{Slots: 3, Start: always(Step{Takes: time.Second})})
		s.awaitCounts("q", counts{Acked: 3})
		s.startedAfter("b#1", s.startOf("a#1"), 0)
		s.startedAfter("c#1", s.startOf("a#1"), time.Second)
	}},

	{"max_in_flight is one limit for all partitions", []Feature{Queues, SharedInFlight}, func(s *scene) {
		s.queue("q", "max_in_flight=1")
		s.fill(0, 3)
		s.work(Worker{Slots: 3, Start: always(Step{Takes: time.Second})})
		s.awaitCounts("q", counts{Acked: 3})
		jobs := s.jobs()
		s.startedAfter(jobs[1], s.startOf(jobs[0]), time.Second)
		s.startedAfter(jobs[2], s.startOf(jobs[1]), time.Second)
	}},

	{"a worker that holds a lease is a consumer", []Feature{Queues}, func(s *scene) {
		s.queue("q", "disconnect_timeout="+s.ample(2*time.Second).String())
		s.put(1, client.Normal, "a")
		p := s.work(Worker{Start: always(Step{Takes: s.ample(22 * time.Second)})})
		s.sleep(21 * time.Second) // the timeout is checked every 10 s
		require.EqualValues(s, 1, s.describe("q").Consumers)
		s.awaitCounts("q", counts{Acked: 1})
		s.ok(p.stop())
		require.True(s, s.eventually(func() bool {
			_, err := s.admin.DescribeSubscription(s.Context(), Topic, s.named("q"))
			return errors.Is(err, protocol.UnknownSubscription)
		}), "the queue outlived its disconnect_timeout")
	}},

	{"a waiting worker is one consumer", []Feature{Queues}, func(s *scene) {
		s.queue("q")
		p := s.work(Worker{Slots: 3})
		s.soon("one consumer", func() bool { return s.describe("q").Consumers == 1 })
		s.ok(p.stop())
		s.soon("no consumer", func() bool { return s.describe("q").Consumers == 0 })
	}},

	{"a paused queue leases nothing, and its jobs finish", []Feature{Queues}, func(s *scene) {
		s.queue("q")
		s.put(0, client.Normal, "running")
		s.work(Worker{Slots: 2, Start: always(Step{Takes: moment})})
		s.awaitRuns(1)
		s.ok(s.admin.PauseSubscription(s.Context(), Topic, s.named("q")))
		s.put(1, client.Normal, "waiting")
		s.sleep(time.Second)
		s.awaitCounts("q", counts{Acked: 1, Ready: 1})
		s.ok(s.admin.ResumeSubscription(s.Context(), Topic, s.named("q")))
		resumed := time.Now()
		s.awaitCounts("q", counts{Acked: 2})
		s.startedAfter("waiting#1", resumed, 0)
	}},

	{"a purge settles every state, and workers continue", []Feature{Queues, Purging}, func(s *scene) {
		s.queue("q", "backoff_min=1m")
		s.queue("other")
		s.put(0, client.Normal, "retrying", "leased")
		s.work(Worker{Start: steps{"retrying": {Result: Fail}, "leased": {Takes: s.ample(2 * time.Second)}}.start})
		s.awaitRuns(2)
		s.put(1, client.Normal, "ready")
		n, err := s.in.Driver.Purge(s.Context(), s.at, s.named("q"))
		s.ok(err)
		require.EqualValues(s, 3, n)
		s.put(2, client.Normal, "new")
		s.awaitCounts("q", counts{Expired: 3, Acked: 1})
		s.awaitCounts("other", counts{Ready: 4})
		s.ran("retrying#1", "leased#1", "new#1")
	}},

	{"leases and acks survive a killed broker", []Feature{Queues}, func(s *scene) { leasesSurvive(s, s.kill) }},
	{"leases and acks survive a stopped broker", []Feature{Queues}, func(s *scene) { leasesSurvive(s, s.stop) }},
}

func leasesSurvive(s *scene, interrupt func()) {
	s.queue("q", "backoff_min=5s")
	s.put(0, client.Normal, "acked", "running", "retrying")
	s.work(Worker{Slots: 2, Start: steps{"running": {Takes: 6 * time.Second}, "retrying#1": {Result: Fail}}.start})
	s.awaitCounts("q", counts{Acked: 1, Leased: 1, Retrying: 1})
	interrupt()
	s.publish(Message{Value: "new"})
	s.awaitCounts("q", counts{Acked: 4})
	s.ran("acked#1", "running#1", "retrying#1", "retrying#2", "new#1")
	require.GreaterOrEqual(s, s.startOf("retrying#2").Sub(s.startOf("retrying#1")), 5*time.Second)
}

// letter returns the only dead letter, which must have this value.
func (s *scene) letter(value string) *client.Record {
	s.Helper()
	letters := s.stored(Topic + protocol.DeadLetterSuffix)
	require.Equal(s, []string{value}, valuesOf(letters))
	return letters[0]
}

func header(r *client.Record, name string) string {
	value, _ := r.Headers.Get(name)
	return string(value)
}
