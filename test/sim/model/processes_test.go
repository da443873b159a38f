package model

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// planted is a change to a correct history, and a rule that must then be reported. Without a rule, the history stays
// correct.
type planted[H any] struct {
	name   string
	rule   Rule
	change func(H)
}

func requireFound[H any](t *testing.T, correct func() H, check func(H) Verdict, cases []planted[H]) {
	require.Empty(t, check(correct()))
	for _, c := range cases {
		history := correct()
		c.change(history)
		var broken []Rule
		for _, v := range check(history) {
			broken = append(broken, v.Rule)
		}
		if c.rule == "" {
			require.Empty(t, broken, c.name)
		} else {
			require.Contains(t, broken, c.rule, c.name)
		}
	}
}

// logOf returns one partition with the messages of these numbers.
func logOf(numbers ...int) Log {
	log := Log{0: nil}
	for offset, number := range numbers {
		log[0] = append(log[0], Entry{Address: Address{Offset: uint64(offset)}, Number: number, Intact: true})
	}
	return log
}

// threeSends returns two confirmed messages that overlap, and one without an answer. All are stored.
func threeSends() *Stream {
	s := &Stream{Conditions: RealFaults(), Log: logOf(0, 1, 2), Readings: []*Reading{{Entries: logOf(0)[0]}}}
	producer := &Producer{Idempotent: true}
	for n, call := range []Call{{Start: 1, End: 5, Outcome: Done}, {Start: 2, End: 5, Outcome: Done}, {Start: 3}} {
		s.Sends = append(s.Sends, &Send{Call: call, Number: n, Producer: producer, Pinned: true,
			Address: Address{Offset: uint64(n)}, Located: call.Outcome == Done, Reached: LevelQuorum})
	}
	return s
}

func TestViolationsOfStreamsAreFound(t *testing.T) {
	swap := func(s *Stream) { s.Sends[0].Offset, s.Sends[1].Offset, s.Log, s.Readings = 1, 0, logOf(1, 0, 2), nil }
	endedAt := func(s *Stream, end uint64, at time.Duration) {
		s.Standalone = true
		s.Lookups = append(s.Lookups, Lookup{Call: Call{Start: at, End: at, Outcome: Done}, LogEnd: end})
	}
	requireFound(t, threeSends, (*Stream).Check, []planted[*Stream]{
		{"unanswered and absent", "", func(s *Stream) { s.Log = logOf(0, 1) }},
		{"loss", "publish/durable", func(s *Stream) { s.Log = logOf(0) }},
		{"moved", "publish/durable", func(s *Stream) { s.Log = logOf(0, 2, 1) }},
		{"replaced", "publish/durable", func(s *Stream) { s.Log = logOf(0, 2) }},
		{"offset given twice", "publish/durable", func(s *Stream) { s.Sends[1].Offset = 0 }},
		{"duplicate", "publish/once", func(s *Stream) { s.Log = logOf(0, 1, 2, 2) }},
		{"invented", "log/intact", func(s *Stream) { s.Log[0][2].Intact = false }},
		{"refused", "publish/refused", func(s *Stream) { s.Sends[2].Outcome = Refused }},
		{"other partition", "publish/partition", func(s *Stream) { s.Sends[2].Partition = 1 }},
		{"reordered in flight", "publish/order", swap},
		{"two producers in flight", "", func(s *Stream) { swap(s); s.Sends[1].Producer = &Producer{} }},
		{"two producers in turn", "publish/real-time", func(s *Stream) { swap(s); s.Sends[1].Producer, s.Sends[0].End = &Producer{}, 1 }},
		{"uncommitted read", "read/committed", func(s *Stream) { s.Readings[0].Entries, s.Log = s.Log[0], logOf(0, 1) }},
		{"two values at an offset", "read/committed", func(s *Stream) { s.Readings[0].Entries[0].Number = 1 }},
		{"reader skips", "read/order", func(s *Stream) { s.Readings[0].Entries = []Entry{s.Log[0][0], s.Log[0][2]} }},
		{"reader goes back", "read/order", func(s *Stream) { s.Readings[0].Entries = []Entry{s.Log[0][0], s.Log[0][0]} }},
		{"end rises", "", func(s *Stream) { endedAt(s, 2, 6); endedAt(s, 3, 7) }},
		{"end before a confirmed message", "read/visible", func(s *Stream) { endedAt(s, 1, 6) }},
		{"end goes back", "read/end", func(s *Stream) { endedAt(s, 3, 6); endedAt(s, 2, 7) }},
		{"end covers a later message", "read/end", func(s *Stream) { endedAt(s, 3, 2) }},
	})
}

