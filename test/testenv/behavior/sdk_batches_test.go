//go:build clients

package behavior

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
)

func (s *scene) sdk() sdkDriver { return s.in.Driver.(sdkDriver) }

// outcome is what became of one message among many.
type outcome struct {
	Receipt
	Error string
}

// publishMany uses the bulk call, or else concurrent calls of one client.
func (d sdkDriver) publishMany(ctx context.Context, e Endpoint, bulk bool, messages []Message) ([]outcome, error) {
	var args []fields
	for _, m := range messages {
		args = append(args, publishArgs(m))
	}
	var outcomes []outcome
	err := d.call(ctx, e, "publish_many", fields{"bulk": bulk, "messages": args}, &outcomes, nil)
	return outcomes, err
}

func (s *scene) publishMany(bulk bool, messages ...Message) []outcome {
	s.Helper()
	outcomes, err := s.sdk().publishMany(s.Context(), s.at, bulk, messages)
	s.ok(err)
	require.Len(s, outcomes, len(messages))
	return outcomes
}

// jobResult is part of a status.
type jobResult struct {
	State, Result string
	ResultError   string `json:"result_error"`
}

// waitMany waits for all jobs at once, with one client.
func (s *scene) waitMany(published []outcome) (results []jobResult) {
	s.Helper()
	var jobs []fields
	for _, o := range published {
		require.Empty(s, o.Error)
		jobs = append(jobs, fields{"partition": o.Partition, "offset": o.Offset})
	}
	s.ok(s.sdk().call(s.Context(), s.at, "wait_many", fields{"queue": "q", "jobs": jobs}, &results, nil))
	require.Len(s, results, len(jobs))
	return results
}

func numbered(n int, key string) (messages []Message) {
	for i := range n {
		messages = append(messages, Message{Key: key, Value: fmt.Sprint(i)})
	}
	return messages
}

// limitConnections fails the case if the driver opens more than n connections from now on.
func (s *scene) limitConnections(n int) {
	var mu sync.Mutex
	seen := map[string]bool{}
	s.Cleanup(func() { require.LessOrEqual(s, len(seen), n, "connections") })
	s.proxy(func(w http.ResponseWriter, r *http.Request, broker http.Handler) {
		mu.Lock()
		seen[r.RemoteAddr] = true
		mu.Unlock()
		broker.ServeHTTP(w, r)
	})
}

// batchCases cover requests that a client of the HTTP API joins.
var batchCases = []testCase{
	{"a burst uses few connections and all partitions", nil, func(s *scene) {
		s.limitConnections(150)
		for _, bulk := range []bool{false, true} {
			outcomes := s.publishMany(bulk, numbered(400, "")...)
			values := map[Receipt]string{}
			for _, r := range s.stored(Topic) {
				values[Receipt{Partition: r.Partition, Offset: r.Offset}] = string(r.Value)
			}
			shares := make([]int, s.partitions)
			for i, o := range outcomes {
				require.Empty(s, o.Error)
				require.Equal(s, fmt.Sprint(i), values[o.Receipt])
				shares[o.Partition]++
			}
			require.Greater(s, slices.Min(shares), len(outcomes)/s.partitions/2)
		}
	}},

	{"each message of a batch has its own outcome", nil, func(s *scene) {
		s.publish(Message{Value: "first", ID: "taken"})
		for _, bulk := range []bool{false, true} {
			outcomes := s.publishMany(bulk,
				Message{Value: "a"},
				Message{Value: "other", ID: "taken"},
				Message{Value: "first", ID: "taken"},
				Message{Value: "invalid", ID: strings.Repeat("x", 5000)},
				Message{Value: "later", Delay: time.Hour},
				Message{Value: "overdue", Delay: -time.Second, Lane: client.High},
				Message{Value: strings.Repeat("x", 2<<20)})
			for i, want := range []string{"^$", "ID_CONFLICT", "^$", "BAD_REQUEST", "^$", "^$", "TOO_LARGE"} {
				require.Regexp(s, want, outcomes[i].Error, "message %d", i)
			}
			require.True(s, outcomes[2].Duplicate)
			require.NotZero(s, outcomes[4].Ticket)
		}
		require.ElementsMatch(s, []string{"first", "a", "overdue", "a", "overdue"}, valuesOf(s.stored(Topic)))
	}},

	{"a bulk call keeps the order of a key through retries", nil, func(s *scene) {
		s.inject(faults{"messages": {refuse(503, "NOT_LEADER"), pass, refuse(503, "NOT_LEADER")}})
		messages := numbered(30, "k")
		for i := range messages {
			messages[i].Value += strings.Repeat(" ", 50_000) // so that they need several requests
		}
		for i, o := range s.publishMany(true, messages...) {
			require.Empty(s, o.Error)
			require.EqualValues(s, i, o.Offset)
		}
	}},

	{"many waits use few connections, and each gets its own result", nil, func(s *scene) {
		s.queue("q")
		jobs := s.publishMany(true, numbered(200, "")...)
		s.work(Worker{Slots: 50, Start: func(j Job) Step { return Step{Takes: moment, Returns: j.Value} }})
		s.limitConnections(64)
		for i, result := range s.waitMany(jobs) {
			require.Equal(s, jobResult{State: "acked", Result: fmt.Sprint(i)}, result)
		}
	}},

	{"jobs that end together keep their own outcomes", nil, func(s *scene) {
		s.queue("q", "max_attempts=1")
		jobs := s.publishMany(true, numbered(4, "")...)
		s.work(Worker{Slots: 4, Start: steps{"0": {Returns: strings.Repeat("é", 501)}, "1": {Result: Fail}, "2": {Returns: "two"}}.start})
		results := s.waitMany(jobs)
		require.Equal(s, []jobResult{{State: "dead"}, {State: "acked", Result: "two"}, {State: "acked"}}, results[1:])
		require.Equal(s, "acked", results[0].State)
	}},
}
