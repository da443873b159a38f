package flowstate

import (
	"maps"
	"slices"
)

// ActiveParents returns, in ascending order, the jobs whose batches are unfinished or can be resumed by a redrive. A
// rewind must not run those jobs again, because a batch is identified by its job, which therefore cannot return a
// second one.
//
// It first removes the batches that have ended. That is not logged, and a replay would otherwise get another result.
func (t *Table) ActiveParents(jobs Jobs) []uint64 {
	if t == nil {
		return nil
	}
	for _, parent := range slices.Backward(slices.Sorted(maps.Keys(t.open))) { // inner batches first
		if b := t.open[parent]; t.Check(b, jobs) && !b.removed {
			t.MarkDue(b) // it owes its callback
		}
	}
	parents := slices.AppendSeq(t.Parents(), maps.Keys(t.dead.lineages))
	slices.Sort(parents)
	return slices.Compact(parents)
}

// Remembers reports whether the batch of a job is open, or has dead steps.
func (t *Table) Remembers(parent uint64) bool {
	return t != nil && (t.open[parent] != nil || t.dead.lineages[parent] != nil)
}
