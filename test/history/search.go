package history

import (
	"errors"
	"math/bits"
)

// Op is one request of a history that is small enough to be searched.
type Op[I, O any] struct {
	In       I
	Out      O
	Invoked  int64
	Returned int64 // NoReturn = never answered: it took effect at some time, or did not
	Known    bool  // Out is what was answered
}

// NoReturn is the Returned time of a request that was never answered.
const NoReturn = 1<<63 - 1

// MaxOps is the most operations that Explain accepts. The search is exponential in the number that overlap.
const MaxOps = 64

// ErrTooLong is returned for more than MaxOps operations.
var ErrTooLong = errors.New("history: more than 64 operations are not searched")

// Model describes how a part of the broker responds to requests, one at a time. States that compare equal are the same.
type Model[S comparable, I, O any] struct {
	Init S
	// Step returns the states that a request can lead to from s if its answer is out, or with any answer if known is
	// false. No states means that the answer is impossible.
	Step func(s S, in I, out O, known bool) []S
}

// Explain reports whether some order of the operations explains all answers. In that order, an operation that was
// answered before another was sent must come first. Operations without an answer may be left out.
//
// It is the search of Wing and Gong (Testing and Verifying Concurrent Objects, 1993) with the memoization of Lowe
// (Testing for Linearizability, 2017): each combination of completed operations and resulting state is visited once.
func Explain[S comparable, I, O any](m Model[S, I, O], ops []Op[I, O]) (bool, error) {
	if len(ops) > MaxOps {
		return false, ErrTooLong
	}
	// A point is one step of the search: done has a bit for each operation that has been applied, and state is the
	// result.
	type point struct {
		done  uint64
		state S
	}
	// answered has a bit for each operation that was answered. The search succeeds once all of those are applied.
	var answered uint64
	for i, op := range ops {
		if op.Known {
			answered |= 1 << i
		}
	}
	visited := map[point]bool{}
	work := []point{{0, m.Init}}
	for len(work) > 0 {
		p := work[len(work)-1]
		work = work[:len(work)-1]
		if p.done&answered == answered {
			return true, nil
		}
		if visited[p] {
			continue
		}
		visited[p] = true
		// An operation can come next only if it was sent no later than the earliest answer among the remaining ones.
		first := int64(NoReturn)
		for rest := ^p.done & answered; rest != 0; rest &= rest - 1 {
			first = min(first, ops[bits.TrailingZeros64(rest)].Returned)
		}
		for i, op := range ops {
			if p.done>>i&1 == 1 || op.Invoked > first {
				continue
			}
			for _, next := range m.Step(p.state, op.In, op.Out, op.Known) {
				work = append(work, point{p.done | 1<<i, next})
			}
		}
	}
	return false, nil
}
