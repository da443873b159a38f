package behavior

import (
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
)

// outageCases cover workers that cannot reach the broker for longer than the visibility. A job whose lease is lost
// still ends as its Step says, so a loss shows as a second run or a dead letter.
var outageCases = []testCase{
	{"the time that the broker is down does not count against a last attempt", []Feature{Queues, Outages}, func(s *scene) {
		lease := s.outageLease()
		s.queue("q", "visibility="+lease.String(), "max_attempts=1")
		s.put(0, client.Normal, "ends meanwhile", "ends later")
		s.work(Worker{Slots: 2, Start: steps{"ends meanwhile": {Takes: lease}, "ends later": {Takes: 4 * lease}}.start})
		s.awaitRuns(2)
		s.publish(Message{Value: "commits the leases", Delay: time.Hour})
		s.brokers.blackout(2 * lease)
		s.awaitCounts("q", counts{Acked: 2})
		s.ran("ends meanwhile#1", "ends later#1")
	}},

	{"a worker keeps its jobs while its link is cut", []Feature{Queues, Outages}, func(s *scene) {
		keepsJobs(s, "backoff_min=1m")
	}},

	{"a worker does not get its own job again after a cut link", []Feature{Queues, Outages}, func(s *scene) {
		keepsJobs(s, "backoff_min=0")
	}},

	{"a job that another worker took during a cut link stays with that one", []Feature{Queues, Outages}, func(s *scene) {
		lease := s.outageLease()
		s.queue("q", "visibility="+lease.String(), "backoff_min=0")
		s.put(0, client.Normal, "a")
		first := s.work(Worker{Start: always(Step{Takes: lease})})
		s.awaitRuns(1)
		first.cut(true)
		second := s.work(Worker{Drain: moment, Start: always(endless)})
		s.awaitRuns(2)
		first.cut(false)
		s.sleep(lease + reconnect)
		require.Equal(s, counts{Accepted: 1, Leased: 1}, s.describe("q").Counts)
		s.ok(first.stop())
		s.ok(second.stop())
		s.ran("a#1", "a#2")
	}},
}

// reconnect is the longest pause between a client's attempts to reach the broker.
const reconnect = 2 * time.Second

// outageLease returns the visibility for a case. In real time, a late extension must not end a lease.
func (s *scene) outageLease() time.Duration {
	if s.realTime {
		return 5 * time.Second
	}
	return 2 * time.Second
}

// keepsJobs cuts the link of a worker with a free slot until its leases have run out.
func keepsJobs(s *scene, backoff string) {
	lease := s.outageLease()
	s.queue("q", "visibility="+lease.String(), backoff)
	s.put(0, client.Normal, "ends meanwhile", "ends later")
	p := s.work(Worker{Slots: 3, Start: steps{"ends meanwhile": {Takes: lease}, "ends later": {Takes: 4 * lease}}.start})
	s.awaitRuns(2)
	p.cut(true)
	require.True(s, s.eventually(func() bool { return s.describe("q").Counts.Leased == 0 }))
	s.sleep(lease)
	p.cut(false)
	s.awaitCounts("q", counts{Acked: 2})
	s.ran("ends meanwhile#1", "ends later#1")
}
