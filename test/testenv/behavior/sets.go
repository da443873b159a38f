package behavior

import (
	"context"
	"fmt"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// putMany stores n values, of which the one in the middle is "bad", in all partitions.
func (s *scene) putMany(n int) {
	values := make([][]string, s.partitions)
	for i := range n {
		value := fmt.Sprint(i)
		if i == n/2 {
			value = "bad"
		}
		values[i%s.partitions] = append(values[i%s.partitions], value)
	}
	for partition := range values {
		s.put(partition, client.Normal, values[partition]...)
	}
}

// setSizes returns the size of the set of each job that has started, by VALUE#ATTEMPT.
func (s *scene) setSizes() map[string]int {
	sizes := map[string]int{}
	for _, job := range s.log() {
		sizes[job.String()] = job.SetSize
	}
	return sizes
}

// badJob fails every set that has the value "bad".
var badJob = steps{"bad": {Result: FailSet}}.start

// oneBadJob is the case that 999 jobs survive a bad one with this many attempts.
func oneBadJob(attempts int) func(*scene) {
	return func(s *scene) {
		s.queue("q", fmt.Sprint("max_attempts=", attempts), "backoff_min=10ms", "backoff_max=10ms")
		s.putMany(1000)
		s.work(Worker{SetSize: 1000, SetWait: time.Hour, Start: badJob})
		s.awaitCounts("q", counts{Acked: 999, Dead: 1})
		require.Contains(s, header(s.letter("bad"), jobwire.HeaderDeadError), Reason)
		require.Equal(s, 1000, s.setSizes()["bad#1"])
	}
}

// setCases cover handlers that take several jobs.
var setCases = []testCase{
	// A broker sends a last attempt alone since the release that added flows.
	{"one bad job in a set of 1,000 gives one dead letter", []Feature{Sets, Flows}, oneBadJob(5)},
	{"one bad job in a set gives one dead letter with two attempts", []Feature{Sets, Flows}, oneBadJob(2)},

	{"with unlimited attempts, a bad job in a set blocks only itself", []Feature{Sets}, func(s *scene) {
		s.queue("q", "max_attempts=0", "backoff_min=10ms", "backoff_max=10ms")
		s.putMany(1000)
		p := s.work(Worker{SetSize: 1000, SetWait: time.Hour, Start: badJob})
		require.True(s, s.eventually(func() bool { return s.describe("q").Counts.Acked == 999 && s.setSizes()["bad#6"] == 1 }))
		s.ok(p.stop())
		require.Zero(s, s.describe("q").Counts.Dead)
	}},

	{"a job with its own limit on attempts does not lose its last one in a set", []Feature{Sets, Flows}, func(s *scene) {
		s.queue("q", "max_attempts=0", "backoff_min=10ms", "backoff_max=10ms")
		s.publish(Message{Key: "k", Value: "once", MaxAttempts: 1})
		s.publish(Message{Key: "k", Value: "twice", MaxAttempts: 2})
		s.publish(Message{Key: "k", Value: "bad", MaxAttempts: 2})
		s.work(Worker{SetSize: 100, SetWait: moment, Start: badJob})
		s.awaitCounts("q", counts{Acked: 2, Dead: 1})
		s.letter("bad")
	}},

	{"a set starts when it is full or its wait is over", []Feature{Sets}, func(s *scene) {
		s.queue("q")
		s.putMany(23)
		s.work(Worker{SetSize: 10, Slots: 2, SetWait: s.ample(time.Second)})
		s.awaitCounts("q", counts{Acked: 23})
		jobsBySize := map[int]int{}
		for _, size := range s.setSizes() {
			jobsBySize[size]++
		}
		require.Equal(s, map[int]int{10: 20, 3: 3}, jobsBySize)
	}},

	{"each job of a set has its own outcome", []Feature{Sets, Flows}, func(s *scene) {
		s.queue("q", "backoff_min=1h", "backoff_max=1h")
		answered := s.publish(Message{Value: "answered"})
		s.put(1, client.Normal, "plain", "fails", "dead", "continues")
		s.work(Worker{SetSize: 5, SetWait: time.Hour, Start: steps{
			"answered":  {Returns: ResultText},
			"fails":     {Result: Fail},
			"dead":      {Result: Dead},
			"continues": {Then: []string{"next"}},
		}.start})
		s.awaitCounts("q", counts{Acked: 3, Retrying: 1, Dead: 1, Leased: 1}) // "next" waits for a set
		require.Equal(s, ResultText, s.status(Lookup{Receipt: answered}, "acked", 1).Result)
		s.letter("dead")
	}},

	{"retries do not join a set of first deliveries", []Feature{Sets}, func(s *scene) {
		s.queue("q", "backoff_min=10ms", "backoff_max=10ms")
		s.put(0, client.Normal, "a", "b", "c", "d", "e")
		s.work(Worker{SetSize: 4, SetWait: time.Hour, Start: func(j Job) Step {
			if j.Attempt == 1 {
				return Step{Result: FailSet}
			}
			return Step{}
		}})
		s.awaitCounts("q", counts{Acked: 4, Leased: 1})
	}},

	{"a stop releases a set that has not started", []Feature{Sets, Statuses}, func(s *scene) {
		s.queue("q", "max_attempts=1")
		job := s.publish(Message{Value: "a"})
		p := s.work(Worker{SetSize: 10, SetWait: time.Hour, Drain: time.Hour})
		s.awaitCounts("q", counts{Leased: 1})
		s.ok(p.stop())
		s.status(Lookup{Receipt: job}, "ready", 0)
		s.ran()
	}},

	{"waiting for a set uses neither the lease nor the timeout", []Feature{Sets}, func(s *scene) {
		lease := s.ample(time.Second)
		s.queue("q", "max_attempts=1", "visibility="+lease.String())
		s.publish(Message{Value: "a"})
		s.work(Worker{SetSize: 10, SetWait: lease * 3 / 2, Timeout: lease / 2, NoExtend: true})
		s.awaitCounts("q", counts{Acked: 1})
	}},

	{"a job that is cancelled while it waits is left out of its set", []Feature{Sets, JobControl}, func(s *scene) {
		lease := s.ample(time.Second)
		s.queue("q", "visibility="+lease.String())
		job := s.publish(Message{Value: "cancelled"})
		s.publish(Message{Value: "kept"})
		s.work(Worker{SetSize: 10, SetWait: lease * 3 / 2})
		s.awaitCounts("q", counts{Leased: 2})
		_, err := s.in.Status(s.Context(), s.at, Lookup{Receipt: job, Queue: "q", Cancel: true})
		s.ok(err)
		s.awaitRuns(1)
		require.Equal(s, map[string]int{"kept#1": 1}, s.setSizes())
	}},

	{"the shortest timeout applies to a set, and a hung set is one hung handler", []Feature{Sets}, func(s *scene) {
		s.queue("q", "max_attempts=1")
		s.publish(Message{Value: "short", Timeout: moment})
		s.put(1, client.Normal, "a", "b")
		s.work(Worker{SetSize: 3, SetWait: time.Hour, Start: steps{"short": s.hung(), "a": s.hung(), "b": s.hung()}.start})
		s.awaitCounts("q", counts{Dead: 3})
		s.put(0, client.Normal, "c", "d", "e")
		s.awaitCounts("q", counts{Dead: 3, Acked: 3})
	}},

	{"a worker fails when hung sets outnumber its slots", []Feature{Sets}, func(s *scene) {
		s.queue("q", "max_attempts=1")
		s.put(0, client.Normal, "a", "b", "c", "d")
		ctx, cancel := context.WithTimeout(s.Context(), patience)
		defer cancel()
		w := Worker{Queue: "q", Slots: 1, SetSize: 2, SetWait: time.Hour, Timeout: moment, Drain: time.Second, Start: always(s.hung())}
		require.ErrorContains(s, s.in.Driver.Work(ctx, s.at, w), "HANDLERS_HUNG")
		s.awaitCounts("q", counts{Dead: 4})
	}},

	{"the drain timeout releases the jobs of a hung set", []Feature{Sets, Statuses}, func(s *scene) {
		s.queue("q", "visibility=1h", "max_attempts=1")
		jobs := []Receipt{s.publish(Message{Value: "a"}), s.publish(Message{Value: "b"})}
		p := s.work(Worker{SetSize: 2, SetWait: time.Hour, Drain: moment, Abandons: true, Start: always(s.hung())})
		s.awaitRuns(2)
		s.ok(p.stop())
		for _, job := range jobs {
			s.status(Lookup{Receipt: job}, "ready", 0)
		}
	}},
}
