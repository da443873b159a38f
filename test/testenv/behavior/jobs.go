package behavior

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// jobCases cover snoozing, rates, statuses and results.
var jobCases = []testCase{
	{"a snooze uses no attempt and keeps the place in its key", []Feature{Queues, Snoozing}, func(s *scene) {
		s.queue("q", "max_attempts=1", "ordered=yes")
		first := s.publish(Message{Key: "k", Value: "a"})
		s.publish(Message{Key: "k", Value: "b"})
		s.work(Worker{Slots: 2, Snooze: time.Second, Start: s.snoozeFirst(2)})
		s.awaitCounts("q", counts{Acked: 2})
		require.Equal(s, []string{"a#1", "a#1", "a#1", "b#1"}, s.jobs())
		s.startedAfter("b#1", s.startOf("a#1"), 2*time.Second)
		snoozes := 0
		for e, err := range s.admin.Trace(s.Context(), Topic, protocol.Trace{Partition: first.Partition, Offset: first.Offset}) {
			s.ok(err)
			if e.Kind == protocol.TraceSnoozed {
				snoozes++
				require.Contains(s, e.Reason, Reason)
				require.InDelta(s, time.Second, e.Until-e.At, float64(s.ample(moment)))
			}
		}
		require.Equal(s, 2, snoozes)
	}},

	{"a snooze survives a killed and a stopped broker", []Feature{Queues, Snoozing}, func(s *scene) {
		s.queue("q", "max_attempts=1")
		s.put(0, client.Normal, "a")
		s.work(Worker{Snooze: 30 * time.Second, Start: s.snoozeFirst(1)})
		s.awaitCounts("q", counts{Retrying: 1})
		s.sleep(moment)
		s.kill()
		s.stop()
		s.awaitCounts("q", counts{Acked: 1})
		s.ran("a#1", "a#1")
		s.onTime(s.log()[0].at.Add(30*time.Second), s.log()[1].at)
	}},

	{"workers share a queue's rate and reach it", []Feature{Queues}, func(s *scene) {
		s.queue("q", "rate=5/s")
		s.fill(0, 24)
		s.work(Worker{Slots: 8})
		s.work(Worker{Slots: 8})
		s.awaitCounts("q", counts{Acked: 24})
		s.keptRate(5)
		if !s.realTime {
			require.Less(s, s.log()[23].at.Sub(s.log()[0].at), 24*time.Second/5)
		}
	}},

	{"a new leader does not exceed the rate", []Feature{Queues, SharedRate}, func(s *scene) {
		s.queue("q", "rate=4/m")
		s.fill(0, 2)
		s.work(Worker{Slots: 4})
		s.awaitCounts("q", counts{Acked: 1, Ready: 1})
		s.sleep(moment)
		s.kill()
		s.awaitCounts("q", counts{Acked: 2})
		s.keptRate(4.0 / 60)
	}},

	{"a status follows a job from its delay to its result", []Feature{Queues, Statuses, Delays, IDs}, func(s *scene) {
		unit := s.ample(time.Second)
		s.queue("q", fmt.Sprint("backoff_min=", 2*unit))
		s.queue("other")
		began := time.Now()
		byTicket := Lookup{Receipt: s.publish(Message{Key: "k", Value: "a", ID: "job-1", Delay: 2 * unit})}
		byID, byOffset := Lookup{ID: "job-1"}, Lookup{Receipt: Receipt{Partition: byTicket.Partition}}
		s.onTime(began.Add(2*unit), s.status(byID, "delayed", 0).NextAttempt)
		s.sleep(3 * unit)
		s.status(byTicket, "ready", 0)
		s.work(Worker{Results: true, Start: steps{"a#1": {Takes: unit, Result: Fail}}.start})
		s.awaitRuns(1)
		s.status(byOffset, "leased", 1)
		byID.Wait = 2 * unit
		failed := s.status(byID, "retrying", 1)
		require.Contains(s, failed.Error, Reason)
		s.onTime(s.startOf("a#1").Add(3*unit), failed.NextAttempt)
		byID.Wait = time.Minute
		done := s.status(byID, "acked", 2)
		s.onTime(s.startOf("a#2"), time.Now())
		require.True(s, strings.HasSuffix(done.Result, ResultText), done.Result)
		require.Equal(s, failed.Error, done.Error)
		for _, interrupt := range []func(){s.kill, s.stop} {
			interrupt()
			for _, l := range []Lookup{byTicket, byID, byOffset} {
				require.Equal(s, done, s.status(l, "acked", 2))
			}
		}
		byOffset.Queue = "other"
		s.status(byOffset, "ready", 0)
	}},

	{"a wait by ID follows its own job among those that share a ticket", []Feature{Queues, Statuses, Rejecting}, func(s *scene) {
		s.queue("q")
		s.work(Worker{Start: steps{"bad": {Result: Dead}}.start})
		p, err := s.admin.NewProducer(client.ShareTickets(), client.Linger(time.Second))
		s.ok(err)
		due := time.Now().Add(s.ample(time.Second))
		for _, id := range []string{"good", "bad"} {
			s.ok(p.Async(client.Message{Topic: Topic, Partition: client.Partition(0), ID: id, Value: []byte(id), DeliverAt: due}, nil))
		}
		s.ok(p.Close(s.Context()))
		s.status(Lookup{ID: "bad", Wait: time.Minute}, "dead", 1)
	}},

	{"a status tells how a job ended", []Feature{Queues, Statuses, Delays, Cancelling, TTLs, Rejecting}, func(s *scene) {
		s.queue("q")
		s.status(Lookup{Receipt: s.publish(Message{Value: "late", TTL: time.Second}), Wait: time.Minute}, "expired", 0)
		delayed := s.publish(Message{Value: "unwanted", Delay: time.Hour})
		_, err := s.in.Driver.Cancel(s.Context(), s.at, delayed, false)
		s.ok(err)
		s.status(Lookup{Receipt: delayed}, "cancelled", 0)
		s.work(Worker{Start: steps{"bad": {Result: Dead}}.start})
		require.Contains(s, s.status(Lookup{Receipt: s.publish(Message{Value: "bad"}), Wait: time.Minute}, "dead", 1).Error, Reason)
		require.Empty(s, s.status(Lookup{Receipt: s.publish(Message{Value: "good"}), Wait: time.Minute}, "acked", 1).Result)
		for _, l := range []Lookup{{ID: "never"}, {Receipt: Receipt{Offset: 99}}, {Receipt: Receipt{Ticket: 1}}, {Receipt: Receipt{Ticket: 999}}} {
			l.Queue = "q"
			_, err := s.in.Status(s.Context(), s.at, l)
			require.ErrorContains(s, err, "UNKNOWN_JOB")
		}
	}},
}

