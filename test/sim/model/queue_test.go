package model

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const ms = time.Millisecond

// twoJobs returns a correct history of two jobs with one key. The first fails once. The second runs meanwhile.
func twoJobs() (*JobTopic, *Queue) {
	q := &Queue{Name: "q", Counts: Counts{Accepted: 2, Acked: 2}, QueueSettings: QueueSettings{
		Visibility: time.Second, MaxAttempts: 2, BackoffMin: 500 * ms, BackoffMax: time.Second, MaxInFlight: 9, ConsumerInFlight: 9}}
	t := &JobTopic{Conditions: Conditions{FirstFault: Never}, Queues: []*Queue{q}}
	for n := range 2 {
		address := Address{Offset: uint64(n)}
		t.Publishes = append(t.Publishes, &Publish{Call: Call{End: ms, Outcome: Done}, Number: n, Key: "k", Address: address})
		t.Stored = append(t.Stored, &Message{Address: address, Number: n, Intact: true, Sequence: uint64(n)})
	}
	run := func(number, attempt int, at time.Duration, kind EventKind, until time.Duration) {
		address, end := Address{Offset: uint64(number)}, at+10*ms
		s := &Settlement{Call: Call{Start: end, End: end, Outcome: Done}, Kind: kind}
		q.Deliveries = append(q.Deliveries, &Delivery{Address: address, Number: number, Intact: true, Worker: "w", Attempt: attempt, At: at, Settlement: s})
		q.Trace = append(q.Trace,
			Event{Address: address, Kind: Delivered, Sequence: uint64(at), At: at, Until: at + time.Second, Attempt: attempt, Worker: "w"},
			Event{Address: address, Kind: kind, Sequence: uint64(end), At: end, Until: until, Attempt: attempt, Worker: "w"})
	}
	run(0, 1, 100*ms, Nacked, 610*ms)
	run(1, 1, 200*ms, Acked, 0)
	run(0, 2, 700*ms, Acked, 0)
	return t, q
}

func TestCorrectHistoryPasses(t *testing.T) {
	topic, _ := twoJobs()
	require.Empty(t, topic.Check())
}

func TestEachRuleNoticesItsViolation(t *testing.T) {
	for rule, plant := range map[Rule]func(*JobTopic, *Queue){
		"log/intact":          func(t *JobTopic, _ *Queue) { t.Stored[0].Intact = false },
		"publish/once":        func(t *JobTopic, _ *Queue) { t.Stored = t.Stored[:1] },
		"publish/position":    func(t *JobTopic, _ *Queue) { t.Publishes[0].Address.Offset = 7 },
		"publish/id":          func(t *JobTopic, _ *Queue) { t.Publishes[0].Repeats = []Repeat{{Call: Call{Outcome: Done}}} },
		"delay/early":         func(t *JobTopic, _ *Queue) { t.Publishes[0].Due = time.Second },
		"delay/cancel":        func(t *JobTopic, _ *Queue) { t.Publishes[0].Change = &DelayChange{Call{Outcome: Done}, Never} },
		"isolation/reader":    func(t *JobTopic, q *Queue) { t.Stored[0].OnlyFor, t.Stored[0].Read = q.Name, true },
		"isolation/queue":     func(t *JobTopic, _ *Queue) { t.Stored[0].OnlyFor = "other" },
		"queue/attempts":      func(_ *JobTopic, q *Queue) { q.MaxAttempts = 1 },
		"queue/backoff":       func(_ *JobTopic, q *Queue) { q.BackoffMin = time.Second },
		"queue/visibility":    func(_ *JobTopic, q *Queue) { q.Visibility = time.Minute },
		"queue/in-flight":     func(_ *JobTopic, q *Queue) { q.MaxInFlight = 0 },
		"queue/key-in-flight": func(_ *JobTopic, q *Queue) { q.KeyInFlight = 1 },
		"queue/ordered":       func(_ *JobTopic, q *Queue) { q.KeyInFlight, q.Ordered = 1, true },
		"queue/latest":        func(_ *JobTopic, q *Queue) { q.Latest = true },
		"queue/quiet":         func(t *JobTopic, q *Queue) { t.Publishes[1].Key, q.Latest, q.Quiet = "other", true, time.Second },
		"queue/priority":      func(t *JobTopic, q *Queue) { t.Publishes[0].Priority, q.StrictPriorities = 1, true },
		"queue/ttl":           func(t *JobTopic, _ *Queue) { t.Publishes[0].TTL = 300 * ms },
		"queue/rate":          func(_ *JobTopic, q *Queue) { q.RatePerSecond = 1 },
		"queue/key-rate":      func(_ *JobTopic, q *Queue) { q.KeyRatePerSecond = 1 },
		"queue/pause":         func(_ *JobTopic, q *Queue) { q.Pauses = []Period{{150 * ms, 250 * ms}} },
		"queue/settlement":    func(_ *JobTopic, q *Queue) { q.Deliveries[1].Settlement.Outcome = Refused },
		"queue/lease":         func(_ *JobTopic, q *Queue) { q.Deliveries = append(q.Deliveries, q.Deliveries[1]) },
		"queue/outage":        func(_ *JobTopic, q *Queue) { q.Trace[4].Attempt = 1 },
		"queue/operator":      func(_ *JobTopic, q *Queue) { q.Actions = []*Action{{Call{Outcome: Done}, Cancel, 1}} },
		"queue/status":        func(_ *JobTopic, q *Queue) { q.Statuses = []Status{{Number: 1, State: StateDead}} },
		"queue/handle": func(_ *JobTopic, q *Queue) {
			q.Statuses = []Status{{Number: 0, Address: Address{Offset: 1}, HasOffset: true, Follows: Moves{true, true}, State: StateAcked}}
		},
		"isolation/cancel": func(t *JobTopic, q *Queue) {
			t.Stored, t.Publishes[1].Due = t.Stored[:1], time.Hour
			t.Queues = append(t.Queues, &Queue{Name: "other"})
			q.Actions = []*Action{{Call{Outcome: Done}, Cancel, 1}}
		},
		"queue/dead-letter": func(_ *JobTopic, q *Queue) { q.Letters = []Letter{{Intact: true, Attempts: 2}} },
		"queue/counts":      func(_ *JobTopic, q *Queue) { q.Counts.Acked++ },
		"transaction/once":  func(_ *JobTopic, q *Queue) { q.Deliveries[1].Settlement.Atomic = true },
	} {
		topic, q := twoJobs()
		plant(topic, q)
		verdict := topic.Check()
		require.NotEmpty(t, verdict, rule)
		require.Equal(t, rule, verdict[0].Rule, verdict)
	}
}

