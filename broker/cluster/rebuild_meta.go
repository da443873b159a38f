package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/broker/cluster/replica"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// startPatience is for how many election timeouts a starting node tries to have its damaged metadata rebuilt.
const startPatience = 30

// replaceAdvice is the remedy for a directory that cannot be rebuilt in place.
const replaceAdvice = "move the data directory aside, and start the node on an empty one with the same --peer and with --join: it is then rebuilt from the other nodes"

// recoverMetadata applies the metadata log when the node starts. If the log is damaged or was rolled back, it asks the
// other nodes for a new replica, and retries for startPatience election timeouts. The start cannot go on without that:
// the node would know neither its topics nor its users.
func (n *Node) recoverMetadata() error {
	s := n.applier.group.Status()
	if errors.Is(s.Err, replica.ErrVotesLost) {
		n.rollback.distrustAll("the Raft state in raft/ is damaged or missing")
	}
	// Find out whether the metadata needs a rebuild, and why. If the log can be applied, the start goes on.
	cause := s.Err
	if d, metadata := n.rollback.distrusted(); metadata {
		n.raft.Suspend(d.Why)
		// A rollback is no sign of a failing disk, so the limit on repeated rebuilds does not apply.
		cause, s.NextRebuild = errors.New(d.Why), time.Time{}
	} else if !s.Stopped {
		if cause = n.apply(); !replica.IsDamage(cause) {
			return cause
		}
	}
	err := n.mayRebuild(s)
	if err == nil {
		n.log.Warn("this node's copy of the metadata is damaged; asking the other nodes for a new one", "cause", cause)
		ctx, cancel := context.WithTimeout(n.life, startPatience*n.options.ElectionTimeout)
		defer cancel()
		// Try again for as long as there is no quorum and time remains.
		for err = n.renewMetadata(ctx, cause); errors.Is(err, protocol.NoQuorum) && concurrent.Sleep(ctx, n.options.ElectionTimeout) == nil; {
			// An attempt that the timeout cut short must not hide the earlier, more useful error.
			if again := n.renewMetadata(ctx, cause); again == nil || ctx.Err() == nil {
				err = again
			}
		}
	}
	if errors.Is(err, ErrDuplicate) {
		return err
	} else if err != nil {
		return fmt.Errorf("%w; it was not rebuilt, and no data was removed: %w. Start this node again when a majority of the others runs. If they are lost too, see millrace cluster recover", cause, err)
	}
	return n.apply()
}

// metadataUnreadable handles damage that the applier has found in the metadata log. It records the failure for the
// health report, and marks the replica as damaged, so that the rebuild loop replaces it.
func (n *Node) metadataUnreadable(err error) {
	n.applier.failure.Store(&err)
	if g := n.raft.Group(meta.Group); g != nil {
		g.MarkDamaged(err)
	}
}

// noticeReplacedMetadata stops this node's replica of the metadata if the metadata lists a newer replica ID for the
// node. That happens when an earlier request for a rebuild takes effect late, or an operator asks for one. The old
// replica is no longer a member of the group, and stopping it lets the rebuild loop start a new one.
func (n *Node) noticeReplacedMetadata() {
	p := n.placementOf(meta.Group)
	if g := n.raft.Group(meta.Group); g != nil {
		if r, _ := p.On(n.self); r.ID > g.Status().Self {
			_ = g.Abandon(n.life) // it is stopped even if that cannot be saved
		}
	}
}

// repairMetadata replaces a running node's damaged replica of the metadata. A replica that still votes is given up only
// if the group has a majority without it. After a rollback, the limit on repeated rebuilds does not apply.
func (n *Node) repairMetadata(g *replica.Group) error {
	s := g.Status()
	if _, distrusted := n.rollback.distrusted(); distrusted {
		s.NextRebuild = time.Time{}
	}
	if err := n.mayRebuild(s); err != nil {
		return err
	}
	if !s.Stopped {
		if err := n.survey(n.life, 0).canSpare(meta.Group, new(n.placementOf(meta.Group)), n.self); err != nil {
			return err
		}
		// The reply may be lost, and after a restart nothing else would tell this node that its id was replaced.
		if err := g.Abandon(n.life); err != nil {
			return err
		}
	}
	return n.renewMetadata(n.life, s.Err)
}

