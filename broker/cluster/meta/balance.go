package meta

import (
	"cmp"
	"math/bits"
	"slices"
)

// Shift takes a partition's leadership, or one of its replicas, from one node to another.
type Shift struct {
	PartitionID
	From, To NodeID
}

// Balance is the input of the planners, which are deterministic.
type Balance struct {
	Nodes  []Node // at most MaxNodes; what other nodes have is ignored
	Topics []*Topic
	Closed []NodeID               // nodes that take nothing more
	Held   func(PartitionID) bool // partitions that count where they are, but stay there
	Disks  map[NodeID]Disk        // for the planners of replicas; unless it has every node, they ignore bytes
	// Limit is the number of shifts after which planning stops. Shifts that only help together are not separated, so a
	// plan can be a little longer.
	Limit int
}

// spreader prepares the planning of either leaders or replicas. on returns the nodes that now have a partition's
// leader, or its replicas. Topics that are being deleted are left out, and partitions that are moving or held count but
// may not move. ids and placements describe the partitions, by spreadPartition.item.
func (b *Balance) spreader(nodes []NodeID, on func(*Topic, PartitionID) []NodeID) (s *spreader, ids []PartitionID, placements []*Partition) {
	s = &spreader{load: make([]int, len(nodes))}
	for _, t := range b.Topics {
		for i := 0; i < len(t.Partitions) && !t.Deleting; i++ {
			id, p := PartitionID{t.ID, uint32(i)}, &t.Partitions[i]
			s.add(i == 0, len(ids), setOf(nodes, on(t, id)...), p.Moving() || b.Held(id))
			ids, placements = append(ids, id), append(placements, p)
		}
	}
	return s, ids, placements
}

func (b *Balance) nodeIDs() []NodeID {
	ids := make([]NodeID, len(b.Nodes))
	for i, node := range b.Nodes {
		ids[i] = node.ID
	}
	return ids
}

// shifts translates the planned moves, which use positions in nodes and ids, into Shifts.
func (s *spreader) shifts(nodes []NodeID, ids []PartitionID) (shifts []Shift) {
	for _, h := range s.moves {
		shifts = append(shifts, Shift{ids[h.partition.item], nodes[h.from], nodes[h.to]})
	}
	return shifts
}

// PlanLeaders returns transfers that spread the leaders evenly, within each topic and overall, as far as the placement
// allows. Where it has a choice, a partition returns to its preferred leader.
func (b *Balance) PlanLeaders(leader func(PartitionID) NodeID) []Shift {
	nodes := b.nodeIDs()
	s, ids, placements := b.spreader(nodes, func(_ *Topic, id PartitionID) []NodeID { return []NodeID{leader(id)} })
	candidates, closed := make([]uint64, len(ids)), setOf(nodes, b.Closed...)
	for i, p := range placements {
		candidates[i] = setOf(nodes, p.Nodes()...) &^ closed
	}
	s.targets = func(p *spreadPartition, _ int) uint64 { return candidates[p.item] &^ p.on }
	s.rank = func(p *spreadPartition, from, to int) int64 {
		preferred := placements[p.item].Replicas[0].Node
		return int64(2*last(nodes[to] != preferred, false) + last(nodes[from] == preferred, false))
	}
	s.even(b.Limit)
	return s.shifts(nodes, ids)
}

// replicaSpreader is a spreader of replicas, whose targets keep the rules of zones.
type replicaSpreader struct {
	*spreader
	nodes      []NodeID
	ids        []PartitionID
	placements []*Partition
	zones      []uint64 // for each node, the set of the nodes in its zone
	open       uint64   // the set of the nodes that may get more replicas
	disks      *diskUse // nil = unknown
}

