package meta

import (
	"cmp"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
)

// Move gives a partition, or the metadata group, other replicas. It may change a move that is in progress.
//
// The metadata group has a replica on every member, so its Nodes can only be reordered, which chooses the voters.
type Move struct {
	PartitionID
	Version uint64   `json:"version"`         // of the Partition; any other is refused with protocol.Fenced
	Nodes   []NodeID `json:"nodes,omitempty"` // all of them, the preferred leader first; empty = as they are
	Renew   []NodeID `json:"renew,omitempty"` // those whose replica starts afresh under a new id
	// Manual is when an operator asked for this move, or cancelled another with it, in ns since 1970; otherwise 0.
	Manual int64 `json:"manual,omitempty"`
}

// FinishMove is a leader's report of what its Raft group has committed. A report of another version is ignored.
type FinishMove struct {
	PartitionID
	Version uint64 `json:"version"`
	// Renewals reports only that the Superseded replicas are no longer members. Otherwise the members are Replicas.
	Renewals bool `json:"renewals,omitempty"`
}

// Moving reports whether the Raft group may still differ from Replicas.
func (p *Partition) Moving() bool { return len(p.Before) > 0 }

// Nodes returns the nodes of Replicas, in a new slice.
func (p *Partition) Nodes() []NodeID { return NodesOf(p.Replicas) }

// NodesOf returns the nodes of replicas.
func NodesOf(replicas []Replica) []NodeID {
	nodes := make([]NodeID, len(replicas))
	for i, r := range replicas {
		nodes[i] = r.Node
	}
	return nodes
}

// Local returns the replica of the partition that a node has to run now. That can be one that is leaving. If a leaving
// replica has a successor on the same node, the two share a directory, so the older one runs until it is gone.
func (p *Partition) Local(node NodeID) (Replica, bool) {
	if i := slices.IndexFunc(p.Leaving, func(r Replica) bool { return r.Node == node }); i >= 0 {
		return p.Leaving[i], true
	}
	return p.On(node)
}

// Superseded reports whether a leaving replica has a successor on its own node, which cannot start until it is gone.
func (p *Partition) Superseded(r Replica) bool {
	successor, ok := p.On(r.Node)
	return ok && successor != r
}

// assign places the partition's replicas on nodes, and starts a move if that adds or drops any. A node that has a
// replica, even a leaving one, keeps it, which is safe because that has kept its log and its vote. Other nodes, and
// those in renew, get a replica with a new ID. The replicas that are no longer wanted go to Leaving.
func (p *Partition) assign(nodes, renew []NodeID) {
	// Initial and LastID can be derived from Replicas only until Replicas changes, so store them first.
	p.Initial, p.LastID = p.Founders(), p.HighestID()
	known := slices.Concat(p.Replicas, p.Leaving)
	slices.SortFunc(known, func(a, b Replica) int { return cmp.Compare(a.ID, b.ID) })
	replicas := make([]Replica, len(nodes))
	for i, node := range nodes {
		for _, r := range known {
			if r.Node == node && !slices.Contains(renew, node) {
				replicas[i] = r
			}
		}
		if replicas[i].ID == 0 {
			p.LastID++
			replicas[i] = Replica{ID: p.LastID, Node: node}
		}
	}
	p.Leaving = slices.DeleteFunc(known, func(r Replica) bool { return slices.Contains(replicas, r) })
	if len(p.Leaving) > 0 || len(replicas) != len(p.Replicas) {
		p.begin()
	}
	if len(p.Leaving) == 0 {
		p.Leaving = nil
	}
	p.Replicas = replicas
	p.Version++
}

// begin marks the partition as moving, by saving its present replicas in Before. A move that is changed on the way
// keeps the replicas from which it started.
func (p *Partition) begin() {
	if !p.Moving() {
		p.Before = p.Replicas
	}
}

// maxLeaving bounds the replicas that repeated changes of one move can leave waiting for their removal.
const maxLeaving = 64

