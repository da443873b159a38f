package meta

import (
	"fmt"

	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// marginShare divides a replica's size to give the space that it needs besides: a node's reserve grows by that share of
// its topics with queues.
const marginShare = 16

// Space is what a node reports before an operator's change copies replicas.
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
	bytes    map[PartitionID]int64 // of a complete replica, with the margin
	arriving map[NodeID]int64      // bytes that the moves in progress have yet to copy
	planned  map[NodeID]int64      // bytes that the change would copy
}

// Room returns the room for a change. A partition is as large as its largest replica, so a dead node need not report.
func (s *State) Room(spaces map[NodeID]Space) *Room {
	r := &Room{nodes: s.nodes, spaces: spaces, bytes: map[PartitionID]int64{}, arriving: map[NodeID]int64{}, planned: map[NodeID]int64{}}
	for _, space := range spaces {
		for id, bytes := range space.Replicas {
			r.bytes[id] = max(r.bytes[id], bytes+bytes/marginShare)
		}
	}
	for _, t := range s.Topics() {
		for i, p := range t.Partitions {
			id := PartitionID{t.ID, uint32(i)}
			for _, replica := range p.Replicas {
				if p.Adds(replica.Node) {
					r.arriving[replica.Node] += r.bytes[id] - spaces[replica.Node].Replicas[id]
				}
			}
		}
	}
	return r
}

// Take plans a new replica of a partition on a node.
func (r *Room) Take(node NodeID, id PartitionID) { r.planned[node] += r.bytes[id] }

// fits reports whether a node has room for what is planned, and for so many more bytes.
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