// renewMetadata asks the other nodes, once each, for a new id in the metadata group, and starts that replica. It asks as
// a joining node does, because it may not know the current members.
//
// Errors: protocol.NoQuorum if another attempt may succeed.
func (n *Node) renewMetadata(ctx context.Context, cause error) error {
	// Save any distrust of the data directory first, because it must outlast the replica that shows the damage.
	if err := n.rollback.save(); err != nil {
		return err
	}
	addrs := append(n.rollback.addresses(), n.options.Seeds...)
	for _, node := range n.peers() {
		addrs = append(addrs, node.Peer)
	}
	request, err := json.Marshal(joinRequest{Node: meta.Node{ID: n.self, Peer: n.options.Peer, Zone: n.options.Zone}, Rebuild: true})
	if err != nil {
		return err
	}
	failure := errors.New("no other node is known; name one with --join")
	answered := false
	var otherAddrs []string
	for _, addr := range addrs {
		if addr != "" && addr != n.options.Peer && !slices.Contains(otherAddrs, addr) {
			otherAddrs = append(otherAddrs, addr)
		}
	}
	for reply := range peer.Join(ctx, n.options.peer(0, n.self), otherAddrs, request) {
		var f bootstrapState
		addr, err := reply.Addr, reply.Err
		if err == nil {
			err = json.Unmarshal(reply.Body, &f)
		}
		if err == nil && f.Cluster == n.ID() && f.Renewed {
			return n.switchMetadata(&f, cause)
		} else if err == nil {
			err = errors.New("that node belongs to another cluster, or its version cannot rebuild")
		}
		if duplicate := n.confirmDuplicate(ctx, err); duplicate != nil {
			return duplicate
		}
		refusal, refused := errors.AsType[*protocol.Error](err)
		if refused && refusal.Code == protocol.Fenced { // this refusal is final, so the other nodes are not asked
			return fmt.Errorf("%s: %w", addr, err)
		}
		if refused || !answered { // a refusal says more than a failure to connect
			failure, answered = &protocol.Error{Code: protocol.NoQuorum, Detail: fmt.Sprintf("%s: %v", addr, err)}, refused
		}
	}
	return failure
}

// switchMetadata replaces this node's damaged replica of the metadata with an empty one, under the new ID that another
// node has sent in reply. The ID is saved in CLUSTER first, so that a restart continues with it.
//
// The metadata state in memory stays valid, because it was built from committed commands. The applier continues from it
// once the new log has caught up.
func (n *Node) switchMetadata(reply *bootstrapState, cause error) error {
	a := &n.applier
	a.mu.Lock()
	defer a.mu.Unlock()
	f := *n.bootstrap
	f.Replica, f.Members, f.Access = reply.Replica, reply.Members, reply.Access
	if err := writeBootstrapState(n.options.Disk, &f); err != nil {
		return err
	}
	n.bootstrap.Replica, n.bootstrap.Members, n.bootstrap.Access = f.Replica, f.Members, f.Access
	n.rollback.setMetadataReplica(f.Replica)
	// The metadata leader may have joined since this node's metadata was last current.
	n.updateRoster(memberList{Nodes: f.Members}, fromPeer)
	if err := a.group.Stop(); err != nil {
		n.log.Debug("closing the damaged metadata log", "error", err)
	}
	if err := n.startMetadata(true); err != nil {
		if n.started.Load() && n.life.Err() == nil {
			n.options.Fail(fmt.Errorf("metadata log: %w", err)) // the next start continues
		}
		return err
	}
	n.logRebuild(meta.Group, cause)
	return nil
}

