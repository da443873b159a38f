package meta

import (
	"maps"
	"slices"
)

// tally sums up the placements of all topics, so that a command about one topic need not visit the others.
type tally struct {
	partitions int
	byNode     map[NodeID]holdings // without the nodes that hold nothing
	moving     map[PartitionID]struct{}
}

// holdings counts the partitions that are placed on a node.
type holdings struct {
	replicas int
	leaders  int // replicas that are the preferred leader
	leaving  int // not counted in replicas
}

func newTally() tally {
	return tally{byNode: map[NodeID]holdings{}, moving: map[PartitionID]struct{}{}}
}

func (t *tally) add(topic *Topic)    { t.count(topic, 1) }
func (t *tally) remove(topic *Topic) { t.count(topic, -1) }

// count adds a topic's partitions to the counts of each node if sign is 1, and takes them away if it is -1. The first
// replica of a partition counts as its leader.
func (t *tally) count(topic *Topic, sign int) {
	t.partitions += sign * len(topic.Partitions)
	for number := range topic.Partitions {
		p := &topic.Partitions[number]
		for i, r := range p.Replicas {
			change := holdings{replicas: sign}
			if i == 0 {
				change.leaders = sign
			}
			t.hold(r.Node, change)
		}
		for _, r := range p.Leaving {
			t.hold(r.Node, holdings{leaving: sign})
		}
		if id := (PartitionID{topic.ID, uint32(number)}); sign < 0 {
			delete(t.moving, id)
		} else if p.Moving() {
			t.moving[id] = struct{}{}
		}
	}
}

// hold adds change to what a node holds, and forgets a node that holds nothing.
func (t *tally) hold(node NodeID, change holdings) {
	held := t.byNode[node]
	held.replicas += change.replicas
	held.leaders += change.leaders
	held.leaving += change.leaving
	if held == (holdings{}) {
		delete(t.byNode, node)
	} else {
		t.byNode[node] = held
	}
}

// Moving returns the partitions whose replicas are changing, in no order. That may include the metadata group.
func (s *State) Moving() []PartitionID {
	list := slices.Collect(maps.Keys(s.tally.moving))
	if s.group.Moving() {
		list = append(list, Group)
	}
	return list
}
