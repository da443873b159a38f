package behavior

import (
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
)

// Isolation means that by default, an action on one queue affects no other reader.
const Isolation Feature = "isolating queues"

// isolationCases cover the rule that an action on one queue affects no other queue, group or reader.
var isolationCases = []testCase{
	{"a redrive reaches only the queue that failed", []Feature{Queues, Rejecting, Redriving, Isolation}, func(s *scene) {
		s.queue("q")
		s.queue("other")
		s.put(1, client.Normal, "a")
		s.work(Worker{Start: s.rejectFirst(1)})
		s.awaitCounts("q", counts{Dead: 1})
		s.ok(s.in.Driver.Redrive(s.Context(), s.at, false))
		s.awaitCounts("q", counts{Dead: 1, Acked: 1})
		s.awaitFiltered("other", 1, counts{Ready: 1}) // the copy is skipped
	}},

	{"a reader gets no redriven copy", []Feature{Queues, Rejecting, Redriving, Streams, Isolation}, func(s *scene) {
		s.queue("q")
		s.put(1, client.Normal, "a")
		s.work(Worker{Start: s.rejectFirst(1)})
		s.awaitCounts("q", counts{Dead: 1})
		s.ok(s.in.Driver.Redrive(s.Context(), s.at, false))
		s.awaitCounts("q", counts{Dead: 1, Acked: 1})
		s.put(1, client.Normal, "b")
		s.readerGets("a", "b")
	}},

	{"cancelling a delayed job does not take it from another queue", []Feature{Queues, Statuses, Delays, JobControl, Isolation}, func(s *scene) {
		s.queue("q")
		s.queue("other")
		delayed := s.publish(Message{Value: "reminder", Delay: time.Hour})
		_, err := s.in.Status(s.Context(), s.at, Lookup{Queue: "q", Receipt: delayed, Cancel: true})
		require.NoError(s, err)
		s.status(Lookup{Queue: "q", Receipt: delayed}, "cancelled", 0)
		s.status(Lookup{Queue: "other", Receipt: delayed}, "delayed", 0)
	}},
}

// flowIsolationCases cover that rule for the steps of flows.
var flowIsolationCases = []testCase{
	{"a reader gets no step of a flow", []Feature{Queues, Flows, Streams, Isolation}, func(s *scene) {
		s.queue("q")
		s.put(1, client.Normal, "a")
		s.work(Worker{Start: steps{
			"a":     {Then: []string{"split"}},
			"split": {Batch: &Batch{Parts: []string{"part"}, Callback: "join"}},
		}.start})
		s.awaitCounts("q", counts{Acked: 4})
		s.put(1, client.Normal, "b")
		s.readerGets("a", "b")
	}},
}

// readerGets checks the first values that a reader of the interface gets.
func (s *scene) readerGets(want ...string) {
	s.Helper()
	records, _, err := s.in.Driver.Resume(s.Context(), s.at, "", len(want))
	s.ok(err)
	var got []string
	for _, r := range records {
		got = append(got, r.Value)
	}
	require.Equal(s, want, got)
}
