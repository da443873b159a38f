package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/leadercall"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

const (
	// changeTimeout bounds recording a move or a removal.
	changeTimeout = 10 * time.Second
	// minPrefix is the fewest digits of an id by which a move or a removal may name a node, so that "remove 3" cannot hit
	// a node by accident.
	minPrefix = 4
)

// Change implements adminwire.Admin. It records an operator's request to move a replica, remove a node, or cancel
// either, and does not wait for data to be copied. It plans again if the metadata changed meanwhile. For a short time
// it also retries refusals that an election or a briefly absent node may have caused.
func (n *Node) Change(ctx context.Context, topic string, m *adminwire.Change) (*adminwire.ChangeReply, error) {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	patience := time.Now().Add(leaderPatience * n.options.ElectionTimeout)
	for {
		if err := n.Sync(ctx); err != nil {
			return nil, err
		}
		p, err := n.planManualChange(ctx, topic, m)
		if err == nil {
			err = n.checkRenewal(ctx, topic, &p)
			// The check may fail only for a moment, such as during an election, so try again while there is time.
			if err != nil && n.pauseBefore(ctx, patience) {
				continue
			}
		}
		if err == nil {
			err = n.checkAndPropose(ctx, m, &p)
		}
		if err == nil {
			return n.reportChange(&p), nil
		}
		if !n.awaitChangeRetry(ctx, err, patience) {
			return nil, err
		}
	}
}

// planManualChange plans an operator's change against this node's metadata. It stamps the plan's moves with the current
// time, which tells the balancer to leave those replicas where the operator put them.
func (n *Node) planManualChange(ctx context.Context, topic string, m *adminwire.Change) (p plan, err error) {
	spaces := n.askSpace(ctx)
	n.read(func(s *meta.State) {
		p, err = planChange(s, topic, m, n.catalog.former, n.net.Up, n.hasSpace, s.Room(spaces))
	})
	for i := range p.command.Reassign {
		p.command.Reassign[i].Manual = n.clock.Now()
	}
	return p, err
}

// checkRenewal checks a plan that renews a replica, which means that it discards the replica and copies it again on the
// same node. It refuses the plan unless the other replicas can supply that copy. Any other plan passes.
func (n *Node) checkRenewal(ctx context.Context, topic string, p *plan) error {
	if p.renews == 0 {
		return nil
	}
	id := p.command.Reassign[0].PartitionID
	if n.survey(ctx, id.Topic).canCopyTo(id, p.renews) {
		return nil
	}
	_, err := badChange("see millrace cluster status "+topic, "discarding this replica of %s needs a majority of the others in sync, and one of those undamaged", n.nameOf(id))
	return err
}

// checkAndPropose proposes a plan's command after two last checks. The plan must not remove the only node through which
// two others reach each other. A plan with nothing to do proposes nothing.
func (n *Node) checkAndPropose(ctx context.Context, m *adminwire.Change, p *plan) error {
	removes := m.Action == adminwire.Remove || m.Action == adminwire.Shrink
	if removes && p.what != "" && len(n.Nodes()) == 3 { // no other node could take over the tunnel
		if err := n.refuseIfCarryingTunnel(n.survey(ctx, 0), p.node); err != nil {
			return err
		}
	}
	if p.what == "" {
		return nil
	}
	return n.Propose(ctx, p.command)
}

// awaitChangeRetry reports whether an operator's change that failed with err should be planned again, and pauses if so.
// A refusal is retried until the time patience while some node seems absent. protocol.Fenced is always retried, because
// it only means that the metadata changed after the plan was made.
func (n *Node) awaitChangeRetry(ctx context.Context, err error, patience time.Time) bool {
	// A node that has just started, or missed a few pings, should not cause a refusal.
	absent := func(node meta.Node) bool { return !n.net.Up(node.ID) || node.Client == "" }
	if errors.Is(err, protocol.BadRequest) && slices.ContainsFunc(n.Nodes(), absent) && n.pauseBefore(ctx, patience) {
		return true
	}
	return errors.Is(err, protocol.Fenced) && concurrent.Sleep(ctx, leadercall.Pause) == nil
}

// pauseBefore waits for a part of an election timeout. It returns false if the deadline had passed, or ctx ends.
func (n *Node) pauseBefore(ctx context.Context, deadline time.Time) bool {
	return time.Now().Before(deadline) && concurrent.Sleep(ctx, n.options.ElectionTimeout/4) == nil
}