func TestUnreadableMessagesAreFound(t *testing.T) {
	requireFound(t, threeSends, func(s *Stream) Verdict { return s.CheckReadable(s.Log, 10) }, []planted[*Stream]{
		{"confirmed during the read", "", func(s *Stream) { s.Sends[1].End, s.Log = 11, logOf(0) }},
		{"missing", "read/visible", func(s *Stream) { s.Log = logOf(0) }},
		{"other value", "read/visible", func(s *Stream) { s.Log = logOf(0, 2) }},
	})
}

func TestDifferentReplicasAreFound(t *testing.T) {
	want := []string{"a", "b"}
	require.Empty(t, CheckSameValues([]string{"a", "b"}, want))
	for _, got := range [][]string{{"a", "x"}, {"a"}, {"a", "b", "c"}} {
		require.NotEmpty(t, CheckSameValues(got, want), got)
	}
}

func TestViolationsOfGroupsAreFound(t *testing.T) {
	correct := func() *Group {
		g := &Group{Conditions: RealFaults(), Log: logOf(0, 1, 2)}
		first, second, entries := &Member{}, &Member{}, logOf(0, 1, 2)[0]
		g.Batches = []*Batch{
			{Member: first, Epoch: 1, First: 0, At: 1, Entries: entries[:1]},
			{Member: first, Epoch: 1, First: 1, At: 2, Entries: entries[1:2]},
			{Member: second, Epoch: 2, First: 1, At: 3, Entries: entries[1:]},
		}
		for _, b := range g.Batches {
			g.Commits = append(g.Commits, &Commit{Call: Call{Start: b.At, End: b.At}, Address: Address{Offset: b.end()}, Batch: b})
		}
		g.Commits[0].Outcome = Done
		return g
	}
	requireFound(t, correct, (*Group).CheckDrained, []planted[*Group]{
		{"other value", "group/messages", func(g *Group) { g.Batches[0].Entries[0].Number = 1 }},
		{"gap at the start", "group/resume", func(g *Group) { g.Batches, g.Commits = g.Batches[1:], g.Commits[1:] }},
		{"gap in an epoch", "group/order", func(g *Group) { g.Batches[0].Entries = nil }},
		{"unread end", "group/progress", func(g *Group) { g.Log = logOf(0, 1, 2, 3) }},
		{"lost commit", "group/resume", func(g *Group) { g.Commits[1].Outcome = Done }},
		{"two owners", "group/one-owner", func(g *Group) { g.Batches[1].Member = &Member{} }},
	})
}

