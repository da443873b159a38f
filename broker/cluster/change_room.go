package cluster

import (
	"context"
	"sync"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/internal/concurrent"
)

// roomFor returns the nodes' free space, against which the new replicas of a command are checked. The metadata leader
// takes one command at a time, so commands that were planned at the same time do not count on the same free space.
func (n *Node) roomFor(ctx context.Context, c *meta.Command) *meta.Room {
	var needed bool
	n.read(func(s *meta.State) { needed = s.NeedsRoom(c) })
	if !needed {
		return meta.AnyRoom()
	}
	return n.askRoom(ctx)
}

// askRoom asks the nodes for their free space, and returns what is left of it for new replicas.
func (n *Node) askRoom(ctx context.Context) (room *meta.Room) {
	spaces := n.askSpace(ctx)
	n.read(func(s *meta.State) { room = s.Room(spaces) })
	return room
}

// askSpace asks the reachable nodes for their free space and the sizes of their replicas.
func (n *Node) askSpace(ctx context.Context) map[meta.NodeID]meta.Space {
	// Wait less than leaderPatience, so that there is time to plan again if a node has just gone down.
	ctx, cancel := context.WithTimeout(ctx, n.options.ElectionTimeout)
	defer cancel()
	up, spaces := n.reaches(), map[meta.NodeID]meta.Space{}
	var mu sync.Mutex
	concurrent.Each(up, len(up), func(node meta.NodeID) {
		r, err := n.askBalance(ctx, node, balanceRequest{Measure: true})
		space := meta.Space{Free: int64(r.Free), Reserve: int64(r.Reserve), Replicas: map[meta.PartitionID]int64{}}
		space.Silent = err != nil
		if r.Size > 0 { // a disk without a free byte must not pass for one that cannot tell
			space.Free = max(space.Free, 1)
		}
		for _, replica := range r.Replicas {
			space.Replicas[replica.ID] = replica.Bytes
		}
		mu.Lock()
		defer mu.Unlock()
		spaces[node] = space
	})
	return spaces
}