// reportChange logs a plan that was recorded, and returns its reply.
func (n *Node) reportChange(p *plan) *adminwire.ChangeReply {
	reply := &adminwire.ChangeReply{Changed: p.what != ""}
	if p.node != 0 {
		reply.Node = p.node.String()
	}
	if reply.Changed {
		n.log.Info(p.what, p.facts...)
	}
	return reply
}

// canCopyTo reports whether the replica on a node can be discarded and copied again: a majority of the group's voters
// must be in sync on other nodes, and at least one of those undamaged.
func (s *survey) canCopyTo(id meta.PartitionID, node meta.NodeID) bool {
	voters, current, sound := 0, 0, false
	for _, r := range s.views[id].Replicas {
		if !r.Voter {
			continue
		}
		voters++
		if r.Node != node && r.State.Current() && s.silent[r.Node] == nil {
			current++
			sound = sound || !slices.Contains(s.damaged[id], r.Node)
		}
	}
	return sound && current > voters/2
}

// plan is the metadata command that carries out an operator's change, with what to log and to reply.
type plan struct {
	command meta.Command
	node    meta.NodeID // for the reply
	what    string      // for the log; empty if there is nothing to do
	facts   []any
	renews  meta.NodeID // whose replica the command discards, or 0
}

// badChange returns the refusal of an operator's change, in the result types of the planning functions.
func badChange(hint, format string, args ...any) (plan, error) {
	return plan{}, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf(format, args...), Hint: hint}
}

// planChange turns an operator's request to move a replica, remove a node, or cancel either, into a plan. It changes
// nothing. Repeating a request that has taken effect gives an empty plan and no error.
func planChange(s *meta.State, topic string, m *adminwire.Change, former []meta.Node, up, hasSpace func(meta.NodeID) bool, room *meta.Room) (plan, error) {
	switch m.Action {
	case adminwire.Remove, adminwire.Shrink, adminwire.CancelRemove:
		return planRemoval(s, m, former, up, hasSpace, room)
	// These two are planned below.
	case adminwire.Move, adminwire.CancelMove:
	default:
		return badChange("", "unknown action %d", m.Action)
	}
	t := s.Topic(topic)
	switch {
	case t == nil:
		return plan{}, unknownTopic(topic)
	case int(m.Partition) >= len(t.Partitions):
		return plan{}, &protocol.Error{Code: protocol.UnknownPartition, Detail: fmt.Sprintf("topic %s has %s", topic, display.Count(len(t.Partitions), "partition"))}
	case m.Action == adminwire.CancelMove:
		return planCancel(s, topicPartition{t, m.Partition})
	}
	to, err := memberNamed(s, m.To)
	if err != nil {
		return plan{}, err
	}
	from, err := memberNamed(s, m.Node)
	if err != nil {
		_, arrived := t.Partitions[m.Partition].On(to.ID)
		// The source node is gone and the target has the replica, so the request repeats a finished move.
		if _, removed := removedNamed(s, m.Node, former); removed && arrived {
			return plan{node: to.ID}, nil
		}
		return plan{}, err
	}
	return planMove(topicPartition{t, m.Partition}, from, to, up, hasSpace, room)
}

// names reports whether the text that an operator typed refers to a node: it is the node's client or peer address, or
// at least the first minPrefix digits of its ID.
func names(name string, node meta.Node) bool {
	return name != "" && (name == node.Client || name == node.Peer) || len(name) >= minPrefix && strings.HasPrefix(node.ID.String(), strings.ToLower(name))
}

// memberNamed returns the member that an operator has named by its address or a prefix of its ID. The name must match
// exactly one member.
func memberNamed(s *meta.State, name string) (meta.Node, error) {
	found := slices.DeleteFunc(slices.Clone(s.Nodes()), func(node meta.Node) bool { return !names(name, node) })
	switch len(found) {
	case 0:
		return meta.Node{}, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("%q is not a member of the cluster, or no longer", name),
			Hint: fmt.Sprintf("name an address, or at least %d digits of an id, from millrace cluster status", minPrefix)}
	case 1:
		return found[0], nil
	}
	return meta.Node{}, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("%q names %d nodes", name, len(found)), Hint: "name an id from millrace cluster status"}
}

