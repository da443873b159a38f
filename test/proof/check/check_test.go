package check

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/history"
)

// planted is a change to a correct history, and the rule that must then be reported. No rule means that the history
// stays correct.
type planted[H any] struct {
	name, rule string
	change     func(h *H, final Contents)
}

func try[H any](t *testing.T, correct func() H, check func(*H, Contents) Violations, cases []planted[H]) {
	for _, c := range append(cases, planted[H]{"unchanged", "", func(*H, Contents) {}}) {
		t.Run(c.name, func(t *testing.T) {
			h, final := correct(), Contents{{"a", "b", "c"}}
			c.change(&h, final)
			var rules []string
			for _, v := range check(&h, final) {
				rules = append(rules, v.Rule)
			}
			if c.rule == "" {
				require.Empty(t, rules)
			} else {
				require.Contains(t, rules, c.rule)
			}
		})
	}
}

func TestStream(t *testing.T) {
	correct := func() Stream {
		return Stream{
			Sent: [][]history.Publish{{
				{Value: "a", Invoked: 1, Returned: 5, Outcome: history.Acked, Offset: 0},
				{Value: "b", Invoked: 2, Returned: 5, Outcome: history.Acked, Offset: 1},
				{Value: "c", Invoked: 3},
			}},
			Reads: []history.Read{{Offset: 0, Value: "a", At: 6}},
		}
	}
	try(t, correct, (*Stream).Check, []planted[Stream]{
		{"unanswered and absent", "", func(_ *Stream, f Contents) { f[0] = f[0][:2] }},
		{"loss", "what was answered is there", func(_ *Stream, f Contents) { f[0] = f[0][:1] }},
		{"moved", "a message is there once", func(_ *Stream, f Contents) { f[0] = []string{"a", "c", "b"} }},
		{"replaced", "an acknowledged offset keeps its message", func(_ *Stream, f Contents) { f[0] = []string{"a", "c"} }},
		{"duplicate", "a message is there once", func(_ *Stream, f Contents) { f[0] = append(f[0], "c") }},
		{"invented", "what is read was sent", func(_ *Stream, f Contents) { f[0][2] = "x" }},
		{"refused", "what was refused is not there", func(s *Stream, _ Contents) { s.Sent[0][2].Outcome = history.Refused }},
		{"reordered in flight", "a producer's order is kept", func(s *Stream, f Contents) {
			s.Sent[0][0].Offset, s.Sent[0][1].Offset, f[0][0], f[0][1], s.Reads = 1, 0, "b", "a", nil
		}},
		{"uncommitted read", "what was read stays", func(s *Stream, f Contents) {
			s.Reads, f[0] = []history.Read{{Offset: 2, Value: "c", At: 6}}, f[0][:2]
		}},
		{"reader skips", "readers leave nothing out", func(s *Stream, _ Contents) {
			s.Reads = append(s.Reads, history.Read{Offset: 2, Value: "c", At: 7})
		}},
	})
}

func TestReplica(t *testing.T) {
	check := func(got *[]string, f Contents) Violations { return Replica("node", 0, *got, f[0]) }
	try(t, func() []string { return []string{"a", "b", "c"} }, check, []planted[[]string]{
		{"other value", "replicas are equal", func(_ *[]string, f Contents) { f[0][1] = "x" }},
		{"shorter", "replicas are equal", func(got *[]string, _ Contents) { *got = (*got)[:2] }},
		{"longer", "replicas are equal", func(got *[]string, _ Contents) { *got = append(*got, "d") }},
	})
}

