package cluster

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/replica"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/nodeop"
)

// handoverWorkers is how many leaderships a stopping node transfers at a time.
const handoverWorkers = 128

// Transfer implements adminwire.Admin. It moves the leadership of a partition, or of the metadata group if topic is
// empty, to the node that an operator has named. It waits until that node serves the group, and then tells the node to
// keep the leadership, so that the balancer does not undo the transfer.
func (n *Node) Transfer(ctx context.Context, topic string, m *adminwire.Transfer) error {
	if leader, _ := n.Leader(meta.Group); leader != 0 {
		_ = n.Sync(ctx) // without a metadata quorum the local copy has to do
	}
	id, _, err := n.findGroup(topic, m.Partition)
	if err != nil {
		return err
	}
	to, err := n.findNode(m.To)
	if err != nil {
		return err
	}
	if _, err := n.askLeader(ctx, id, nodeop.Transfer, binary.BigEndian.AppendUint64(appendPartition(nil, id), uint64(to))); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, leaderPatience*n.options.ElectionTimeout)
	defer cancel()
	if !n.leaders.awaitThat(ctx, id, func(leader meta.NodeID) bool { return leader == to }) {
		return &protocol.Error{Code: protocol.Timeout, Detail: fmt.Sprintf("node %s has not taken over", to), Hint: "see millrace cluster status"}
	}
	if _, err := n.askBalance(ctx, to, balanceRequest{Keep: &id}); err != nil {
		return &protocol.Error{Code: protocol.Timeout, Detail: fmt.Sprintf("node %s has taken over, but has not confirmed that it stays the leader", to), Hint: "repeat the command"}
	}
	return nil
}

// findGroup returns the group that an operator has named, and its replicas. An empty topic means the metadata group.
func (n *Node) findGroup(topic string, partition uint32) (id meta.PartitionID, replicas []meta.Replica, err error) {
	if topic == "" {
		n.read(func(s *meta.State) { replicas = s.Group().Replicas })
		return meta.Group, replicas, nil
	}
	t := n.Topic(topic)
	if t == nil {
		return id, nil, unknownTopic(topic)
	}
	if int(partition) >= len(t.Partitions) {
		return id, nil, &protocol.Error{Code: protocol.UnknownPartition, Detail: fmt.Sprintf("topic %s has %s", topic, display.Count(len(t.Partitions), "partition"))}
	}
	return meta.PartitionID{Topic: t.ID, Partition: partition}, t.Partitions[partition].Replicas, nil
}

// findNode returns the member that an operator has named by its client address, its peer address, or a prefix of its
// ID. The name must match exactly one member.
func (n *Node) findNode(name string) (meta.NodeID, error) {
	var found []meta.NodeID
	var known []string
	for _, m := range n.Nodes() {
		known = append(known, m.Client)
		if name != "" && (name == m.Client || name == m.Peer || strings.HasPrefix(m.ID.String(), strings.ToLower(name))) {
			found = append(found, m.ID)
		}
	}
	if len(found) != 1 {
		return 0, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("%q names %d nodes", name, len(found)), Hint: "name one of " + strings.Join(known, ", ")}
	}
	return found[0], nil
}

// serveTransfer runs on a group's leader, and hands the leadership to the node that an operator has chosen. The request
// is the partition and that node's ID. It refuses a node that is down, unfit or not a voter.
func (n *Node) serveTransfer(ctx context.Context, _ meta.NodeID, request []byte) ([]byte, error) {
	if len(request) != partitionSize+8 {
		return nil, errMalformed
	}
	g, to := n.raft.Group(partitionAt(request)), meta.NodeID(binary.BigEndian.Uint64(request[partitionSize:]))
	if g == nil {
		return nil, clusterapi.ErrNotLeader
	}
	s := g.Status()
	switch {
	case !s.Serving:
		return nil, clusterapi.ErrNotLeader
	case to == n.self:
		return nil, nil
	case !slices.ContainsFunc(s.Members, func(m replica.Member) bool { return m.Node == to && !m.Learner }):
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("node %s has no voting replica of the partition", to), Hint: "see millrace cluster status"}
	case !n.net.Up(to):
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("node %s is down", to), Hint: "see millrace cluster status"}
	}
	if err := n.refuseUnfit(to, s.Members); err != nil {
		return nil, err
	}
	return nil, g.Transfer(ctx, to)
}

// Handover transfers this node's leaderships to other nodes, so that stopping it interrupts no partition. It gives up
// when ctx ends. Groups without another reachable voter stay.
func (n *Node) Handover(ctx context.Context) {
	if !n.started.Load() {
		return
	}
	var announcing sync.WaitGroup
	defer announcing.Wait()
	announcing.Go(func() { n.announceStop(ctx) })
	n.stopTaking(ctx)
	concurrent.Each(n.leaders.led(), handoverWorkers, func(id meta.PartitionID) {
		g := n.raft.Group(id)
		if g == nil || !slices.ContainsFunc(g.Status().Members, func(m replica.Member) bool { return m.Node != n.self && m.Reachable && !m.Learner }) {
			return
		}
		if err := g.Transfer(ctx, 0); err != nil {
			n.log.Debug("leadership was not handed over", "group", id.String(), "error", err)
			return
		}
		n.leaders.awaitThat(ctx, id, func(leader meta.NodeID) bool { return leader != 0 && leader != n.self })
	})
}