func TestClientFailsAJobByItselfOnlyAfterAnOverrun(t *testing.T) {
	for _, c := range []struct {
		name   string
		kept   bool
		failed time.Duration // the job was delivered at 100 ms, for 50 ms
		retry  time.Duration // the backoff is 500 ms
		broken Rule
	}{
		{"after an overrun", false, 150 * ms, 650 * ms, ""},
		{"with too short a backoff", false, 150 * ms, 649 * ms, "queue/backoff"},
		{"too early", false, 149 * ms, 649 * ms, "queue/visibility"},
		{"although it extends its jobs", true, 150 * ms, 650 * ms, "queue/settlement"},
	} {
		topic, q := twoJobs()
		q.Visibility = 50 * ms
		for i := 0; i < len(q.Trace); i += 2 {
			q.Trace[i].Until = q.Trace[i].At + q.Visibility
		}
		q.Deliveries[0].Kept, q.Deliveries[0].Settlement = c.kept, nil
		q.Trace[1].At, q.Trace[1].Until, q.Trace[1].Reason = c.failed, c.retry, reasonLeaseLost
		var broken Rule
		if verdict := topic.Check(); verdict.Failed() {
			broken = verdict[0].Rule
		}
		require.Equal(t, c.broken, broken, c.name)
	}
}

func TestHeldRequestMissesOnlyTheJobsThatCameMeanwhile(t *testing.T) {
	for _, c := range []struct {
		name    string
		held    HeldRequests
		allowed bool
	}{
		{"asked before the job came", HeldRequests{Period{0, 100 * ms}, "w"}, true},
		{"asked after it came", HeldRequests{Period{50 * ms, 100 * ms}, "w"}, false},
		{"arrived earlier", HeldRequests{Period{0, 50 * ms}, "w"}, false},
		{"of another worker", HeldRequests{Period{0, 100 * ms}, "other"}, false},
	} {
		topic, q := twoJobs()
		topic.Publishes[0].Priority, q.StrictPriorities, q.HeldRequests = 1, true, []HeldRequests{c.held}
		verdict := topic.Check()
		require.Equal(t, c.allowed, len(verdict) == 0, "%s: %v", c.name, verdict)
	}
}
