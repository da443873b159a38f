package meta

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// MaxRemoved is how many removed nodes are remembered. An earlier one is still refused, but only as an unknown node.
const MaxRemoved = 10_000

// RemoveNode starts, repeats or cancels the removal of a node. Its moves must leave no partition a replica there.
type RemoveNode struct {
	ID     NodeID `json:"id"`
	Cancel bool   `json:"cancel,omitempty"`
	Moves  []Move `json:"moves,omitempty"`
}

// ForgetNode ends the removal of a node that is Drained. Its id cannot be a member's again.
type ForgetNode struct {
	ID NodeID `json:"id"`
}

// Removed returns the former members, oldest first.
func (s *State) Removed() []NodeID { return s.removed }

func staying(nodes []Node) []Node {
	return slices.DeleteFunc(slices.Clone(nodes), func(n Node) bool { return n.Removing })
}

// Drained reports whether a node is being removed, has no replica of a partition left, and does not vote.
func (s *State) Drained(node NodeID) bool {
	if i := s.nodeIndex(node); i < 0 || !s.nodes[i].Removing || s.group.Moving() {
		return false
	}
	held := s.tally.byNode[node]
	return held.replicas+held.leaving == 0
}

// mark returns a copy of the members in which node is marked as being removed, or no longer is. It refuses a node that
// is not a member, and the removal of the last one.
func (s *State) mark(node NodeID, removing bool) ([]Node, error) {
	i := s.nodeIndex(node)
	if i < 0 {
		return nil, refuse(protocol.BadRequest, "node %s is not a member", node)
	}
	nodes := slices.Clone(s.nodes)
	nodes[i].Removing = removing
	if len(staying(nodes)) == 0 {
		return nil, refuse(protocol.BadRequest, "node %s is the last one, and cannot be removed", nodes[i].Name())
	}
	return nodes, nil
}

// removeNode marks a node as being removed, or cancels that, and starts the moves that the command has planned. It is
// refused if a partition would keep a replica on the node, because that was placed after the plan was made.
func (s *State) removeNode(c *RemoveNode) (_ Change, err error) {
	d := s.draft()
	if d.nodes, err = s.mark(c.ID, !c.Cancel); err != nil {
		return Change{}, err
	}
	if err := d.move(c.Moves); err != nil {
		return Change{}, err
	}
	d.edit(Group).begin() // the voters may change
	d.group.assign(d.group.Nodes(), nil)
	for _, t := range s.Topics() {
		for _, p := range cmp.Or(d.topics[t.ID], t).Partitions {
			if _, stays := p.On(c.ID); stays && !c.Cancel {
				return Change{}, refuse(protocol.Fenced, "topic %s was given a replica on node %s at the same time", t.Name, c.ID)
			}
		}
	}
	return d.change(), nil
}

// forgetNode ends the removal of a node, once it has no replicas of topics left. It leaves the metadata group, and its
// ID is remembered so that it cannot join again.
func (s *State) forgetNode(node NodeID) (Change, error) {
	if slices.Contains(s.removed, node) {
		return Change{}, nil
	}
	if !s.Drained(node) {
		return Change{}, refuse(protocol.Fenced, "node %s is not being removed, or still has replicas", node)
	}
	group := s.group
	group.assign(slices.DeleteFunc(group.Nodes(), func(id NodeID) bool { return id == node }), nil)
	nodes := slices.DeleteFunc(slices.Clone(s.nodes), func(n Node) bool { return n.ID == node })
	return Change{Nodes: nodes, group: &group, removed: node}, nil
}

// takeOver gives a joining node, which is the last of the draft's, the replicas and the vote of a member, and starts
// the removal of that member.
func (d *draft) takeOver(old NodeID) {
	s, heir := d.state, d.nodes[len(d.nodes)-1].ID
	d.nodes[s.nodeIndex(old)].Removing = true
	for _, t := range s.byID {
		for i, p := range t.Partitions {
			if nodes := p.Nodes(); slices.Contains(nodes, old) {
				nodes[slices.Index(nodes, old)] = heir
				d.edit(PartitionID{t.ID, uint32(i)}).assign(nodes, nil)
			}
		}
	}
	nodes := s.group.Nodes()
	nodes[slices.Index(nodes, old)] = heir
	// The metadata group has a replica on every member, so the old node keeps one, at the end of the list.
	d.edit(Group).assign(append(nodes, old), nil)
}

