package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/internal/meta"
	"github.com/millrace-mq/millrace/internal/plural"
)

// Synced implements clusterinfo.Admin. The leaders judge it, because a follower does not know what it lacks.
func (n *Node) Synced(ctx context.Context) error {
	if err := n.Sync(ctx); err != nil {
		return errors.New("the metadata group has no leader that this node can reach")
	}
	var topics []*meta.Topic
	var group meta.Partition
	var voters int
	n.read(func(s *meta.State) {
		topics = s.Topics()
		group, voters = votersFirst(s)
	})
	s := n.survey(ctx, 0)
	behind := func(id meta.PartitionID, want []meta.Replica, voters int) bool {
		return slices.ContainsFunc(s.replicas(id, want, voters), func(r replicaView) bool { return r.Node == n.self && !r.State.Current() })
	}
	if behind(meta.Group, group.Replicas, voters) {
		return errors.New("this node's replica of the metadata is not in sync")
	}
	count := 0
	for _, p := range partitionsOf(topics...) {
		if want := p.placement().Replicas; behind(p.id(), want, len(want)) {
			count++
		}
	}
	if count > 0 {
		return fmt.Errorf("%s on this node %s not in sync; see millrace cluster status", plural.Count(count, "replica"), plural.Choose(count, "is", "are"))
	}
	return nil
}
