package model

import "slices"

// Defaults is the history of a topic and its queues, all with default settings, that are left alone for longer than any
// retention. Jobs are known by their numbers.
type Defaults struct {
	Publishes []Call
	Queues    []*DefaultQueue // those from which nobody has removed jobs on purpose
}

// DefaultQueue is what the workers of one queue did, including those that got its redriven dead letters.
type DefaultQueue struct {
	Name     string
	Finished map[int][]Address // where each job was when a handler finished it
	Redriven bool              // an operator has redriven its dead letters
	Expired  int               // as the queue counts them at the end
}

// Check states two rules that need no setting:
//
//   - work/kept: accepted work stays until it is finished, or someone removes it on purpose. A dead letter is not finished.
//   - work/isolated: an action on one queue affects no other queue. A purge takes no job from it, and a redrive adds none.
func (h *Defaults) Check() (v Verdict) {
	for _, q := range h.Queues {
		v.Require(q.Expired == 0, "work/kept", "queue %s has let %d jobs expire", q.Name, q.Expired)
		for number, publish := range h.Publishes {
			places := q.Finished[number]
			v.Require(publish.Outcome != Done || len(places) > 0, "work/kept", "job %d was accepted, and queue %s has lost it unfinished", number, q.Name)
			hasCopies := slices.ContainsFunc(places, func(a Address) bool { return a != places[0] })
			v.Require(q.Redriven || !hasCopies, "work/isolated", "queue %s got job %d at %v, although only another queue was redriven", q.Name, number, places)
		}
	}
	return v
}
