package meta

import (
	"fmt"

	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// A replica needs 1/marginShare of its size as additional space, because a node's reserve grows by that share of its
// topics with queues.
const marginShare = 16

// Space is what a node reports before a change copies replicas.
type Space struct {
	Free     int64                 // bytes; 0 = the node cannot tell, and is assumed to have room
	Reserve  int64                 // of Free; below that, the node refuses messages
	Replicas map[PartitionID]int64 // bytes of each replica on the node
	Silent   bool                  // it is up but has not answered, so it must get no data
}

// Room adds up the bytes that a change would copy to each node, so that it is refused before it fills a disk.
type Room struct {
	nodes    []Node
	spaces   map[NodeID]Space
	bytes    map[PartitionID]int64 // of a complete replica
	arriving map[NodeID]int64      // bytes that a node's replicas still lack, with the margin
	planned  map[NodeID]int64      // bytes that the change would copy, with the margin
}

// Room returns the room for a change. A partition is as large as its largest replica, so a dead node need not report.
// The bytes that a smaller replica lacks count as arriving, whether it moves, is rebuilt, lags, or copies an archive.
func (s *State) Room(spaces map[NodeID]Space) *Room {
	r := &Room{nodes: s.nodes, spaces: spaces, bytes: map[PartitionID]int64{}, arriving: map[NodeID]int64{}, planned: map[NodeID]int64{}}
	for _, space := range spaces {
		for id, bytes := range space.Replicas {
			r.bytes[id] = max(r.bytes[id], bytes)
		}
	}
	for _, t := range s.Topics() {
		for i := 0; i < len(t.Partitions) && !t.Deleting; i++ {
			id := PartitionID{t.ID, uint32(i)}
			for _, replica := range t.Partitions[i].Replicas {
				r.arriving[replica.Node] += withMargin(r.bytes[id] - spaces[replica.Node].Replicas[id])
			}
		}
	}
	return r
}

// AnyRoom returns the room for a change whose copies are not measured. Everything fits.
func AnyRoom() *Room { return &Room{planned: map[NodeID]int64{}} }

func withMargin(bytes int64) int64 { return bytes + bytes/marginShare }

// Take plans a new replica of a partition on a node.
func (r *Room) Take(node NodeID, id PartitionID) { r.planned[node] += withMargin(r.bytes[id]) }

// Fits reports whether a node has room for what is planned, and for a new replica of a partition.
func (r *Room) Fits(node NodeID, id PartitionID) bool { return r.fits(node, withMargin(r.bytes[id])) }

// fits reports whether a node has room for what is planned, and for the given number of bytes besides.
func (r *Room) fits(node NodeID, more int64) bool {
	space, copied := r.spaces[node], r.planned[node]+more
	switch {
	case copied == 0:
		return true
	case space.Silent:
		return false
	}
	return space.Free == 0 || copied+r.arriving[node] <= space.Free-space.Reserve
}

// Check refuses the change if a node lacks the room for the replicas that are planned there.
func (r *Room) Check() error {
	for _, node := range r.nodes {
		space := r.spaces[node.ID]
		switch {
		case r.fits(node.ID, 0):
			continue
		case space.Silent:
			return &protocol.Error{Code: protocol.BadRequest, Hint: "try again",
				Detail: fmt.Sprintf("node %s would get replicas, but does not report its free disk space", node.Name())}
		}
		return &protocol.Error{Code: protocol.BadRequest, Hint: "let another node join first, free disk space, or lower the replicas of large topics",
			Detail: fmt.Sprintf("node %s has too little disk space: its new replicas need %s, and %s are free, of which %s are reserved", node.Name(),
				display.Size(r.planned[node.ID]+r.arriving[node.ID]), display.Size(space.Free), display.Size(space.Reserve))}
	}
	return nil
}

// NeedsRoom reports whether a command copies existing partitions to other members at an operator's or the balancer's
// wish. Other changes of a topic are never refused for space, because they may be the remedy for a full disk.
func (s *State) NeedsRoom(c *Command) bool {
	if alter := c.AlterTopic; alter != nil {
		t := s.byID[alter.ID]
		return t != nil && Wanted(Merge(t.Settings, alter.Settings)) > Wanted(t.Settings)
	}
	return len(s.additionsOf(c)) > 0
}

// additionsOf returns the replicas that a command's moves bring to nodes that have none of that partition. It ignores
// the cancellation of a removal, which must always be possible.
func (s *State) additionsOf(c *Command) (added []Addition) {
	moves := c.Reassign
	if c.RemoveNode != nil && !c.RemoveNode.Cancel {
		moves = c.RemoveNode.Moves
	}
	for _, m := range moves {
		p, exists := s.Placement(m.PartitionID)
		for _, node := range m.Nodes {
			if _, has := p.Local(node); exists && !has {
				added = append(added, Addition{m.PartitionID, node})
			}
		}
	}
	return added
}
