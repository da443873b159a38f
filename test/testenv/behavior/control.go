package behavior

import (
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// controlCases cover the rules for keys, and cancelling.
var controlCases = []testCase{
	{"keys take turns in a fair queue", []Feature{Queues, JobControl}, func(s *scene) {
		s.queue("q", "fair=yes")
		s.putKeyed("a1", "a2", "a3", "b1", "b2", "c1")
		s.work(Worker{})
		s.awaitCounts("q", counts{Acked: 6})
		require.Equal(s, []string{"a1#1", "b1#1", "c1#1", "a2#1", "b2#1", "a3#1"}, s.jobs())
	}},

	{"a key at its limit holds up only itself", []Feature{Queues, JobControl}, func(s *scene) {
		s.queue("q", "key_in_flight=2")
		s.putKeyed("a1", "a2", "a3", "b1")
		s.work(Worker{Slots: 4, Drain: moment, Start: steps{"a1": endless, "a2": endless}.start})
		s.awaitCounts("q", counts{Acked: 1, Leased: 2, Ready: 1})
		s.awaitRuns(3)
		s.sleep(moment)
		s.ran("a1#1", "a2#1", "b1#1")
	}},

	{"each key has its own rate, which retries use too", []Feature{Queues, JobControl}, func(s *scene) {
		s.queue("q", "key_rate=30/m", "backoff_min=0")
		s.putKeyed("a1", "a2", "b1")
		s.work(Worker{Slots: 4, Start: steps{"b1#1": {Result: Fail}}.start})
		s.awaitCounts("q", counts{Acked: 3})
		s.startedAfter("a2#1", s.startOf("a1#1").Add(-moment/2), 2*time.Second)
		s.startedAfter("b1#2", s.startOf("b1#1").Add(-moment/2), 2*time.Second)
		require.True(s, s.startOf("b1#1").Before(s.startOf("a2#1")))
	}},

	{"a new leader does not exceed the rate of a key", []Feature{Queues, JobControl}, func(s *scene) {
		s.queue("q", "key_rate=4/m")
		s.putKeyed("a1", "a2")
		s.work(Worker{Slots: 4})
		s.awaitCounts("q", counts{Acked: 1, Ready: 1})
		s.sleep(moment)
		s.kill()
		s.awaitCounts("q", counts{Acked: 2})
		s.keptRate(4.0 / 60)
	}},

	{"a job in backoff can free its key", []Feature{Queues, JobControl, FreedKeys}, func(s *scene) {
		s.queue("q", "key_in_flight=1", "backoff_frees_key=yes", "backoff_min=1h", "backoff_max=1h")
		s.putKeyed("a1", "a2")
		s.work(Worker{Start: steps{"a1": {Result: Fail}}.start})
		s.awaitCounts("q", counts{Acked: 1, Retrying: 1})
		s.ran("a1#1", "a2#1")
	}},

	{"the latest job of a key runs after its quiet period", []Feature{Queues, Statuses, JobControl}, func(s *scene) {
		s.queue("q", "latest=yes", "quiet=2s")
		s.putKeyed("a1", "a2")
		last := time.Now()
		s.putKeyed("a3")
		s.work(Worker{})
		s.status(Lookup{Wait: time.Minute}, "acked", 1)
		require.Equal(s, "superseded by 2", s.status(Lookup{}, "expired", 0).Error)
		s.ran("a3#1")
		s.startedAfter("a3#1", last, 2*time.Second)
	}},

	{"a job is cancelled in any state", []Feature{Queues, Statuses, Delays, IDs, JobControl}, func(s *scene) {
		s.queue("q", "backoff_min=1h", "backoff_max=1h")
		s.putKeyed("acked", "failed", "running")
		running := endless
		if !s.realTime { // it ignores its cancellation, and its ack must change nothing
			running = Step{Takes: 10 * time.Second}
		}
		s.work(Worker{Drain: moment, Start: steps{"failed": {Result: Fail}, "running": running}.start})
		s.awaitCounts("q", counts{Acked: 1, Retrying: 1, Leased: 1})
		s.ok(s.admin.PauseSubscription(s.Context(), Topic, "q"))
		s.publish(Message{Value: "ready", ID: "ready"})
		delayed := s.publish(Message{Value: "delayed", Delay: time.Hour})
		s.status(Lookup{Cancel: true}, "acked", 1)
		jobs := []Lookup{{ID: "ready"}, {Receipt: delayed}, {Receipt: Receipt{Offset: 1}}, {Receipt: Receipt{Offset: 2}}}
		for i, job := range jobs {
			job.Cancel = true
			require.Equal(s, s.status(job, "cancelled", i/2), s.status(job, "cancelled", i/2), "it can be repeated")
		}
		if !s.realTime {
			s.sleep(running.Takes)
		}
		s.kill()
		for i, job := range jobs {
			job.Wait = time.Minute
			s.status(job, "cancelled", i/2)
		}
		s.awaitCounts("q", counts{Acked: 1, Expired: 3})
		var events []protocol.TraceEventKind
		for e, err := range s.admin.Trace(s.Context(), Topic, protocol.Trace{Offset: 2}) {
			s.ok(err)
			events = append(events, e.Kind)
		}
		require.True(s, slices.Contains(events, protocol.TraceCancelled), events)
	}},

	{"a worker gives up a running job that is cancelled", []Feature{Queues, Statuses, JobControl}, func(s *scene) {
		if !s.in.Handlers {
			s.Skip("the driver's jobs do not notice a lost lease")
		}
		s.queue("q", "visibility="+s.ample(time.Second).String())
		s.putKeyed("hung", "long", "next")
		s.work(Worker{Slots: 2, Abandons: true, Drain: moment, Start: steps{"hung": s.hung(), "long": endless}.start})
		s.awaitRuns(2)
		s.status(Lookup{Cancel: true}, "cancelled", 1)
		s.awaitCounts("q", counts{Expired: 1, Leased: 1, Acked: 1})
		s.ran("hung#1", "long#1", "next#1")
	}},
}

// putKeyed stores values in partition 0, each with its first letter as the key.
func (s *scene) putKeyed(values ...string) {
	s.Helper()
	p, err := s.admin.NewProducer(client.Linger(time.Second))
	s.ok(err)
	for _, v := range values {
		s.ok(p.Async(client.Message{Topic: Topic, Partition: client.Partition(0), Key: []byte(v[:1]), Value: []byte(v)}, nil))
	}
	s.ok(p.Close(s.Context()))
}