// planMove plans to move a partition's replica from one node to another, or refuses with advice. If from and to are the
// same node, the replica is discarded and copied again.
func planMove(p topicPartition, from, to meta.Node, up, hasSpace func(meta.NodeID) bool, room *meta.Room) (plan, error) {
	placement := p.placement()
	move := meta.Move{PartitionID: p.id(), Version: placement.Version, Nodes: placement.Nodes()}
	at, arrived := slices.Index(move.Nodes, from.ID), slices.Contains(move.Nodes, to.ID)
	status := "see millrace cluster status " + p.topic.Name
	local, _ := placement.Local(from.ID)
	switch {
	// The request is a repeat if the replica is already on the target, or is already being copied again.
	case at < 0 && arrived, from == to && at >= 0 && placement.Superseded(local):
		return plan{node: to.ID}, nil
	case at < 0:
		return badChange(status, "%s has no replica on node %s", p, from.Name())
	case arrived && from != to:
		return badChange(status, "%s already has a replica on node %s", p, to.Name())
	case to.Removing:
		return badChange("choose another node", "node %s is being removed", to.Name())
	case !up(to.ID):
		return badChange("start it, or choose another node", "node %s is down", to.Name())
	case !hasSpace(to.ID):
		return badChange("free space on it, or choose another node", "node %s has a full disk", to.Name())
	}
	if err := placement.CheckQuorum(p.String(), up); err != nil {
		return plan{}, err
	}
	if _, has := placement.Local(to.ID); !has {
		room.Take(to.ID, p.id())
	}
	if err := room.Check(); err != nil {
		return plan{}, err
	}
	var renews meta.NodeID
	move.Nodes[at] = to.ID
	if from == to {
		if placement.CheckQuorum(p.String(), func(id meta.NodeID) bool { return id != from.ID && up(id) }) != nil {
			return badChange(status, "the other replicas of %s that are up are no majority, so discarding this one could lose messages", p)
		}
		move.Renew, renews = []meta.NodeID{to.ID}, to.ID
	}
	return plan{meta.Command{Reassign: []meta.Move{move}}, to.ID, "move started", []any{"partition", p.String(), "from", from.Name(), "to", to.Name()}, renews}, nil
}

// planCancel plans to move a partition back to the nodes that it had before its current move. It refuses if the move
// comes from a node's removal, a change of the replicas setting or a rebuild.
func planCancel(s *meta.State, p topicPartition) (plan, error) {
	placement := p.placement()
	before := meta.NodesOf(placement.Before)
	for _, node := range s.Nodes() {
		if node.Removing && slices.Contains(before, node.ID) {
			return badChange("cancel that with: millrace cluster remove --cancel "+node.ID.String(), "%s is moving because node %s is being removed", p, node.Name())
		}
	}
	switch {
	case !placement.Moving():
		return plan{}, nil
	case len(before) != len(placement.Replicas):
		return badChange("change the topic's replicas setting instead", "%s is going from %d to %s", p, len(before), display.Count(len(placement.Replicas), "replica"))
	// The nodes are the same, so there is nowhere to move back to. Different replica IDs on them mean a rebuild.
	case slices.Equal(before, placement.Nodes()):
		if slices.Equal(placement.Before, placement.Replicas) {
			return plan{}, nil
		}
		return badChange("", "a replica of %s is being copied afresh on its own node, which cannot be cancelled", p)
	}
	move := meta.Move{PartitionID: p.id(), Version: placement.Version, Nodes: before}
	return plan{meta.Command{Reassign: []meta.Move{move}}, 0, "move cancelled", []any{"partition", p.String()}, 0}, nil
}

// planRemoval plans to start or cancel the removal of a node. Removing a node that is already gone succeeds with an
// empty plan, so the request can be repeated.
func planRemoval(s *meta.State, m *adminwire.Change, former []meta.Node, up, hasSpace func(meta.NodeID) bool, room *meta.Room) (plan, error) {
	node, err := memberNamed(s, m.Node)
	if err != nil {
		switch id, removed := removedNamed(s, m.Node, former); {
		case !removed:
			return plan{}, err
		case m.Action == adminwire.CancelRemove:
			return badChange("it can join again with an empty data directory", "node %s has been removed", id)
		default:
			return plan{node: id}, nil
		}
	}
	var c *meta.RemoveNode
	what := "removal of a node started"
	if m.Action != adminwire.CancelRemove {
		// A removal that is already in progress needs no second confirmation.
		c, err = s.PlanRemoval(node.ID, m.Action == adminwire.Shrink || node.Removing, up, hasSpace, room)
	} else {
		what = "removal of a node cancelled"
		if node.Removing {
			c, err = s.PlanStay(node.ID, up)
		}
	}
	if c == nil {
		return plan{node: node.ID}, err
	}
	return plan{meta.Command{RemoveNode: c}, node.ID, what, []any{"node", node.ID.String(), "addr", node.Client}, 0}, nil
}
