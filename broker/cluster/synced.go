package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/replica"
	"github.com/millrace-mq/millrace/internal/display"
)

// Synced implements adminwire.Admin. It returns nil once every replica on this node is in sync and has its archive,
// so that a rolling restart can go on to the next node. It asks the leaders, because a follower does not know what it
// lacks.
func (n *Node) Synced(ctx context.Context) error {
	if n.raft.Unfit(n.self)&replica.StalledDisk != 0 {
		return errors.New("this node's disk is stalled")
	}
	if err := n.syncForCheck(ctx); err != nil {
		return err
	}
	var topics []*meta.Topic
	var group meta.Partition
	var voters int
	var nodes []meta.Node
	n.read(func(s *meta.State) {
		topics, nodes = s.Topics(), s.Nodes()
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
		return fmt.Errorf("%s on this node %s not in sync; see millrace cluster status", display.Count(count, "replica"), display.Plural(count, "is", "are"))
	}
	// A former member with this node's address may still count in a majority until it is removed.
	if old, ok := leavingAtAddressOf(nodes, n.self); ok {
		return fmt.Errorf("member %s, which had this node's address, is not removed yet; see millrace cluster status. "+
			"If a move waits for a node that is down, start that node, or choose other targets with: millrace cluster remove %[1]s", old)
	}
	return n.archivesComplete()
}

// syncForCheck brings this node's metadata up to date for Synced and Restartable. Their callers are probes without a
// deadline, so it sets one, and it words a failure for the operator.
func (n *Node) syncForCheck(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 2*leaderPatience*n.options.ElectionTimeout)
	defer cancel()
	switch err := n.Sync(ctx); {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return errors.New("this node has not applied the latest changes of the metadata; see millrace health")
	}
	return errors.New("the metadata group has no leader that this node can reach")
}

// leavingAtAddressOf returns the member that self has replaced after the loss of a disk, if that member's removal is
// not finished. Such a member is recognized by having the same peer address as self.
func leavingAtAddressOf(nodes []meta.Node, self meta.NodeID) (meta.NodeID, bool) {
	for _, old := range nodes {
		if old.Removing && old.ID != self && slices.ContainsFunc(nodes, func(m meta.Node) bool { return m.ID == self && m.Peer == old.Peer }) {
			return old.ID, true
		}
	}
	return 0, false
}
