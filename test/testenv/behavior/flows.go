package behavior

import (
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"
)

// flowCases cover chains, batches, large results, progress and the attempts of one job.
var flowCases = []testCase{
	{"the steps of a job pass the filter of its queue", []Feature{Queues, Statuses, Flows, Filters}, func(s *scene) {
		s.queue("q", "match=h=paid")
		first := s.publishEvents("paid")[0]
		s.work(Worker{Start: steps{
			"paid":  {Then: []string{"split"}},
			"split": {Batch: &Batch{Parts: []string{"part"}, Callback: "join"}},
		}.start})
		s.status(Lookup{Receipt: first, Wait: patience}, "acked", 1)
		s.ran("paid#1", "split#1", "part#1", "join#1")
	}},

	{"one handle leads through a chain, a restart and a redrive", []Feature{Queues, Statuses, Rejecting, Redriving, Flows}, func(s *scene) {
		s.queue("q")
		job := Lookup{Receipt: s.publish(Message{Value: "a"}), Wait: time.Minute}
		rejectOnce := s.rejectFirst(2)
		s.work(Worker{Results: true, Start: func(j Job) Step {
			if j.Value == "b" && rejectOnce(j).Result == Dead {
				return Step{Result: Dead}
			}
			return steps{"a": {Then: []string{"b"}}, "b": {Then: []string{"side", "c"}}}.start(j)
		}})
		s.status(job, "dead", 1)
		s.awaitCounts("q", counts{Acked: 1, Dead: 1})
		s.kill()
		s.ok(s.in.Driver.Redrive(s.Context(), s.at, false))
		require.Contains(s, s.status(job, "acked", 1).Result, ResultText)
		s.awaitCounts("q", counts{Acked: 4, Dead: 1})
		s.ran("a#1", "b#1", "b#1", "side#1", "c#1")
	}},

	{"one redrive completes a batch whose part and callback have died", []Feature{Queues, Statuses, Rejecting, Redriving, Flows}, func(s *scene) {
		s.queue("q")
		job := Lookup{Receipt: s.publish(Message{Value: "a"}), Wait: time.Minute}
		var fixed atomic.Bool
		s.work(Worker{Slots: 2, Start: func(j Job) Step {
			if j.Value != "a" && !fixed.Load() {
				return Step{Result: Dead}
			}
			return steps{
				"a":    {Batch: &Batch{Parts: []string{"part"}, Callback: "callback"}},
				"part": {Takes: moment, Returns: "repaired"},
			}.start(j)
		}})
		s.awaitCounts("q", counts{Acked: 1, Dead: 2})
		fixed.Store(true)
		s.ok(s.in.Driver.Redrive(s.Context(), s.at, false))
		s.status(job, "acked", 1)
		s.ran("a#1", "part#1", "callback#1", "part#1", "callback#1")
		require.Equal(s, []Part{{"acked", "repaired"}}, s.log()[4].Parts)
	}},

	{"cancelling a chain at a dead step is final", []Feature{Queues, Statuses, Rejecting, Redriving, Flows}, func(s *scene) {
		s.queue("q")
		job := Lookup{Receipt: s.publish(Message{Value: "a"}), Follow: true}
		s.work(Worker{Start: steps{"a": {Then: []string{"b"}}, "b": {Result: Dead}}.start})
		s.awaitCounts("q", counts{Acked: 1, Dead: 1})
		s.status(Lookup{Receipt: job.Receipt, Cancel: true}, "cancelled", 1)
		s.ok(s.in.Driver.Redrive(s.Context(), s.at, false))
		s.status(job, "cancelled", 1)
		s.awaitCounts("q", counts{Acked: 1, Dead: 1})
	}},

	{"a callback sees how each part has ended", []Feature{Queues, Statuses, Rejecting, Flows}, func(s *scene) {
		s.queue("q", "backoff_min=0")
		job := Lookup{Receipt: s.publish(Message{Value: "a"}), Wait: time.Minute}
		large := strings.Repeat("é", 1<<19)
		s.work(Worker{Slots: 3, Start: steps{
			"a":      {Batch: &Batch{Parts: []string{"large", "dead", "slow", "chain"}, Callback: "callback"}},
			"large":  {Returns: large},
			"dead":   {Result: Dead},
			"slow#1": {Takes: moment, Result: Fail},
			"chain":  {Then: []string{"end"}},
			"end":    {Returns: "end of the chain"},

			"callback": {Batch: &Batch{Callback: "empty"}},
			"empty":    {Returns: "done"},
		}.start})
		require.Equal(s, "done", s.status(job, "acked", 1).Result)
		s.ran("a#1", "large#1", "dead#1", "slow#1", "slow#2", "chain#1", "end#1", "callback#1", "empty#1")
		log := s.log()
		want := []Part{{"acked", large}, {"dead", ""}, {"acked", ""}, {"acked", "end of the chain"}}
		require.True(s, slices.Equal(want, log[len(log)-2].Parts), "the callback saw other parts")
		require.Empty(s, log[len(log)-1].Parts)
	}},

	{"a batch outlasts a restart, and is cancelled through its handle", []Feature{Queues, Statuses, Snoozing, Flows}, func(s *scene) {
		s.queue("q")
		job := Lookup{Receipt: s.publish(Message{Value: "a"}), Follow: true}
		s.work(Worker{Snooze: time.Hour, Start: steps{
			"a":     {Batch: &Batch{Parts: []string{"quick", "stuck"}, Callback: "callback"}},
			"stuck": {Result: Snooze},
		}.start})
		s.awaitCounts("q", counts{Acked: 2, Retrying: 1})
		for _, interrupt := range []func(){s.kill, s.stop} {
			interrupt()
			require.Equal(s, "1 of 2 parts", s.status(job, "waiting", 1).Progress)
		}
		s.status(Lookup{Receipt: job.Receipt, Cancel: true}, "cancelled", 1)
		s.kill()
		s.status(job, "cancelled", 1)
		s.awaitCounts("q", counts{Acked: 2, Expired: 1})
		s.ran("a#1", "quick#1", "stuck#1")
	}},

	{"a batch counts as the work of its job's key", []Feature{Queues, JobControl, Flows, Inheriting}, func(s *scene) {
		s.queue("q", "key_in_flight=1")
		s.putKeyed("a1")
		s.work(Worker{Slots: 3, Drain: moment, Start: steps{
			"a1":    {Batch: &Batch{Parts: []string{"first", "second"}, Callback: "callback"}},
			"first": endless,
		}.start})
		s.awaitCounts("q", counts{Acked: 1, Leased: 1, Ready: 1})
		s.awaitRuns(2)
		s.sleep(moment)
		s.ran("a1#1", "first#1")
	}},

	{"the parts of a batch run side by side in an ordered queue", []Feature{Queues, JobControl, Flows, Inheriting}, func(s *scene) {
		s.queue("q", "ordered=yes")
		s.putKeyed("a1")
		s.work(Worker{Slots: 3, Drain: moment, Start: steps{
			"a1":    {Batch: &Batch{Parts: []string{"first", "second"}, Callback: "callback"}},
			"first": endless,
		}.start})
		s.awaitCounts("q", counts{Acked: 2, Leased: 1})
	}},

	{"a status shows the progress of the running attempt", []Feature{Queues, Statuses, Flows}, func(s *scene) {
		s.queue("q")
		job := Lookup{Receipt: s.publish(Message{Value: "a"}), Queue: "q"}
		finish := make(chan struct{})
		release := sync.OnceFunc(func() { close(finish) })
		defer release()
		s.work(Worker{Start: always(Step{Progress: "half", Takes: time.Hour, Finish: finish})})
		require.True(s, s.eventually(func() bool {
			status, err := s.in.Status(s.Context(), s.at, job)
			return err == nil && status.Progress == "half"
		}))
		release()
		job.Wait = time.Minute
		require.Empty(s, s.status(job, "acked", 1).Progress)
	}},

	{"a job's own attempts lower the limit that its queue names, and do not raise it", []Feature{Queues, Statuses, Flows}, func(s *scene) {
		s.queue("q", "max_attempts=2", "backoff_min=0")
		s.work(Worker{Start: always(Step{Result: Fail})})
		for own, want := range map[uint16]int{0: 2, 1: 1, 4: 2} {
			s.status(Lookup{Receipt: s.publish(Message{Value: "a", MaxAttempts: own}), Wait: time.Minute}, "dead", want)
		}
	}},

	{"a job's own attempts raise the default limit", []Feature{Queues, Statuses, Flows}, func(s *scene) {
		s.queue("q", "backoff_min=0")
		s.work(Worker{Start: always(Step{Result: Fail})})
		s.status(Lookup{Receipt: s.publish(Message{Value: "a", MaxAttempts: 7}), Wait: time.Minute}, "dead", 7)
	}},

	{"a job's own attempts leave no gap in an ordered queue without a limit", []Feature{Queues, Statuses, Flows}, func(s *scene) {
		s.queue("q", "ordered=yes", "max_attempts=0", "backoff_min=0")
		s.work(Worker{Start: func(j Job) Step {
			if j.Attempt < 3 {
				return Step{Result: Fail}
			}
			return Step{}
		}})
		s.status(Lookup{Receipt: s.publish(Message{Key: "k", Value: "a", MaxAttempts: 1}), Wait: time.Minute}, "acked", 3)
	}},
}
