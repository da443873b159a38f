package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/internal/bit"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// Replace is Join for a node that Join refused with protocol.Exists, because a member has its address. It answers on l,
// which it closes, to prove that the address is now its own. It then takes over that member's replicas under new ids,
// so it has no vote before it has the data.
func Replace(ctx context.Context, o Options, l net.Listener) (err error) {
	o.complete()
	self, unlock, err := claimEmpty(o.Disk, "a broker that is joining a cluster")
	if err != nil {
		return errors.Join(err, l.Close())
	}
	defer func() { err = errors.Join(err, unlock()) }()
	answering := o.peer(0, self)
	answering.Seeds = nil // without a cluster there are no members to look for
	network := peer.New(answering)
	network.Start(l)
	defer network.Close()
	return keepAsking(ctx, o, joinRequest{Node: meta.Node{ID: self, Peer: o.Peer, Zone: o.Zone}, Answers: true})
}

// predecessor returns the member that a joining node replaces, or 0. A node whose disk was lost comes back with an
// empty directory and a new ID, at the old member's address. It may take over that member's replicas only if it proves
// that it answers at the address, no node still reaches the member, and every partition has a quorum without the
// member.
//
// Errors: protocol.Exists if the member runs; protocol.NoQuorum if the node should ask again.
func (n *Node) predecessor(ctx context.Context, request *joinRequest) (meta.NodeID, error) {
	nodes := n.Nodes()
	if slices.ContainsFunc(nodes, func(m meta.Node) bool { return m.ID == request.ID }) {
		return 0, nil // an earlier request took effect
	}
	// Look for a member with the joining node's address. One that is being removed counts only while it is up.
	i := slices.IndexFunc(nodes, func(m meta.Node) bool { return m.Peer == request.Peer && (!m.Removing || n.net.Up(m.ID)) })
	if i < 0 {
		return 0, nil
	}
	old := nodes[i]
	taken := &protocol.Error{Code: protocol.Exists, Detail: fmt.Sprintf("%s is the address of member %s, and this data directory is not that member's", old.Peer, old.ID),
		Hint: "that member is running: give this node another address with --peer or cluster.advertise_peer"}
	if !request.Answers { // the sender does not listen at the address, so its claim cannot be checked
		return 0, taken
	}
	wait := func(format string, args ...any) (meta.NodeID, error) {
		return 0, &protocol.Error{Code: protocol.NoQuorum, Detail: fmt.Sprintf("this node does not replace member %s yet: ", old.ID) + fmt.Sprintf(format, args...)}
	}
	// Check who answers at the address.
	switch owner, err := peer.Identify(ctx, n.options.peer(0, n.self), old.Peer); {
	case err != nil:
		return wait("node %s cannot reach it at %s: %v", n.self, old.Peer, err)
	case owner == old.ID:
		return 0, taken
	case owner != request.ID:
		return wait("another process answers at %s", old.Peer)
	}
	// Check that the member is gone for all nodes, and that its partitions have a quorum without it.
	s := n.survey(ctx, 0)
	if s.silent[old.ID] == nil || s.reaches(old.ID) {
		return wait("some nodes still reach that member")
	}
	topics := n.topics()
	stranded := slices.DeleteFunc(partitionsOf(topics...), func(p topicPartition) bool {
		_, local := p.placement().Local(old.ID)
		return !local || s.hasQuorum(p.id())
	})
	if len(stranded) > 0 {
		subject := display.Plural(len(stranded), fmt.Sprintf("%s has", stranded[0]), fmt.Sprintf("%d partitions, such as %s, have", len(stranded), stranded[0]))
		return wait("%s no quorum without it. Start the nodes that are down, or put that member's data directory back. "+
			"If the data is gone, delete those topics, or see millrace cluster recover", subject)
	}
	return old.ID, nil
}

// reaches reports whether the leader of any group is still connected to a node. A member that some leader reaches is
// alive, and must not be replaced.
func (s *survey) reaches(node meta.NodeID) bool {
	for _, v := range s.views {
		if slices.ContainsFunc(v.Replicas, func(r replicaView) bool { return r.Node == node && r.State != adminwire.Down }) {
			return true
		}
	}
	return false
}

// hasQuorum reports whether a group has a leader that reaches a majority of its voters.
func (s *survey) hasQuorum(id meta.PartitionID) bool {
	voters, up := 0, 0
	for _, r := range s.views[id].Replicas {
		if r.Voter {
			voters++
			up += int(bit.Of[uint64](r.State != adminwire.Down))
		}
	}
	return up > voters/2
}