// PlanRemoval returns the command that moves a node's replicas to other nodes. For a node that is already being removed,
// it replaces the targets that are down or full. Without shrink it refuses to leave a partition fewer replicas, or the
// metadata group a single voter. It prefers targets that have room, and refuses to fill a disk. That holds for a dead node
// too: its partitions still take messages, which they would not on full disks.
func (s *State) PlanRemoval(node NodeID, shrink bool, up, hasSpace func(NodeID) bool, room *Room) (*RemoveNode, error) {
	members, err := s.mark(node, true)
	if err != nil {
		return nil, err
	}
	usable := func(id NodeID) bool { return up(id) && hasSpace(id) }
	c, loads, name := &RemoveNode{ID: node}, s.placer(members, usable), members[s.nodeIndex(node)].Name()
	const shrinkHint = "let another node join first, or add --shrink to go on with fewer copies"
	for _, t := range s.Topics() {
		for i, p := range t.Partitions {
			if _, has := p.Local(node); !has {
				continue
			}
			what := fmt.Sprintf("%s/%d", t.Name, i)
			if err := p.CheckQuorum(what, up); err != nil {
				return nil, err
			}
			want := len(p.Replicas)
			if want > len(loads) {
				want = odd(len(loads)) // an even number of replicas survives no more failures than one fewer
				if !shrink {
					return nil, &protocol.Error{Code: protocol.BadRequest, Hint: shrinkHint + lowerHint(t, want),
						Detail: fmt.Sprintf("%s has %s, and without node %s the cluster could hold only %d", what, display.Count(len(p.Replicas), "replica"), name, want)}
				}
			}
			// Drop the removed node, and nodes that were to get a replica but are down or full. Then fit the list to want.
			nodes := slices.DeleteFunc(p.Nodes(), func(id NodeID) bool { return id == node || p.Adds(id) && !usable(id) })
			nodes = loads.fitInRoom(room, PartitionID{t.ID, uint32(i)}, &p, nodes, want)
			// Refuse if a new replica would have to go to a node that is down or full.
			if at := slices.IndexFunc(nodes, func(id NodeID) bool { return !usable(id) && (p.Adds(id) || !slices.Contains(p.Nodes(), id)) }); at >= 0 {
				state, remedy := "is down", "start that node"
				if up(nodes[at]) {
					state, remedy = "has a full disk", "free space on that node"
				}
				return nil, &protocol.Error{Code: protocol.BadRequest, Hint: remedy + ", or let another node join first" + lowerHint(t, odd(loads.usable())),
					Detail: fmt.Sprintf("the only place for the replica of %s is node %s, which %s", what, members[s.nodeIndex(nodes[at])].Name(), state)}
			}
			if !slices.Equal(nodes, p.Nodes()) {
				c.Moves = append(c.Moves, Move{PartitionID: PartitionID{t.ID, uint32(i)}, Version: p.Version, Nodes: nodes})
			}
		}
	}
	if voters, _ := s.Voters(); len(voters) > 1 && len(loads) < 3 && !shrink {
		return nil, &protocol.Error{Code: protocol.BadRequest, Hint: shrinkHint,
			Detail: fmt.Sprintf("without node %s the metadata would have one voter, and the cluster would not survive the loss of that one", name)}
	}
	if err := room.Check(); err != nil {
		return nil, err
	}
	c.Moves = append(c.Moves, s.chooseVoters(members, up))
	return c, nil
}

// fitInRoom is like fit, but prefers nodes with room for the partition, and counts its new replicas against that room.
func (loads placer) fitInRoom(room *Room, id PartitionID, p *Partition, nodes []NodeID, length int) []NodeID {
	for _, l := range loads {
		l.lacksRoom = !room.Fits(l.ID, id)
	}
	nodes = loads.fit(p, nodes, length)
	for _, node := range nodes {
		if _, has := p.Local(node); !has {
			room.Take(node, id)
		}
	}
	for _, l := range loads {
		l.lacksRoom = false
	}
	return nodes
}