// move gives the partition the replicas that m asks for, and fails if the result is not valid. The version must match,
// so that two moves that were planned at the same time do not both apply. The caller works on a copy, which it discards
// after an error.
func (p *Partition) move(m Move, members []Node) error {
	if m.Version != p.Version {
		return refuse(protocol.Fenced, "the replicas of %s were changed at the same time", m.PartitionID)
	}
	nodes := m.Nodes
	if len(nodes) == 0 {
		nodes = p.Nodes()
	}
	// A move of the metadata group always begins, because its voters may change even if its nodes do not.
	if m.PartitionID == Group {
		p.begin()
	}
	p.assign(nodes, m.Renew)
	p.Manual = max(p.Manual, m.Manual) // the balancer leaves an operator's placement alone for a while
	switch {
	case !validReplicas(p.Replicas, members):
		return refuse(protocol.BadRequest, "%s: nodes %v are not distinct members", m.PartitionID, nodes)
	case slices.ContainsFunc(m.Renew, func(node NodeID) bool { return !slices.Contains(nodes, node) }):
		return refuse(protocol.BadRequest, "%s: a node of %v has no replica to renew", m.PartitionID, m.Renew)
	case p.Moving() && !slices.ContainsFunc(p.Before, func(r Replica) bool { return !p.Superseded(r) }):
		return refuse(protocol.BadRequest, "%s: renewing every replica would lose its data", m.PartitionID)
	case len(p.Leaving) > maxLeaving:
		return refuse(protocol.Throttled, "%s: %d replicas are waiting for their removal", m.PartitionID, maxLeaving)
	case m.PartitionID == Group && len(nodes) != len(members):
		return refuse(protocol.BadRequest, "the metadata group has a replica on every member")
	// The remaining checks apply only to the partitions of topics.
	case m.PartitionID == Group:
		return nil
	case uint64(len(nodes)) > protocol.SettingReplicas.Spec().Max:
		return refuse(protocol.BadRequest, "%s: %d replicas are too many", m.PartitionID, len(nodes))
	}
	for _, node := range members {
		if node.Removing && slices.Contains(nodes, node.ID) {
			return refuse(protocol.BadRequest, "node %s is being removed", node.ID)
		}
	}
	return nil
}

// finish records that a move has ended, by forgetting the replicas that were leaving. With f.Renewals, only those that
// were replaced on their own node are done.
func (p *Partition) finish(f FinishMove) {
	if f.Renewals {
		p.Leaving = slices.DeleteFunc(slices.Clone(p.Leaving), p.Superseded)
	} else {
		p.Before, p.Leaving = nil, nil
	}
	if len(p.Leaving) == 0 {
		p.Leaving = nil
	}
	p.Version++
}

// Placement returns the placement of a partition or of the metadata group.
func (s *State) Placement(id PartitionID) (Partition, bool) {
	if id == Group {
		return s.group, true
	}
	if t := s.byID[id.Topic]; t != nil && int(id.Partition) < len(t.Partitions) {
		return t.Partitions[id.Partition], true
	}
	return Partition{}, false
}

// draft collects changes of placements without touching the state.
type draft struct {
	state  *State
	nodes  []Node // nil = unchanged
	group  *Partition
	topics map[uint64]*Topic
}

func (s *State) draft() *draft { return &draft{state: s, topics: map[uint64]*Topic{}} }

// edit returns a partition's placement for the caller to change, or nil if there is no such partition. The state's
// topics are immutable, so the first edit of a topic copies it into the draft.
func (d *draft) edit(id PartitionID) *Partition {
	if _, exists := d.state.Placement(id); !exists {
		return nil
	}
	if id == Group {
		if d.group == nil {
			d.group = new(d.state.group)
		}
		return d.group
	}
	t := d.topics[id.Topic]
	if t == nil {
		t = new(*d.state.byID[id.Topic])
		t.Partitions = slices.Clone(t.Partitions)
		d.topics[t.ID] = t
	}
	return &t.Partitions[id.Partition]
}

// move applies moves to the draft, and stops at the first that is refused.
func (d *draft) move(moves []Move) error {
	members := d.nodes
	if members == nil {
		members = d.state.nodes
	}
	for _, m := range moves {
		p := d.edit(m.PartitionID)
		if p == nil {
			return refuse(protocol.Fenced, "partition %s does not exist; its topic may have been deleted", m.PartitionID)
		}
		if err := p.move(m, members); err != nil {
			return err
		}
	}
	return nil
}

// change returns the edits of the draft. The topics are sorted, so that every node computes the same Change.
func (d *draft) change() Change {
	change := Change{Nodes: d.nodes, group: d.group}
	for _, id := range slices.Sorted(maps.Keys(d.topics)) {
		change.Topics = append(change.Topics, d.topics[id])
	}
	return change
}

// reassign returns the change that starts some moves of replicas.
func (s *State) reassign(moves []Move) (Change, error) {
	d := s.draft()
	if err := d.move(moves); err != nil {
		return Change{}, err
	}
	return d.change(), nil
}

// finishMoves applies the reports of finished moves. It ignores a report about an earlier version of a partition, whose
// replicas have been changed again since.
func (s *State) finishMoves(reports []FinishMove) Change {
	d := s.draft()
	for _, f := range reports {
		if p, exists := s.Placement(f.PartitionID); exists && p.Version == f.Version {
			d.edit(f.PartitionID).finish(f)
		}
	}
	return d.change()
}