func TestViolationsOfDrainedQueuesAreFound(t *testing.T) {
	deliver := func(q *DrainedQueue, number, attempt int, kind EventKind, outcome Outcome) {
		q.Deliveries = append(q.Deliveries, &Delivery{Address: Address{Offset: uint64(number)}, Number: number, Intact: true,
			Attempt: attempt, Settlement: &Settlement{Call: Call{Outcome: outcome}, Kind: kind}})
	}
	correct := func() *DrainedQueue {
		q := &DrainedQueue{LeaseCommitted: true, Counts: Counts{Accepted: 3, Acked: 2, Dead: 1},
			Log: logOf(0, 1, 2), Letters: logOf(1), Outputs: Log{0: logOf(0, 2)[0], 1: logOf(2, 0)[0]}}
		deliver(q, 0, 1, Nacked, Done)
		deliver(q, 0, 2, Acked, Done)
		deliver(q, 1, 1, Dying, Done)
		deliver(q, 2, 1, Acked, Unknown)
		return q
	}
	requireFound(t, correct, (*DrainedQueue).Check, []planted[*DrainedQueue]{
		{"other value", "queue/message", func(q *DrainedQueue) { q.Deliveries[0].Number = 1 }},
		{"redelivery", "queue/lease", func(q *DrainedQueue) { deliver(q, 0, 3, Acked, Unknown) }},
		{"deposed leader", "", func(q *DrainedQueue) { deliver(q, 0, 3, Acked, Unknown); q.LeaseCommitted = false }},
		{"lost ack", "queue/ended", func(q *DrainedQueue) { deliver(q, 0, 3, Acked, Done); q.LeaseCommitted = false }},
		{"skipped", "queue/progress", func(q *DrainedQueue) { q.Deliveries = q.Deliveries[:3] }},
		{"no letter", "queue/dead-letter", func(q *DrainedQueue) { q.Letters = nil }},
		{"two letters", "queue/dead-letter", func(q *DrainedQueue) { q.Letters = logOf(1, 1) }},
		{"letter of an acked job", "queue/dead-letter", func(q *DrainedQueue) { q.Letters = logOf(1, 0) }},
		{"invented letter", "queue/dead-letter", func(q *DrainedQueue) { q.Letters[0][0].Intact = false }},
		{"wrong count", "queue/counts", func(q *DrainedQueue) { q.Counts.Acked++ }},
		{"output missing in one target", "transaction/once", func(q *DrainedQueue) { q.Outputs[1] = nil }},
		{"output twice", "transaction/once", func(q *DrainedQueue) { q.Outputs = logOf(0, 2, 0) }},
		{"output without an ack", "transaction/once", func(q *DrainedQueue) { q.Outputs = logOf(0, 2, 1) }},
	})
}

func TestViolationsOfDelaysAreFound(t *testing.T) {
	correct := func() *JobTopic {
		topic := &JobTopic{Stored: []*Message{{Number: 0, Intact: true, At: 20}}}
		for n, outcome := range []Outcome{Done, Done, Unknown} {
			topic.Publishes = append(topic.Publishes, &Publish{Call: Call{Outcome: outcome}, Number: n, Due: 20})
		}
		topic.Publishes[1].Change = &DelayChange{Call{Outcome: Done}, Never}
		return topic
	}
	release := func(number int) func(*JobTopic) {
		return func(t *JobTopic) {
			t.Stored = append(t.Stored, &Message{Address: Address{Offset: 1}, Number: number, Intact: true, At: 20})
		}
	}
	requireFound(t, correct, (*JobTopic).Check, []planted[*JobTopic]{
		{"unanswered", "", release(2)},
		{"twice", "publish/once", release(0)},
		{"never", "publish/once", func(t *JobTopic) { t.Stored = nil }},
		{"cancelled", "delay/cancel", release(1)},
		{"early", "delay/early", func(t *JobTopic) { t.Stored[0].At = 19 }},
	})
}

func TestLongPausesAreFound(t *testing.T) {
	const s = time.Second
	fault := MaskedFault{Period: Period{10 * s, 30 * s}}
	require.Empty(t, fault.CheckPauses([]time.Duration{s, 18 * s, 25 * s, 50 * s}))
	require.NotEmpty(t, fault.CheckPauses([]time.Duration{s, 18*s + 1, 25 * s, 50 * s}), "late after the fault")
	require.NotEmpty(t, fault.CheckPauses([]time.Duration{s, 18 * s, 27 * s, 50 * s}), "the fault takes effect later")
	require.NotEmpty(t, fault.CheckPauses([]time.Duration{s, 18 * s}), "never again")
}