func TestGroup(t *testing.T) {
	type batches = [3]Batch
	correct := func() batches {
		return batches{
			{Member: 2, Epoch: 2, First: 1, Values: []string{"b", "c"}},
			{Member: 1, Epoch: 1, First: 0, Values: []string{"a"}, Committed: true},
			{Member: 1, Epoch: 1, First: 1, Values: []string{"b"}},
		}
	}
	try(t, correct, func(b *batches, f Contents) Violations { return Group(b[:], f) }, []planted[batches]{
		{"other value", "a group reads what is stored", func(b *batches, _ Contents) { b[1].Values[0] = "x" }},
		{"gap", "a group skips nothing", func(b *batches, _ Contents) { b[1].First, b[1].Values = 1, nil }},
		{"unread end", "a group skips nothing", func(_ *batches, f Contents) { f[0] = append(f[0], "d") }},
		{"lost commit", "an answered commit survives", func(b *batches, _ Contents) { b[2].Committed = true }},
		{"two owners", "an epoch has one owner", func(b *batches, _ Contents) { b[2].Member = 3 }},
	})
}

func TestQueue(t *testing.T) {
	correct := func() Queue {
		return Queue{
			LeaseCommitted: true,
			Deliveries: []Delivery{
				{Offset: 0, Value: "a", Attempt: 1, Verb: protocol.SettleNack, Answered: true},
				{Offset: 0, Value: "a", Attempt: 2, Verb: protocol.SettleAck, Answered: true},
				{Offset: 1, Value: "b", Attempt: 1, Verb: protocol.SettleDead, Answered: true},
				{Offset: 2, Value: "c", Attempt: 1, Verb: protocol.SettleAck},
			},
			Counts:  protocol.QueueCounts{Accepted: 3, Acked: 2, Dead: 1},
			Letters: Contents{{"b"}},
		}
	}
	again := func(q *Queue, answered bool) {
		q.Deliveries = append(q.Deliveries, Delivery{Value: "a", Attempt: 3, Verb: protocol.SettleAck, Answered: answered})
	}
	try(t, correct, (*Queue).Check, []planted[Queue]{
		{"other value", "a queue delivers what is stored", func(q *Queue, _ Contents) { q.Deliveries[0].Value = "x" }},
		{"redelivery", "an acked message is not delivered again", func(q *Queue, _ Contents) { again(q, false) }},
		{"deposed leader", "", func(q *Queue, _ Contents) { again(q, false); q.LeaseCommitted = false }},
		{"lost ack", "a message is settled once", func(q *Queue, _ Contents) { again(q, true); q.LeaseCommitted = false }},
		{"skipped", "a queue skips nothing", func(q *Queue, _ Contents) { q.Deliveries = q.Deliveries[:3] }},
		{"no letter", "a dead message has one letter", func(q *Queue, _ Contents) { q.Letters = nil }},
		{"two letters", "a dead message has one letter", func(q *Queue, _ Contents) { q.Letters = Contents{{"b", "b"}} }},
		{"letter of an acked message", "a dead message has one letter", func(q *Queue, _ Contents) { q.Letters = Contents{{"b", "a"}} }},
		{"invented letter", "a dead message has one letter", func(q *Queue, _ Contents) { q.Letters = Contents{{"b", "x"}} }},
		{"wrong count", "the account balances", func(q *Queue, _ Contents) { q.Counts.Acked++ }},
	})
}

func TestDelays(t *testing.T) {
	correct := func() Delays {
		return Delays{
			Sent:  []Delayed{{"a", 10, 20, MustFire}, {"b", 10, 20, MustFire}, {"c", 10, 20, MayFire}, {"d", 10, 20, Cancelled}, {"e", 10, 20, MayFire}},
			Reads: []history.Read{{Value: "a", At: 20}},
		}
	}
	const early = "a delayed message is not early"
	try(t, correct, (*Delays).Check, []planted[Delays]{
		{"twice", "a delayed message fires once", func(_ *Delays, f Contents) { f[0][2] = "a" }},
		{"never", "a delayed message fires", func(_ *Delays, f Contents) { f[0] = f[0][:1] }},
		{"cancelled", "a cancelled message does not fire", func(_ *Delays, f Contents) { f[0][2] = "d" }},
		{"moved", "what fired was sent, and stays", func(d *Delays, _ Contents) { d.Reads[0].Offset = 1 }},
		{"early", early, func(d *Delays, _ Contents) { d.Reads[0].At = 19 }},
		{"early by the skew", "", func(d *Delays, _ Contents) { d.Reads[0].At, d.Skews = 15, []Skew{{0, 12, 5}} }},
		{"early by more than the skew", early, func(d *Delays, _ Contents) { d.Reads[0].At, d.Skews = 14, []Skew{{0, 12, 5}} }},
		{"early after the skew", early, func(d *Delays, _ Contents) { d.Reads[0].At, d.Skews = 15, []Skew{{0, 9, 5}} }},
	})
}

