package model

import (
	"math/big"
	"slices"
)

// Operation is one request to a Machine. Without the outcome Done, it took effect at some time after its start, or never.
type Operation[I, O any] struct {
	Call
	In  I
	Out O // if it is Done
}

// Machine describes how a part of the broker responds to requests, one at a time. It begins in the zero state.
//
// It returns the state after a request, and whether the answer is possible. An unanswered request may have any answer.
type Machine[S comparable, I, O any] func(s S, in I, out O, answered bool) (next S, possible bool)

// Linearizable reports whether some order of the operations explains all answers. In that order, an operation that was
// answered before another was sent must come first. Operations without an answer may be left out.
//
// It is the search of Wing and Gong (Testing and Verifying Concurrent Objects, 1993) with the memoization of Lowe
// (Testing for Linearizability, 2017): each combination of applied operations and resulting state is visited once. The
// cost is exponential in the number of operations that overlap.
func (m Machine[S, I, O]) Linearizable(operations []Operation[I, O]) bool {
	// A point is one step of the search. The bytes of applied have a bit for each operation.
	type point struct {
		applied string
		state   S
	}
	visited := map[point]bool{}
	for work := []point{{}}; len(work) > 0; {
		p := work[len(work)-1]
		work = work[:len(work)-1]
		applied := new(big.Int).SetBytes([]byte(p.applied))

		firstAnswer := Never // among the remaining operations
		for i, op := range operations {
			if applied.Bit(i) == 0 && op.Outcome == Done {
				firstAnswer = min(firstAnswer, op.End)
			}
		}
		if firstAnswer == Never {
			return true
		}
		for i, op := range operations {
			if applied.Bit(i) == 1 || !op.PossibleBy(firstAnswer) {
				continue
			}
			state, possible := m(p.state, op.In, op.Out, op.Outcome == Done)
			next := point{string(new(big.Int).SetBit(applied, i, 1).Bytes()), state}
			if possible && !visited[next] {
				visited[next] = true
				work = append(work, next)
			}
		}
	}
	return false
}

// OffsetAccess commits a group's offset in one partition, or reads it. In is the offset that it commits, which no other
// commit has, or 0 for a read. Out is the offset that a read got, which is 0 before the first commit.
type OffsetAccess = Operation[uint64, uint64]

// committedOffset is the Machine of OffsetAccess.
var committedOffset Machine[uint64, uint64, uint64] = func(stored, commit, read uint64, answered bool) (uint64, bool) {
	if commit != 0 {
		return commit, true
	}
	return stored, !answered || read == stored
}

// CheckOffsetAccesses requires that commits and reads are linearizable.
func CheckOffsetAccesses(accesses []OffsetAccess) (v Verdict) {
	read := map[uint64]bool{}
	for _, a := range accesses {
		if a.Out != 0 {
			read[a.Out] = true
		}
	}
	// An unanswered request that no read saw can be ordered last. Leaving it out keeps the search small.
	unseen := func(a OffsetAccess) bool { return a.Outcome != Done && !read[a.In] }
	accesses = slices.DeleteFunc(slices.Clone(accesses), unseen)
	v.Require(committedOffset.Linearizable(accesses), "group/linearizable", "no order explains the answers to %d commits and reads", len(accesses))
	return v
}