// lowerHint continues a hint with the command that makes a topic fit the remaining nodes.
func lowerHint(t *Topic, replicas int) string {
	return fmt.Sprintf(", or lower the topic's replicas: millrace topics set %s replicas=%d", t.Name, max(replicas, 1))
}

// usable counts the nodes that can take a replica.
func (loads placer) usable() (n int) {
	for _, l := range loads {
		n += 1 - l.down
	}
	return n
}

// PlanStay returns the command that cancels a node's removal. Partitions that are still moving away from the node
// return to their former replicas. Those that have already left stay where they are, but get further replicas if they
// have fewer than their topic asks for.
func (s *State) PlanStay(node NodeID, up func(NodeID) bool) (*RemoveNode, error) {
	members, err := s.mark(node, false)
	if err != nil {
		return nil, err
	}
	c, loads := &RemoveNode{ID: node, Cancel: true}, s.placer(members, up)
	for _, t := range s.Topics() {
		for i, p := range t.Partitions {
			nodes := p.Nodes()
			if _, has := p.Local(node); has && p.Moving() {
				nodes = slices.DeleteFunc(NodesOf(p.Before), func(id NodeID) bool { return !loads.has(id) })
			}
			if nodes = loads.fit(&p, nodes, loads.copies(t.Settings)); !slices.Equal(nodes, p.Nodes()) {
				c.Moves = append(c.Moves, Move{PartitionID: PartitionID{t.ID, uint32(i)}, Version: p.Version, Nodes: nodes})
			}
		}
	}
	return c, nil
}

// chooseVoters returns the move that orders the metadata group's nodes, of which the first become its voters. It
// prefers nodes that are not being removed, then those that are up, then those in zones with the fewest voters so far.
// Last it prefers the present voters, so that little changes.
func (s *State) chooseVoters(members []Node, up func(NodeID) bool) Move {
	left, zones := s.group.Nodes(), map[string]int{}
	voters, _ := s.Voters()
	node := func(id NodeID) Node { return members[s.nodeIndex(id)] }
	m := Move{Version: s.group.Version}
	for len(left) > 0 {
		best := slices.MinFunc(left, func(a, b NodeID) int {
			return cmp.Or(last(node(a).Removing, node(b).Removing), last(!up(a), !up(b)), zones[node(a).Zone]-zones[node(b).Zone],
				last(!slices.Contains(NodesOf(voters), a), !slices.Contains(NodesOf(voters), b)))
		})
		zones[node(best).Zone]++
		m.Nodes, left = append(m.Nodes, best), slices.DeleteFunc(left, func(id NodeID) bool { return id == best })
	}
	return m
}

// last compares two conditions so that true sorts last.
func last(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}

// Adds reports whether the move in progress brings a replica to a node that had none.
func (p *Partition) Adds(node NodeID) bool {
	_, wanted := p.On(node)
	return wanted && p.Moving() && !slices.Contains(NodesOf(p.Before), node)
}

// CheckQuorum refuses a change of a partition, named what, that has no majority of its replicas on nodes that are up.
// During a move that may be a majority of the old replicas, or one of the new replicas if an old one is up too.
func (p *Partition) CheckQuorum(what string, up func(NodeID) bool) error {
	majority := func(replicas []Replica) bool {
		return len(slices.DeleteFunc(NodesOf(replicas), func(id NodeID) bool { return !up(id) })) > len(replicas)/2
	}
	hasQuorum := majority(p.Replicas)
	if p.Moving() {
		isUp := func(r Replica) bool { return up(r.Node) }
		hasQuorum = majority(p.Before) || hasQuorum && slices.ContainsFunc(p.Before, isUp)
	}
	if hasQuorum {
		return nil
	}
	return &protocol.Error{Code: protocol.BadRequest, Hint: "start the nodes that are down, or delete the topic",
		Detail: what + " has no majority of its replicas on nodes that are up, so moving it could lose messages"}
}
