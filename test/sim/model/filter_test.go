package model

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// withFilteredMessage adds a third message to twoJobs, which the queue does not want.
func withFilteredMessage() (*JobTopic, *Queue) {
	t, q := twoJobs()
	q.Filters.Initial = Filter{"refund", "payment.*"}
	t.Publishes[0].Events = []string{"refund"}
	t.Publishes[1].Events = []string{"payment.failed"}

	address := Address{Offset: 2}
	t.Publishes = append(t.Publishes, &Publish{Call: Call{Start: 5 * ms, End: 6 * ms, Outcome: Done},
		Number: 2, Key: "k", Address: address, Events: []string{"refunded", "refund"}})
	t.Stored = append(t.Stored, &Message{Address: address, Number: 2, Intact: true, Sequence: 2, At: 5 * ms})
	q.Trace = append(q.Trace, Event{Address: address, Kind: Filtered, Sequence: 4, At: 7 * ms})
	q.Statuses = []Status{{Number: 2, State: StateSettled, Filtered: true}}
	q.Counts = Counts{Accepted: 3, Acked: 2, Filtered: 1}
	return t, q
}

func TestRulesOfFilters(t *testing.T) {
	removal := func(outcome Outcome) func(*Queue) {
		return func(q *Queue) {
			q.Filters.Changes = []FilterChange{{Call: Call{Start: 2 * ms, End: 3 * ms, Outcome: outcome}}}
		}
	}
	backlog := func(n int) func(*Queue) {
		return func(q *Queue) {
			q.Diagnoses = []Diagnosis{{Call: happened(400 * ms), Account: Account{Unsettled: n, Jobs: Balance{Before: n, Now: n}}}}
		}
	}
	for _, c := range []struct {
		name   string
		plant  func(*Queue)
		broken Rule
	}{
		{"a match is filtered", func(q *Queue) { q.Filters.Initial[0] = "refund*" }, "filter/match"},
		{"another message is delivered", func(q *Queue) { q.Filters.Initial[1] = "payment." }, "filter/other"},
		{"the status says acked", func(q *Queue) { q.Statuses[0] = Status{Number: 2, State: StateAcked} }, "filter/status"},
		{"it is dead-lettered", func(q *Queue) { q.Letters = []Letter{{Origin: Address{Offset: 2}, Intact: true}} }, "filter/unused"},
		{"the filter was removed", removal(Done), "filter/match"},
		{"the filter may have been removed", removal(Unknown), ""},
		{"the backlog lacks a match", backlog(0), "filter/backlog"},
		{"the backlog is exact", backlog(1), ""},
		{"the backlog has another message", backlog(2), "filter/backlog"},
	} {
		topic, q := withFilteredMessage()
		c.plant(q)
		var broken Rule
		if verdict := topic.Check(); verdict.Failed() {
			broken = verdict[0].Rule
		}
		require.Equal(t, c.broken, broken, c.name)
	}
}
