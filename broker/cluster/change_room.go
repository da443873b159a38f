package cluster

import (
	"context"
	"sync"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/internal/concurrent"
)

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
		for _, replica := range r.Replicas {
			space.Replicas[replica.ID] = replica.Bytes
		}
		mu.Lock()
		defer mu.Unlock()
		spaces[node] = space
	})
	return spaces
}
