package cluster

import (
	"slices"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// votersFirst returns the placement of the metadata group with its voters before its learners, and the number of
// voters. survey.describe and survey.replicas expect that order. Leaving replicas are left out, because their nodes may
// no longer be members.
func votersFirst(s *meta.State) (meta.Partition, int) {
	group := s.Group()
	voters, learners := s.Voters()
	group.Replicas = slices.Concat(voters, learners)
	group.Leaving = nil
	return group, len(voters)
}

// allReplicas returns the replicas that a placement asks for, followed by those that are leaving but still run.
func allReplicas(p *meta.Partition) []meta.Replica {
	if len(p.Leaving) == 0 {
		return p.Replicas
	}
	return slices.Concat(p.Replicas, p.Leaving)
}

// underReplicated reports whether a partition that has a leader has too few replicas in sync, or a damaged one. row is
// its description.
func (s *survey) underReplicated(id meta.PartitionID, row *adminwire.Partition) bool {
	current := 0
	for _, r := range slices.Concat(row.Replicas, row.Leaving) {
		if r.State.Current() {
			current++
		}
	}
	return current < len(row.Replicas) || len(s.damaged[id]) > 0
}

// describe returns the status row of a group. The first voters replicas of placement are meant to vote, and the rest
// are learners. If a replica's node is missing from nodes, because it was removed after the placement was read,
// describe adds it.
func (s *survey) describe(id meta.PartitionID, placement *meta.Partition, voters int, nodes map[meta.NodeID]*adminwire.Node) adminwire.Partition {
	p := adminwire.Partition{Partition: id.Partition, Term: s.views[id].Term, Commit: s.views[id].Commit, Moving: len(placement.Leaving) > 0}
	for i, r := range s.replicas(id, allReplicas(placement), voters) {
		if nodes[r.Node] == nil {
			nodes[r.Node] = &adminwire.Node{ID: r.Node.String()}
		}
		row := adminwire.Replica{Node: r.Node.String(), Client: nodes[r.Node].Client, State: r.State, Lag: r.Lag, LagBytes: s.lackingBytes(id, r), Voter: r.Voter}
		row.Problem = s.problems[replicaOn{id, r.Node}]
		if r.State == adminwire.Leader {
			p.Leader = row.Client
		}
		if i >= len(placement.Replicas) {
			p.Leaving = append(p.Leaving, row)
			continue
		}
		// A move that only adds replicas counts as running only while one of them is not a voter yet. The metadata may not
		// show its end, which is not recorded while some node runs a version without moves.
		row.Joining = placement.Moving() && i < voters && !r.Voter
		p.Moving = p.Moving || row.Joining
		p.Replicas = append(p.Replicas, row)
	}
	return p
}
