package meta

import (
	"cmp"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
)

// Wanted returns a topic's replicas setting.
func Wanted(settings protocol.TopicSettings) int {
	n, set := settings.Get(protocol.SettingReplicas)
	if !set {
		n = protocol.SettingReplicas.Spec().Default
	}
	return int(n)
}

// Place fills in the replicas that a command adds. It comes before Check.
//
// In order of importance, it prefers nodes that are up, zones that have no replica of the partition yet, and nodes
// with few replicas. A new partition's preferred leader is the node that leads the fewest partitions, first of this
// command and then of the cluster, so that both a topic's and the cluster's leaders are spread evenly.
func (s *State) Place(c *Command, up func(NodeID) bool) { s.PlaceInRoom(c, up, AnyRoom()) }

// PlaceInRoom is like Place, but prefers nodes with room for copies of existing partitions, and counts all such copies
// against that room.
func (s *State) PlaceInRoom(c *Command, up func(NodeID) bool, room *Room) {
	for _, a := range s.additionsOf(c) {
		room.Take(a.Node, a.PartitionID)
	}
	switch {
	case c.CreateTopic != nil && c.CreateTopic.Restored != nil:
		s.placer(s.nodes, up).complete(c.CreateTopic)
	case c.CreateTopic != nil:
		create := c.CreateTopic
		create.Settings = Merge(create.Settings, protocol.TopicSettings{{ID: protocol.SettingReplicas, Value: uint64(Wanted(create.Settings))}})
		create.Placement = s.placer(s.nodes, up).create(create.Settings, 0)
	case c.AlterTopic != nil:
		if t := s.byID[c.AlterTopic.ID]; t != nil {
			settings, p := Merge(t.Settings, c.AlterTopic.Settings), s.placer(s.nodes, up)
			c.AlterTopic.Added = p.extend(t, settings, room)
			c.AlterTopic.Placement = p.create(settings, len(t.Partitions))
			if _, set := c.AlterTopic.Settings.Get(protocol.SettingReplicas); set {
				c.AlterTopic.Moves = p.reduce(t, settings)
			}
		}
	case c.AddNode != nil && s.nodeIndex(c.AddNode.Node.ID) < 0 && !s.replaces(c.AddNode):
		// A node that joins without replacing another gets replicas of the partitions that have too few.
		joining := c.AddNode.Node
		p := s.placer(append(slices.Clip(s.nodes), joining), func(id NodeID) bool { return id == joining.ID || up(id) })
		for _, t := range s.Topics() {
			if !t.Deleting {
				c.AddNode.Added = append(c.AddNode.Added, p.extend(t, t.Settings, room)...)
			}
		}
	}
}

// load is a node and what has been placed on it.
type load struct {
	Node
	down, replicas, leaders, newLeaders int

	lacksRoom bool // for the partition that is being placed
}

type placer []*load

// placer returns the planner that chooses nodes for new replicas, with each node's present number of replicas and
// leaders and whether it is down. It leaves out the nodes that are being removed.
func (s *State) placer(nodes []Node, up func(NodeID) bool) placer {
	loads := make(placer, len(nodes))
	for i, node := range nodes {
		held := s.tally.byNode[node.ID]
		loads[i] = &load{Node: node, replicas: held.replicas, leaders: held.leaders}
		if !up(node.ID) {
			loads[i].down = 1
		}
	}
	return slices.DeleteFunc(loads, func(l *load) bool { return l.Removing })
}

// copies returns how many replicas a partition gets. That is the topic's setting, or with too few nodes the largest odd
// number that fits, since an even number survives no more failures than one fewer.
func (loads placer) copies(settings protocol.TopicSettings) int {
	if want := Wanted(settings); want <= len(loads) {
		return want
	}
	return odd(len(loads))
}

