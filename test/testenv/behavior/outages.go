package behavior

import (
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
)

// outageCases cover workers that cannot reach the broker for longer than the visibility. A job whose lease is lost
// still ends as its Step says, so a loss shows as a second run or a missing ack.
//
// In real time, a worker can be so late that a short lease runs out at any point. So the cases end their jobs
// themselves, and only leases that their worker can reclaim are short.
var outageCases = []testCase{
	{"a worker keeps its jobs while the broker is down", []Feature{Queues, Outages}, func(s *scene) {
		s.outageQueue(longBackoff, "lease_committed=true")
		if !s.realTime { // nothing is reclaimed after a last attempt, so the restart must prolong the leases
			s.alterQueue("q", "max_attempts=1")
		}
		_, finishFirst, finishSecond := s.runTwoJobs()
		time.AfterFunc(s.outageLease(), finishFirst)
		s.brokers.blackout(2 * s.outageLease())
		s.awaitCounts("q", counts{Acked: 1, Leased: 1})
		s.sleep(s.outageLease())
		finishSecond()
		s.awaitCounts("q", counts{Acked: 2})
		s.ran("first#1", "second#1")
	}},

	{"a worker keeps its jobs while its link is cut", []Feature{Queues, Outages}, func(s *scene) {
		keepsJobs(s, longBackoff)
	}},

	{"a worker does not get its own job again after a cut link", []Feature{Queues, Outages}, func(s *scene) {
		keepsJobs(s, noBackoff)
	}},

	{"a job that another worker took during a cut link stays with that one", []Feature{Queues, Outages}, func(s *scene) {
		s.outageQueue(noBackoff)
		s.put(0, client.Normal, "a")
		step, finish := untilFinished()
		first := s.work(Worker{Drain: patience, Start: always(step)})
		s.awaitRuns(1)
		first.cut(true)
		s.lengthenNewLeases()
		second := s.work(Worker{Drain: moment, Start: always(endless)})
		s.awaitRuns(2)
		finish()
		s.sleep(moment)
		first.cut(false)
		s.sleep(reconnect + moment)
		s.ok(first.stop()) // waits for the answer to its ack
		s.awaitCounts("q", counts{Leased: 1})
		s.ok(second.stop())
		s.ran("a#1", "a#2")
	}},
}

const (
	// reconnect is the longest pause between a client's attempts to reach the broker.
	reconnect = 2 * time.Second

	noBackoff   = "backoff_min=0"
	longBackoff = "backoff_min=1h" // outlasts the case
)

// outageLease returns the visibility for a case. Python and TypeScript wait a third of it for an answer.
func (s *scene) outageLease() time.Duration {
	if s.realTime {
		return 5 * time.Second
	}
	return 2 * time.Second
}

// outageQueue creates the queue q with short leases.
func (s *scene) outageQueue(settings ...string) {
	s.Helper()
	s.queue("q", append(settings, "visibility="+s.outageLease().String(), "backoff_max=1h")...)
	if s.realTime { // a slow node can lose its leadership, and with it the leases that are not committed
		s.alterQueue("q", "lease_committed=true")
	}
}

// lengthenNewLeases keeps further deliveries from running out in real time. Running jobs keep their short leases,
// because Python and TypeScript extend a lease by its first length.
func (s *scene) lengthenNewLeases() {
	s.Helper()
	if s.realTime {
		s.alterQueue("q", "visibility=1h")
	}
}

// untilFinished returns a job that runs until finish is called, and is then acked.
func untilFinished() (_ Step, finish func()) {
	finished := make(chan struct{})
	return Step{Takes: time.Hour, Finish: finished}, func() { close(finished) }
}

// runTwoJobs starts the jobs "first" and "second" in a worker that has a further slot.
func (s *scene) runTwoJobs() (p *process, finishFirst, finishSecond func()) {
	s.Helper()
	first, finishFirst := untilFinished()
	second, finishSecond := untilFinished()
	s.put(0, client.Normal, "first", "second")
	p = s.work(Worker{Slots: 3, Start: steps{"first": first, "second": second}.start})
	s.awaitRuns(2)
	return p, finishFirst, finishSecond
}

// keepsJobs cuts the link of a worker until its leases have run out. One job ends meanwhile, and one afterwards.
func keepsJobs(s *scene, backoff string) {
	s.outageQueue(longBackoff)
	p, finishFirst, finishSecond := s.runTwoJobs()
	p.cut(true)
	s.ok(s.admin.PauseSubscription(s.Context(), Topic, "q")) // a receive from before the cut must not take the jobs
	s.alterQueue("q", backoff)
	finishFirst()
	require.True(s, s.eventually(func() bool { return s.describe("q").Counts.Leased == 0 }))
	s.lengthenNewLeases()
	s.sleep(s.outageLease())
	s.ok(s.admin.ResumeSubscription(s.Context(), Topic, "q"))
	p.cut(false)
	s.awaitCounts("q", counts{Acked: 1, Leased: 1})
	s.sleep(s.outageLease())
	finishSecond()
	s.awaitCounts("q", counts{Acked: 2})
	s.ran("first#1", "second#1")
}
