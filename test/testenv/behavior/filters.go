package behavior

import (
	"context"
	"time"

	"github.com/stretchr/testify/require"
)

// filterCases cover queues that take only some messages.
var filterCases = []testCase{
	{"filters see the header of a message", []Feature{Filters}, func(s *scene) {
		s.queue("q")
		s.queue("exact", "match=h=paid,é")
		s.queue("prefix", "match=h=pa*")
		s.publishEvents("paid", "packed", "paid.late", "Paid", "é")
		s.publish(Message{Value: "paid"})
		s.awaitCounts("q", counts{Ready: 6})
		s.awaitFiltered("exact", 4, counts{Ready: 2})
		s.awaitFiltered("prefix", 3, counts{Ready: 3})
	}},

	{"a worker creates its queue with a filter and outlasts a change", []Feature{Queues, Filters, Matching}, func(s *scene) {
		s.publishEvents("placed", "paid")
		s.work(Worker{Match: "h=paid"})
		s.awaitRuns(1)
		s.awaitFiltered("q", 1, counts{Acked: 1})

		s.alterQueue("q", "match=h=placed,sent")
		s.sleep(s.ample(moment)) // for the change to reach every leader
		s.publishEvents("paid", "sent")
		s.awaitFiltered("q", 2, counts{Acked: 2})
		s.alterQueue("q", "match=-")
		s.sleep(s.ample(moment))
		s.publishEvents("lost")
		s.awaitFiltered("q", 2, counts{Acked: 3})
		s.ran("paid#1", "sent#1", "lost#1")
	}},

	{"a new filter makes dead letters of the waiting jobs that do not match", []Feature{Queues, Filters, Matching}, func(s *scene) {
		s.queue("q")
		s.publishEvents("placed", "refunded", "placed")
		s.alterQueue("q", "match=h=refunded")
		s.work(Worker{Match: "h=refunded"})
		s.awaitCounts("q", counts{Acked: 1, Dead: 2})
		s.awaitRuns(1)
		s.ran("refunded#1")
	}},

	{"another system's wildcard is refused unless it is escaped", []Feature{Queues, Filters, Matching}, func(s *scene) {
		s.publishEvents("order.placed", "order.#")
		ctx, cancel := context.WithTimeout(s.Context(), patience)
		defer cancel()
		err := s.in.Driver.Work(ctx, s.at, Worker{Queue: "q", Match: "h=order.#", Slots: 1, Drain: moment})
		require.ErrorContains(s, err, "you probably mean h=order.*")

		s.work(Worker{Match: `h=order.\#`})
		s.awaitRuns(1)
		s.awaitFiltered("q", 1, counts{Acked: 1})
	}},

	{"a worker with another or a bad filter is refused", []Feature{Queues, Filters, Matching}, func(s *scene) {
		s.queue("q", "match=h=paid")
		ctx, cancel := context.WithTimeout(s.Context(), patience)
		defer cancel()
		for pattern, reason := range map[string]string{"h=sent": "EXISTS", "h=p*d": "has a * before its end"} {
			err := s.in.Driver.Work(ctx, s.at, Worker{Queue: "q", Match: pattern, Slots: 1, Drain: moment})
			require.ErrorContains(s, err, reason)
		}
		require.Equal(s, "h=paid", s.describe("q").Spec.Match)
	}},

	{"a filtered message uses no rate and its status says so", []Feature{Queues, Statuses, Delays, Filters, Matching}, func(s *scene) {
		s.queue("q", "match=h=paid", "rate=1/h", "ordered=yes")
		events := s.publishEvents("placed", "paid")
		delayed := s.publish(Message{Value: "late", Delay: time.Second})
		s.work(Worker{})
		require.True(s, s.status(Lookup{Receipt: delayed, Wait: patience}, "settled", 0).Filtered)
		require.False(s, s.status(Lookup{Receipt: events[1], Wait: patience}, "acked", 1).Filtered)
		require.True(s, s.status(Lookup{Receipt: events[0]}, "settled", 0).Filtered)
		require.True(s, s.status(Lookup{Receipt: events[0], Cancel: true}, "settled", 0).Filtered)
		s.ran("paid#1")
	}},
}

// publishEvents publishes messages of one key, each with its value also in its header.
func (s *scene) publishEvents(types ...string) (receipts []Receipt) {
	s.Helper()
	for _, name := range types {
		receipts = append(receipts, s.publish(Message{Key: "k", Value: name, Header: name}))
	}
	return receipts
}
