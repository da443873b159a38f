package model

import "slices"

// A saved position or ID leads to the final outcome of its job. An answer is about the job itself or about one that its
// moves lead to, and it does not stop at a move that was complete before the question.

// Moves are the steps that a request follows.
type Moves struct{ Replacements, Redrives bool }

// Redrive is a request that has returned the dead letters of some jobs to the topic.
type Redrive struct {
	Call
	Jobs []Address
}

// answeredJob returns the job that a status is about, or nil if the rule is broken.
func (r *replay) answeredJob(saved *job, s Status) *job {
	if !s.HasOffset { // it was still delayed
		return saved
	}
	j := r.jobs[s.Address]
	if j == nil || !r.leadsTo(saved, j, s.Follows) {
		r.require(false, "queue/handle", saved, "it does not lead to %v, which answered at %v", s.Address, s.End)
		return nil
	}
	r.require(!s.Follows.Replacements || s.SupersededBy == 0, "queue/handle", j, "the answer at %v stopped at its replacement", s.End)
	stopped := s.Follows.Redrives && s.State == StateDead && r.redrivenBefore(j, s)
	r.require(!stopped, "queue/handle", j, "it had been redriven, but was dead at %v", s.Start)
	return j
}

func (r *replay) leadsTo(from, to *job, moves Moves) bool {
	switch {
	case from == to:
		return true
	case from.supersededBy != 0 && moves.Replacements:
		return r.leadsTo(r.jobs[Address{from.Partition, from.supersededBy}], to, moves)
	case from.state == StateDead && moves.Redrives:
		return slices.ContainsFunc(r.copiesOf(from), func(c *job) bool { return r.leadsTo(c, to, moves) })
	}
	return false
}

// copiesOf returns the copies that a redrive may have made of a job. One that is interrupted and repeated makes several.
func (r *replay) copiesOf(j *job) (copies []*job) {
	for _, other := range slices.Concat(r.partitions[j.Partition], r.filtered) {
		if other.Partition == j.Partition && other.Number == j.Number && other.Redrives == j.Redrives+1 {
			copies = append(copies, other)
		}
	}
	return copies
}

// redrivenBefore reports whether a dead job's letter was acked, and its only copy stored, before a status was asked for.
func (r *replay) redrivenBefore(j *job, s Status) bool {
	confirmed := slices.ContainsFunc(r.Redrives, func(d Redrive) bool { return d.End < s.Start && slices.Contains(d.Jobs, j.Address) })
	copies := r.copiesOf(j)
	if !confirmed || len(copies) != 1 { // a transaction's copies cannot be told apart
		return false
	}
	return r.topic.Healthy(s.Start) && max(j.endedAt, copies[0].At)+r.topic.Slack < s.Start
}