// serveRebuild answers a member whose replica of the metadata is damaged. If the metadata group has a majority without
// that replica, it commits a new replica ID for the member, and replies with the ID, the members and the users. Every
// request gets a new ID, because a node whose directory was rolled back does not know which IDs it has used.
func (n *Node) serveRebuild(ctx context.Context, node meta.NodeID) ([]byte, error) {
	p := n.placementOf(meta.Group)
	if _, member := p.On(node); !member {
		return nil, &protocol.Error{Code: protocol.Fenced, Detail: fmt.Sprintf("node %s is no longer a member of cluster %016x", node, n.ID()), Hint: "join with an empty directory"}
	}
	if err := n.survey(ctx, 0).canSpare(meta.Group, &p, node); err != nil {
		return nil, &protocol.Error{Code: protocol.NoQuorum, Detail: "the metadata group cannot spare the replica: " + err.Error()}
	}
	if err := n.Propose(ctx, meta.Command{Reassign: []meta.Move{{PartitionID: meta.Group, Version: p.Version, Renew: []meta.NodeID{node}}}}); err != nil {
		return nil, &protocol.Error{Code: protocol.NoQuorum, Detail: err.Error()}
	}
	f := bootstrapState{Cluster: n.ID(), Renewed: true}
	n.read(func(s *meta.State) {
		group := s.Group()
		r, _ := group.On(node)
		f.Replica, f.Members, f.Access = r.ID, s.Nodes(), s.Access()
	})
	return json.Marshal(f)
}

// admitReplicas reports whether the applier may start and delete replicas of partitions. It may not while it replays
// metadata from before this node's current metadata replica was created, because that can name replica IDs which the
// node has given up.
//
// After a rollback (a distrust), it first marks every replica that this node should have as damaged, and has the
// applier go through all topics again. Replicas that are assigned later have new IDs, and are safe.
func (n *Node) admitReplicas() (bool, error) {
	state := n.catalog.state
	d, metadata := n.rollback.distrusted()
	if group := state.Group(); metadata || group.HighestID() < n.bootstrap.Replica {
		return false, nil
	}
	if d == nil {
		return true, nil
	}
	topics := state.Topics()
	for _, err := range n.eachPartition(topics, func(p topicPartition) error { return n.markForRebuild(p, d.Why) }) {
		return false, err
	}
	if err := n.raft.Flush(); err != nil {
		return false, err
	}
	n.rollback.trust(d)
	for _, t := range topics {
		n.applier.changed[t.ID] = t
	}
	n.applier.wake()
	return false, nil
}

// markForRebuild handles one partition after a rollback or the loss of the Raft state. It stops this node's replica and
// marks it as damaged, so that it is copied again from the others. The only replica of a partition has no better copy,
// and continues with what it has.
func (n *Node) markForRebuild(p topicPartition, why string) error {
	if g := n.raft.Group(p.id()); g != nil {
		if err := g.Stop(); err != nil {
			n.log.Debug("closing a replica that is to be rebuilt", "partition", p.String(), "error", err)
		}
	}
	place := p.placement()
	self, local := place.Local(n.self)
	stored := n.raft.StoredID(p.id())
	stateLost := stored == 0
	if !local {
		if movedAway := place.Version != 0; movedAway && stateLost {
			return n.dropReplica(p) // placeReplica does not find a directory without Raft state
		}
		return nil
	}
	_, err := n.options.Disk.Stat(p.dir())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	hasDirectory := err == nil
	present := stored == self.ID || stateLost && hasDirectory
	hasOtherCopies := len(place.Replicas) > 1 || place.Moving()
	// A copy of the data directory can be older than the move that brought the only replica here.
	copyPredatesMove := place.LastID != 0 && !present
	if hasOtherCopies || copyPredatesMove {
		return n.raft.MarkLost(p.id(), self.ID, why)
	}
	n.log.Warn("the only replica of a partition continues with what it has, and may lack acknowledged messages", "partition", p.String(), "reason", why)
	return n.raft.Readmit(p.id(), self, p.dir())
}
