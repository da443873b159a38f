package model

import "slices"

// An action on one queue affects no other queue, group or reader. For the steps of flows, see checkExpectations.

// checkIsolation requires that only its own queue gets a redriven copy.
func (t *JobTopic) checkIsolation(v *Verdict) {
	owners := map[Address]string{}
	for _, m := range t.Stored {
		if m.OnlyFor != "" {
			owners[m.Address] = m.OnlyFor
			v.Require(!m.Read, "isolation/reader", "a reader has got %v, which was redriven to queue %s", m.Address, m.OnlyFor)
		}
	}
	for _, q := range t.Queues {
		for _, d := range q.Deliveries {
			owner, redriven := owners[d.Address]
			v.Require(!redriven || owner == q.Name, "isolation/queue", "queue %s has got %v, which was redriven to queue %s", q.Name, d.Address, owner)
		}
	}
}

// mayBeCancelledInAQueue reports whether a client tried to cancel a job through one of the topic's queues.
func (t *JobTopic) mayBeCancelledInAQueue(p *Publish) bool {
	cancels := func(a *Action) bool { return a.Kind == Cancel && a.Number == p.Number && a.Outcome != Refused }
	return slices.ContainsFunc(t.Queues, func(q *Queue) bool { return slices.ContainsFunc(q.Actions, cancels) })
}