func (b *Balance) replicaSpreader() *replicaSpreader {
	nodes := b.nodeIDs()
	r := &replicaSpreader{nodes: nodes, zones: make([]uint64, len(nodes)), open: setOf(nodes, nodes...) &^ setOf(nodes, b.Closed...)}
	r.spreader, r.ids, r.placements = b.spreader(nodes, func(t *Topic, id PartitionID) []NodeID { return t.Partitions[id.Partition].Nodes() })
	for i, a := range b.Nodes {
		for j, other := range b.Nodes {
			if a.Zone == other.Zone {
				r.zones[i] |= 1 << j
			}
		}
	}
	r.targets = r.targetsByZone
	if r.disks = b.diskUse(r.ids, r.placements); r.disks != nil {
		r.onMove = r.disks.move
	}
	return r
}

// gain is positive if a move spreads the partition better over the zones, and negative if worse.
func (r *replicaSpreader) gain(p *spreadPartition, from, to int) int {
	rest := p.on &^ (1 << from)
	return bits.OnesCount64(rest&r.zones[from]) - bits.OnesCount64(rest&r.zones[to])
}

// targetsByZone returns the open nodes to which a replica can move without concentrating its partition in fewer zones.
func (r *replicaSpreader) targetsByZone(p *spreadPartition, from int) (set uint64) {
	for to := range nodesIn(r.open &^ p.on) {
		if r.gain(p, from, to) >= 0 {
			set |= 1 << to
		}
	}
	return set
}

// targetsWithRoom returns those nodes from targetsByZone whose disks the replica would not fill beyond the low limit.
func (r *replicaSpreader) targetsWithRoom(p *spreadPartition, from int) (set uint64) {
	for to := range nodesIn(r.targetsByZone(p, from)) {
		if r.disks == nil || r.disks.useWith(to, p) <= r.disks.low {
			set |= 1 << to
		}
	}
	return set
}

// PlanReplicas returns moves that first spread each partition over as many zones as possible, and then spread the
// replicas evenly over the nodes, within each topic and overall. No move concentrates a partition in fewer zones or
// fills a disk, and no move that only evens out counts takes so much that PlanRelief would undo it.
//
// Partitions that an operator has placed move last.
func (b *Balance) PlanReplicas() []Shift {
	s := b.replicaSpreader()
	s.targets = s.targetsWithRoom
	s.rank = func(p *spreadPartition, _, _ int) int64 { return s.placements[p.item].Manual }
	// First give each partition the move that spreads it best over the zones. Of equally good moves, take the one that
	// evens out its topic most, and then the cluster.
	for _, t := range s.topics {
		for _, p := range t.partitions {
			if p.fixed || len(s.moves) >= b.Limit {
				continue
			}
			var better []hop
			for from := range nodesIn(p.on) {
				for to := range nodesIn(s.open &^ p.on) {
					hasRoom := s.disks == nil || s.disks.useWith(to, p) <= mostForZones
					if hasRoom && s.gain(p, from, to) > 0 {
						better = append(better, hop{p, from, to})
					}
				}
			}
			if len(better) > 0 {
				s.move(slices.MaxFunc(better, func(x, y hop) int {
					return cmp.Or(s.gain(p, x.from, x.to)-s.gain(p, y.from, y.to), t.load[x.from]-t.load[x.to]-t.load[y.from]+t.load[y.to],
						s.load[x.from]-s.load[x.to]-s.load[y.from]+s.load[y.to])
				}))
			}
		}
	}
	// Then even out the numbers of replicas.
	s.even(b.Limit)
	return s.shifts(s.nodes, s.ids)
}

// MoveOf returns the Move that carries out a shift of one of the partition's replicas.
func (p *Partition) MoveOf(s Shift) Move {
	nodes := p.Nodes()
	nodes[slices.Index(nodes, s.From)] = s.To
	return Move{PartitionID: s.PartitionID, Version: p.Version, Nodes: nodes}
}

// PlanVoters returns the move that spreads the voters of the metadata group over more zones, if there is one. All
// members must be up.
func (s *State) PlanVoters() (m Move, found bool) {
	voters, _ := s.Voters()
	m = s.chooseVoters(s.nodes, func(NodeID) bool { return true })
	return m, !s.group.Moving() && slices.ContainsFunc(voters, func(r Replica) bool { return !slices.Contains(m.Nodes[:len(voters)], r.Node) })
}
