package cluster

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/replica"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/nodeop"
)

// fitness is what a node announces about its own health: why it should not lead, and which of its replicas are damaged.
// It is sent to each node that comes up, and to all nodes when it changes.
type fitness struct {
	Unfit   replica.Unfit      `json:"unfit,omitempty"`
	Damaged []meta.PartitionID `json:"damaged,omitempty"` // its replicas
}

// announcements holds what the nodes have announced, apart from Unfit, which the replica.Node keeps.
type announcements struct {
	mu      sync.Mutex // held while sending, so that the last announcement is the current one
	logged  replica.Unfit
	own     []meta.PartitionID // damaged replicas, sorted
	damaged map[meta.NodeID][]meta.PartitionID
}

// fit reports whether a node is up and has announced no reason against leading, such as a full or stalled disk or a
// wrong clock.
func (n *Node) fit(node meta.NodeID) bool { return n.net.Up(node) && n.raft.Unfit(node) == 0 }

// hasSpace reports whether a node is not known to have a full disk.
func (n *Node) hasSpace(node meta.NodeID) bool { return n.raft.Unfit(node)&replica.FullDisk == 0 }

// announceFitness sends this node's fitness to all nodes, and logs a change of its reasons not to lead. It does not
// block.
func (n *Node) announceFitness() {
	if !n.started.Load() { // no node is up yet
		return
	}
	a := &n.announced
	a.mu.Lock()
	defer a.mu.Unlock()
	f := fitness{Unfit: n.raft.Unfit(n.self), Damaged: a.own}
	switch {
	case f.Unfit == a.logged:
	case f.Unfit == 0:
		n.log.Info("this node can lead partitions again")
	default:
		n.log.Warn("this node leads only the partitions that no other node can lead", "cause", f.Unfit.String())
	}
	a.logged = f.Unfit
	body, err := json.Marshal(f)
	if err != nil {
		panic(err) // numbers only
	}
	n.net.Broadcast(nodeop.Fitness, body)
}

// announceDamage tells all nodes if this node's damaged replicas have changed, so that their leaders can count them.
func (n *Node) announceDamage() {
	var damaged []meta.PartitionID
	for _, g := range n.raft.Unhealthy() {
		if s := g.Status(); s.Err != nil {
			damaged = append(damaged, s.ID)
		}
	}
	slices.SortFunc(damaged, func(a, b meta.PartitionID) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	})
	a := &n.announced
	a.mu.Lock()
	changed := !slices.Equal(a.own, damaged)
	a.own = damaged
	a.mu.Unlock()
	if changed {
		n.announceFitness()
	}
}

// watchFitness announces this node's fitness to the nodes that come up.
func (n *Node) watchFitness(_ meta.NodeID, up bool) {
	if up {
		n.announceFitness()
	}
}

// receiveFitness records another node's announcement of its health: why it should not lead, and which of its replicas
// are damaged. Each announcement replaces the previous one.
func (n *Node) receiveFitness(from meta.NodeID, _, body []byte) {
	var f fitness
	if json.Unmarshal(body, &f) != nil {
		return
	}
	n.raft.PeerUnfit(from, f.Unfit)
	a := &n.announced
	a.mu.Lock()
	defer a.mu.Unlock()
	a.damaged[from] = f.Damaged
	if len(f.Damaged) == 0 {
		delete(a.damaged, from)
	}
}

// damagedOn returns the damaged replicas that another node has announced.
func (a *announcements) damagedOn(node meta.NodeID) []meta.PartitionID {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.damaged[node]
}

func (a *announcements) isDamaged(node meta.NodeID, id meta.PartitionID) bool {
	return slices.Contains(a.damagedOn(node), id)
}

// refuseUnfit refuses an operator's choice of a node as a leader, unless no voter is fit. The node would give the
// leadership away at once.
func (n *Node) refuseUnfit(to meta.NodeID, members []replica.Member) error {
	cause := n.raft.Unfit(to)
	if cause == 0 || !slices.ContainsFunc(members, func(m replica.Member) bool { return !m.Learner && n.fit(m.Node) }) {
		return nil
	}
	return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("node %s cannot lead: %s", n.member(to).Name(), cause), Hint: "see millrace cluster status"}
}

// fitnessProblems returns the lines for health that the broker's own checks do not have.
func (n *Node) fitnessProblems() (list []string) {
	if !n.started.Load() {
		return nil
	}
	if cause := n.raft.Unfit(n.self) & (replica.StalledDisk | replica.FailingDisk); cause != 0 {
		list = append(list, fmt.Sprintf("this node leads only the partitions that no other node can lead: %s; check its disk", cause))
	}
	if n.raft.GaveWay() {
		list = append(list, "this node recently gave up leading a partition, because the followers were connected but acknowledged nothing; check the network and their disks")
	}
	return list
}