// create chooses the nodes for the partitions that the settings ask for and the topic lacks; have is how many exist.
// For each it picks as the preferred leader a node that is up and leads the fewest, and then picks the other replicas.
func (loads placer) create(settings protocol.TopicSettings, have int) (placement []Partition) {
	want, _ := settings.Get(protocol.SettingPartitions)
	for range int(min(want, protocol.MaxPartitions)) - have {
		leader := slices.MinFunc(loads, func(a, b *load) int {
			return cmp.Or(a.down-b.down, a.newLeaders-b.newLeaders, a.leaders-b.leaders, a.replicas-b.replicas)
		})
		leader.newLeaders++
		leader.replicas++
		p := Partition{Replicas: []Replica{{ID: 1, Node: leader.ID}}}
		for len(p.Replicas) < loads.copies(settings) {
			p.Replicas = append(p.Replicas, Replica{ID: p.HighestID() + 1, Node: loads.next(&p)})
		}
		placement = append(placement, p)
	}
	return placement
}

// extend chooses nodes for the replicas that a topic's partitions lack under the settings, as after a node has joined
// or the setting was raised. It does not change t.
func (loads placer) extend(t *Topic, settings protocol.TopicSettings, room *Room) (added []Addition) {
	for i, p := range t.Partitions {
		id, have, want := PartitionID{t.ID, uint32(i)}, len(p.Replicas), loads.copies(settings)
		if have >= want {
			continue
		}
		for _, node := range loads.fitInRoom(room, id, &p, p.Nodes(), want)[have:] {
			added = append(added, Addition{id, node})
		}
	}
	return added
}

// reduce returns the moves that drop replicas from the partitions that have more than the settings ask for. fit chooses
// which ones go.
func (loads placer) reduce(t *Topic, settings protocol.TopicSettings) (moves []Move) {
	for i, p := range t.Partitions {
		if len(p.Replicas) > Wanted(settings) {
			moves = append(moves, Move{PartitionID: PartitionID{t.ID, uint32(i)}, Version: p.Version, Nodes: loads.fit(&p, p.Nodes(), loads.copies(settings))})
		}
	}
	return moves
}

func (loads placer) has(node NodeID) bool { return loads.of(node) != nil }

func (loads placer) of(node NodeID) *load {
	if i := slices.IndexFunc(loads, func(l *load) bool { return l.ID == node }); i >= 0 {
		return loads[i]
	}
	return nil
}

// fit extends or shortens a list of nodes for a partition to a length. It first drops nodes that are down, then those
// that may not have the data yet, those that share a zone, and those with many replicas.
func (loads placer) fit(p *Partition, nodes []NodeID, length int) []NodeID {
	for len(nodes) < length {
		var taken Partition
		taken.assign(nodes, nil)
		nodes = append(nodes, loads.next(&taken))
	}
	for len(nodes) > length {
		zones := map[string]int{}
		for _, id := range nodes {
			zones[loads.of(id).Zone]++
		}
		worst := slices.MaxFunc(nodes, func(i, j NodeID) int {
			a, b := loads.of(i), loads.of(j)
			return cmp.Or(a.down-b.down, last(p.Adds(i), p.Adds(j)), zones[a.Zone]-zones[b.Zone], a.replicas-b.replicas, last(i != nodes[0], j != nodes[0]))
		})
		loads.of(worst).replicas--
		nodes = slices.DeleteFunc(nodes, func(id NodeID) bool { return id == worst })
	}
	return nodes
}

// next chooses the node for one more replica of p, and counts the replica there. Among the nodes that have none, it
// prefers those that are up and have room, then zones with the fewest replicas of p, then nodes with the fewest in all.
func (loads placer) next(p *Partition) NodeID {
	var free []*load
	zones := map[string]int{}
	for _, l := range loads {
		if _, taken := p.On(l.ID); taken {
			zones[l.Zone]++
		} else {
			free = append(free, l)
		}
	}
	best := slices.MinFunc(free, func(a, b *load) int {
		return cmp.Or(a.down-b.down, last(a.lacksRoom, b.lacksRoom), zones[a.Zone]-zones[b.Zone], a.replicas-b.replicas)
	})
	best.replicas++
	return best.ID
}