func TestRegister(t *testing.T) {
	type accesses = [6]Access
	correct := func() accesses {
		return accesses{
			{false, protocol.NoStop, 0, 1}, {true, 1, 2, 3}, {true, 2, 4, history.NoReturn}, {false, 1, 5, 6}, {false, 2, 7, 8}, {false, 2, 9, 10},
		}
	}
	const rule = "committed offsets are linearizable"
	try(t, correct, func(a *accesses, _ Contents) Violations { return Register(0, a[:]) }, []planted[accesses]{
		{"unanswered write without effect", "", func(a *accesses, _ Contents) { a[4].Value, a[5].Value = 1, 1 }},
		{"lost write", rule, func(a *accesses, _ Contents) { a[3].Value = protocol.NoStop }},
		{"stale read", rule, func(a *accesses, _ Contents) { a[5].Value = 1 }},
		{"read before the write", rule, func(a *accesses, _ Contents) { a[0].Value = 2 }},
	})
}

func TestProgress(t *testing.T) {
	const s, rule = int64(time.Second), "work continues in time"
	check := func(times *[]int64, _ Contents) Violations {
		return Progress(0, *times, []Window{{"a fault", 10 * s, 30 * s}})
	}
	try(t, func() []int64 { return []int64{s, 18 * s, 25 * s, 50 * s} }, check, []planted[[]int64]{
		{"late after the fault", rule, func(times *[]int64, _ Contents) { (*times)[1]++ }},
		{"the fault takes effect later", rule, func(times *[]int64, _ Contents) { (*times)[2] = 27 * s }},
		{"never again", rule, func(times *[]int64, _ Contents) { *times = (*times)[:2] }},
	})
}

func TestTransactions(t *testing.T) {
	const rule = "a transaction stores its messages once"
	q := Queue{Letters: Contents{{"dead"}}}
	check := func(results *Contents, _ Contents) Violations {
		return q.Transactions(Contents{{"a", "dead"}, {"b"}}, *results)
	}
	try(t, func() Contents { return Contents{{"a", "b"}, {"b", "a"}} }, check, []planted[Contents]{
		{"missing in one target", rule, func(r *Contents, _ Contents) { (*r)[1] = []string{"b"} }},
		{"twice", rule, func(r *Contents, _ Contents) { (*r)[0] = []string{"a", "b", "a"} }},
		{"without an ack", rule, func(r *Contents, _ Contents) { (*r)[0] = []string{"a", "b", "dead"} }},
	})
}

func TestReadable(t *testing.T) {
	const rule = "an acknowledged message is readable"
	correct := func() Stream {
		return Stream{Sent: [][]history.Publish{{
			{Value: "b", Returned: 5, Outcome: history.Acked, Offset: 1}, {Value: "c", Returned: 11, Outcome: history.Acked, Offset: 2}, {Value: "d"},
		}}}
	}
	try(t, correct, func(s *Stream, read Contents) Violations { return s.Readable(read, 10) }, []planted[Stream]{
		{"acknowledged during the read", "", func(_ *Stream, read Contents) { read[0] = read[0][:2] }},
		{"missing", rule, func(_ *Stream, read Contents) { read[0] = read[0][:1] }},
		{"other value", rule, func(_ *Stream, read Contents) { read[0][1] = "x" }},
	})
}
