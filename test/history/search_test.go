package history

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// register is the model that everybody knows: in 0 reads, anything else is written.
var register = Model[int, int, int]{Step: func(s, in, out int, known bool) []int {
	if in != 0 {
		return []int{in}
	}
	if known && out != s {
		return nil
	}
	return []int{s}
}}

// naive tries every order.
func naive[S comparable, I, O any](m Model[S, I, O], s S, ops []Op[I, O]) bool {
	if !slices.ContainsFunc(ops, func(op Op[I, O]) bool { return op.Known }) {
		return true
	}
	for i, op := range ops {
		if slices.ContainsFunc(ops, func(o Op[I, O]) bool { return o.Known && o.Returned < op.Invoked }) {
			continue
		}
		rest := slices.Delete(slices.Clone(ops), i, i+1)
		for _, next := range m.Step(s, op.In, op.Out, op.Known) {
			if naive(m, next, rest) {
				return true
			}
		}
	}
	return false
}

func TestSearchFindsWhatTryingEveryOrderFinds(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 1))
	var yes, no int
	for range 3000 {
		ops := make([]Op[int, int], 1+r.IntN(6))
		for i := range ops {
			begin := r.Int64N(20)
			ops[i] = Op[int, int]{In: r.IntN(3), Out: r.IntN(3), Invoked: begin, Returned: begin + 1 + r.Int64N(8), Known: true}
			if r.IntN(5) == 0 {
				ops[i].Known, ops[i].Returned = false, NoReturn
			}
		}
		want := naive(register, 0, ops)
		got, err := Explain(register, ops)
		require.NoError(t, err)
		require.Equal(t, want, got, "%+v", ops)
		if want {
			yes++
		} else {
			no++
		}
	}
	assert.Greater(t, yes, 100)
	assert.Greater(t, no, 100)
	_, err := Explain(register, make([]Op[int, int], MaxOps+1))
	assert.ErrorIs(t, err, ErrTooLong)
}

func explained[S comparable, I, O any](t *testing.T, m Model[S, I, O], ops ...Op[I, O]) bool {
	ok, err := Explain(m, ops)
	require.NoError(t, err)
	return ok
}

func TestLeasesAreJudged(t *testing.T) {
	at := int64(0)
	op := func(verb LeaseVerb, lease uint64, out LeaseOut) Op[LeaseIn, LeaseOut] { // one after the other
		at += 2
		return Op[LeaseIn, LeaseOut]{LeaseIn{verb, lease}, out, at, at + 1, true}
	}
	take := func(lease uint64) Op[LeaseIn, LeaseOut] { return op(Take, 0, LeaseOut{Lease: lease}) }
	ack := func(lease uint64, lost bool) Op[LeaseIn, LeaseOut] { return op(Ack, lease, LeaseOut{Lost: lost}) }
	nack := func(lease uint64) Op[LeaseIn, LeaseOut] { return op(Nack, lease, LeaseOut{}) }
	expiry := func(lease uint64) Op[LeaseIn, LeaseOut] {
		at += 2
		return Op[LeaseIn, LeaseOut]{In: LeaseIn{Expire, lease}, Invoked: at, Returned: NoReturn}
	}
	assert.True(t, explained(t, Lease, take(1), take(0), nack(1), take(2), ack(1, true), ack(2, false), take(0)))
	assert.False(t, explained(t, Lease, take(1), take(2)), "two hold it")
	assert.False(t, explained(t, Lease, take(1), ack(1, false), take(2)), "it came back after its ack")
	assert.False(t, explained(t, Lease, take(1), nack(1), take(2), ack(1, false)), "the former holder settled it")
	assert.False(t, explained(t, Lease, take(1), take(0), ack(1, true)), "a lease was lost for no reason")
	assert.True(t, explained(t, Lease, take(1), expiry(1), take(2), ack(1, true), ack(2, false)))
	assert.False(t, explained(t, Lease, take(1), expiry(1), ack(1, false), take(3)))

	restart := op(Restart, 0, LeaseOut{})
	restart.Known = false
	restart.Invoked, restart.Returned = 0, NoReturn
	assert.True(t, explained(t, Lease, take(1), restart, take(2)))
	lost := take(9)
	lost.Known, lost.Returned = false, NoReturn
	assert.True(t, explained(t, Lease, lost, take(0)), "a consumer was given it and was not told")
	assert.True(t, explained(t, Lease,
		Op[LeaseIn, LeaseOut]{Out: LeaseOut{Lease: 1}, Invoked: 0, Returned: 1, Known: true},
		Op[LeaseIn, LeaseOut]{In: LeaseIn{Verb: Ack, Lease: 1}, Invoked: 2, Returned: NoReturn},
		Op[LeaseIn, LeaseOut]{Invoked: 10, Returned: 11, Known: true}), "an ack without an answer may have come late")
}

func TestDedupeIsJudged(t *testing.T) {
	at := int64(0)
	send := func(epoch uint16, seq, count uint32, out DedupeOut) Op[DedupeIn, DedupeOut] {
		at += 2
		return Op[DedupeIn, DedupeOut]{DedupeIn{epoch, seq, count}, out, at, at + 1, true}
	}
	unanswered := func(epoch uint16, seq, count uint32) Op[DedupeIn, DedupeOut] {
		o := send(epoch, seq, count, DedupeOut{})
		o.Known, o.Returned = false, NoReturn
		return o
	}
	assert.True(t, explained(t, Dedupe, send(0, 0, 3, DedupeOut{Offset: 0}), send(0, 3, 2, DedupeOut{Offset: 3}), send(0, 3, 2, DedupeOut{Offset: 3, Duplicate: true}),
		send(0, 9, 1, DedupeOut{Gap: true}), send(1, 0, 1, DedupeOut{Offset: 5}), send(0, 5, 1, DedupeOut{Fenced: true})))
	assert.False(t, explained(t, Dedupe, send(0, 0, 1, DedupeOut{Offset: 0}), send(0, 0, 1, DedupeOut{Offset: 1})), "a repeat is twice in the log")
	assert.False(t, explained(t, Dedupe, send(0, 0, 1, DedupeOut{Offset: 0}), send(0, 1, 1, DedupeOut{Offset: 0, Duplicate: true})), "what is new counts as a repeat")
	assert.False(t, explained(t, Dedupe, send(0, 0, 1, DedupeOut{Offset: 0}), send(0, 2, 1, DedupeOut{Offset: 1})), "a jump was taken")
	assert.False(t, explained(t, Dedupe, send(1, 0, 1, DedupeOut{Offset: 0}), send(0, 0, 1, DedupeOut{Offset: 1})), "the older epoch wrote")
	assert.True(t, explained(t, Dedupe, unanswered(0, 0, 4), send(0, 0, 4, DedupeOut{Offset: 0, Duplicate: true}), send(0, 4, 1, DedupeOut{Offset: 4})))
	assert.True(t, explained(t, Dedupe, unanswered(0, 0, 4), send(0, 0, 4, DedupeOut{Offset: 0}), send(0, 4, 1, DedupeOut{Offset: 4})), "the first was lost on its way")
}