// snoozeFirst makes the first n jobs snooze.
func (s *scene) snoozeFirst(n int) func(Job) Step {
	return func(Job) Step {
		if len(s.log()) <= n {
			return Step{Result: Snooze}
		}
		return Step{}
	}
}

// keptRate checks that between any two starts, the rate was exceeded by no more than is allowed.
func (s *scene) keptRate(perSecond float64) {
	s.Helper()
	jitter := s.ample(100*time.Millisecond) / 2 // of the way from the leader to a worker
	log := s.log()
	for first := range log {
		for last := first; last < len(log); last++ {
			span := log[last].at.Sub(log[first].at)
			allowed := perSecond*(span+jitter).Seconds() + max(perSecond, 1)
			require.LessOrEqual(s, float64(last-first+1), allowed, "jobs that started within %v", span)
		}
	}
}

// status asks for a status through the interface, by default in the queue q, and checks its state and attempts.
func (s *scene) status(l Lookup, state string, attempts int) Status {
	s.Helper()
	l.Queue = cmp.Or(l.Queue, "q")
	got, err := s.in.Status(s.Context(), s.at, l)
	s.ok(err)
	require.Equal(s, state, got.State)
	require.Equal(s, attempts, got.Attempts)
	require.Equal(s, !slices.Contains([]string{"delayed", "ready", "leased", "retrying", "waiting"}, state), got.Ended)
	return got
}
