package model

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// someOrderExplains tries every order.
func someOrderExplains(stored uint64, accesses []OffsetAccess) bool {
	if !slices.ContainsFunc(accesses, func(a OffsetAccess) bool { return a.Outcome == Done }) {
		return true
	}
	for i, a := range accesses {
		if slices.ContainsFunc(accesses, func(other OffsetAccess) bool { return other.DoneBefore(a.Start) }) {
			continue
		}
		next, possible := committedOffset(stored, a.In, a.Out, a.Outcome == Done)
		if possible && someOrderExplains(next, slices.Delete(slices.Clone(accesses), i, i+1)) {
			return true
		}
	}
	return false
}

func TestSearchFindsWhatTryingEveryOrderFinds(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 1))
	results := map[bool]int{}
	for range 3000 {
		accesses := make([]OffsetAccess, 1+r.IntN(6))
		for i := range accesses {
			start := time.Duration(r.IntN(20))
			call := Call{Start: start, End: start + time.Duration(1+r.IntN(8)), Outcome: Done}
			if r.IntN(5) == 0 {
				call.Outcome = Unknown
			}
			accesses[i] = OffsetAccess{call, r.Uint64N(3), r.Uint64N(3)}
		}
		want := someOrderExplains(0, accesses)
		require.Equal(t, want, committedOffset.Linearizable(accesses), "%+v", accesses)
		results[want]++
	}
	assert.Greater(t, min(results[true], results[false]), 100)
}

// inTurn gives the operations times, one after the other.
func inTurn[I, O any](operations ...Operation[I, O]) []Operation[I, O] {
	for i := range operations {
		operations[i].Start, operations[i].End = time.Duration(2*i), time.Duration(2*i+1)
	}
	return operations
}

func answeredWith[I, O any](in I, out O) Operation[I, O] {
	return Operation[I, O]{Call{Outcome: Done}, in, out}
}

func TestOffsetAccessesAreJudged(t *testing.T) {
	commit := func(offset uint64) OffsetAccess { return answeredWith(offset, uint64(0)) }
	read := func(offset uint64) OffsetAccess { return answeredWith(uint64(0), offset) }
	unanswered := OffsetAccess{In: 2}
	correct := func(accesses ...OffsetAccess) bool { return !CheckOffsetAccesses(inTurn(accesses...)).Failed() }

	assert.True(t, correct(read(0), commit(1), unanswered, read(1), read(2), read(2)))
	assert.True(t, correct(commit(1), unanswered, read(1), read(1)), "an unanswered commit had no effect")
	assert.False(t, correct(commit(1), unanswered, read(0)), "a commit is lost")
	assert.False(t, correct(commit(1), unanswered, read(2), read(1)), "a read is stale")
	assert.False(t, correct(read(2), commit(1), unanswered), "a read precedes its commit")

	var long []OffsetAccess
	for offset := range uint64(500) {
		long = append(long, commit(offset+1), read(offset+1))
	}
	assert.True(t, correct(long...))
	assert.False(t, correct(append(long, read(499))...))
}

func TestLeasesAreJudged(t *testing.T) {
	type operation = Operation[LeaseIn, LeaseOut]
	take := func(lease uint64) operation { return answeredWith(LeaseIn{}, LeaseOut{Lease: lease}) }
	ack := func(lease uint64, lost bool) operation {
		return answeredWith(LeaseIn{LeaseAck, lease}, LeaseOut{Lost: lost})
	}
	nack := answeredWith(LeaseIn{LeaseNack, 1}, LeaseOut{})
	unanswered := func(verb LeaseVerb) operation { return operation{In: LeaseIn{verb, 1}} }
	correct := func(operations ...operation) bool { return LeasedMessage.Linearizable(inTurn(operations...)) }

	assert.True(t, correct(take(1), take(0), nack, take(2), ack(1, true), ack(2, false), take(0)))
	assert.False(t, correct(take(1), take(2)), "two hold it")
	assert.False(t, correct(take(1), ack(1, false), take(2)), "it came back after its ack")
	assert.False(t, correct(take(1), nack, take(2), ack(1, false)), "the former holder settled it")
	assert.False(t, correct(take(1), take(0), ack(1, true)), "a lease was lost for no reason")
	assert.True(t, correct(take(1), unanswered(LeaseExpire), take(2), ack(1, true), ack(2, false)))
	assert.False(t, correct(take(1), unanswered(LeaseExpire), ack(1, false), take(3)))
	assert.True(t, correct(unanswered(LeaseTake), take(0)), "a consumer was given it and was not told")
	assert.True(t, correct(take(1), unanswered(LeaseAck), take(0)), "an ack without an answer may have come late")
}

func TestIdempotentProducersAreJudged(t *testing.T) {
	type operation = Operation[DedupeIn, DedupeOut]
	send := func(epoch uint16, sequence, count uint32, out DedupeOut) operation {
		return answeredWith(DedupeIn{epoch, sequence, count}, out)
	}
	at := func(offset uint64) DedupeOut { return DedupeOut{Offset: offset} }
	again := func(offset uint64) DedupeOut { return DedupeOut{Offset: offset, Duplicate: true} }
	unanswered := operation{In: DedupeIn{Count: 4}}
	correct := func(operations ...operation) bool { return IdempotentProducer.Linearizable(inTurn(operations...)) }

	assert.True(t, correct(send(0, 0, 3, at(0)), send(0, 3, 2, at(3)), send(0, 3, 2, again(3)),
		send(0, 9, 1, DedupeOut{Gap: true}), send(1, 0, 1, at(5)), send(0, 5, 1, DedupeOut{Fenced: true})))
	assert.False(t, correct(send(0, 0, 1, at(0)), send(0, 0, 1, at(1))), "a repeat is twice in the log")
	assert.False(t, correct(send(0, 0, 1, at(0)), send(0, 1, 1, again(0))), "what is new counts as a repeat")
	assert.False(t, correct(send(0, 0, 1, at(0)), send(0, 2, 1, at(1))), "a jump was taken")
	assert.False(t, correct(send(1, 0, 1, at(0)), send(0, 0, 1, at(1))), "the older epoch wrote")
	assert.True(t, correct(unanswered, send(0, 0, 4, again(0)), send(0, 4, 1, at(4))))
	assert.True(t, correct(unanswered, send(0, 0, 4, at(0)), send(0, 4, 1, at(4))), "the first was lost on its way")
}
