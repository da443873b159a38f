package replica

import (
	"maps"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
)

// Unfit is a set of reasons why a node should not lead, such as a full disk. An unfit node leads only the groups that
// no other node can lead. The bits are sent to other nodes.
type Unfit uint8

// The reasons. The Node finds those of the disk by itself.
const (
	FullDisk Unfit = 1 << iota
	StalledDisk
	FailingDisk
	WrongClock
	// roomToFinish qualifies FullDisk, and is never set without it: more than half of the reserve is left, so the node
	// can still store the records that finish running jobs.
	roomToFinish
	// noRoomToLease qualifies FullDisk in the same way: the rest of the reserve is kept for deletions.
	noRoomToLease

	badDisk = FullDisk | StalledDisk | FailingDisk // the node cannot store messages either
)

// String lists the reasons.
func (u Unfit) String() string {
	var list []string
	for i, name := range []string{"disk full", "disk stalled", "disk writes fail", "clock wrong"} {
		if u&(1<<i) != 0 {
			list = append(list, name)
		}
	}
	return strings.Join(list, ", ")
}

// Unfit returns the known reasons why a node, which may be this one, should not lead; 0 means none.
func (n *Node) Unfit(node meta.NodeID) Unfit { return (*n.unfit.Load())[node] }

// SetUnfit adds a reason why this node should not lead if on is true, and removes it otherwise. A change is announced
// to the other nodes.
func (n *Node) SetUnfit(reason Unfit, on bool) {
	to := reason
	if !on {
		to = 0
	}
	n.changeOwnUnfit(reason, to)
}

// noteSpace marks this node as unfit to lead while its disk is full, and clears that otherwise. For a full disk it also
// says how much of the reserve is left, so that leaders on other nodes know whether it can still store the records that
// finish or lease jobs.
func (n *Node) noteSpace() {
	var to Unfit
	if n.cfg.Store.Full() {
		to = FullDisk
		if n.cfg.Store.ReserveLeft() > clusterapi.KeptForAcks {
			to |= roomToFinish
		}
		if n.cfg.Store.ReserveLeft() < clusterapi.KeptForDeletions {
			to |= noRoomToLease
		}
	}
	n.changeOwnUnfit(FullDisk|roomToFinish|noRoomToLease, to)
}

// changeOwnUnfit replaces this node's bits of mask, and announces a change.
func (n *Node) changeOwnUnfit(mask, to Unfit) {
	if n.changeUnfit(n.cfg.Self, mask, to) && n.cfg.OnUnfit != nil {
		n.cfg.OnUnfit()
	}
}

// PeerUnfit records the reasons that another node has announced.
func (n *Node) PeerUnfit(node meta.NodeID, reasons Unfit) { n.changeUnfit(node, ^Unfit(0), reasons) }

// changeUnfit sets the reasons why a node should not lead: the bits in mask become those of to. It reports whether
// anything changed, and if so has every group run, since its leader may now have to hand over. The map is copied, so
// that readers need no lock.
func (n *Node) changeUnfit(node meta.NodeID, mask, to Unfit) bool {
	if n.Unfit(node)&mask == to {
		return false
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	next := maps.Clone(*n.unfit.Load())
	if next[node] = next[node]&^mask | to; next[node] == 0 {
		delete(next, node)
	}
	n.unfit.Store(&next)
	for _, g := range n.groups {
		g.signal(eventUnfit)
	}
	return true
}

// noticeUnfit runs when any node has become fit or unfit. If this leader should now hand over, it wakes the group, and
// leaveIfUnfit starts the transfer. An idle partition first waits for its turn, so that thousands of transfers do not
// start at once.
func (g *Group) noticeUnfit() {
	if g.n.Unfit(g.n.cfg.Self) == 0 {
		g.timing.leaveAt = 0 // if this node becomes unfit again, an earlier delay of the handover does not apply
	}
	if g.lead == nil || !g.shouldLeave() {
		return
	}
	g.wake()
	// An idle partition waits for its turn. The metadata group, which alone has OnCommit, does not.
	if t, now := &g.timing, g.n.now.Load(); g.cfg.OnCommit == nil && now >= t.activeUntil && now >= t.leaveAt {
		t.leaveAt = now + g.n.idleTurn()
	}
}

// shouldLeave reports whether a leader's node is unfit, and that of another voter is not.
func (g *Group) shouldLeave() bool { return g.n.Unfit(g.n.cfg.Self) != 0 && g.hasFitSuccessor() }

// hasFitSuccessor reports whether another voter could take over from this leader: it answers, needs no snapshot, and
// its node is fit.
func (g *Group) hasFitSuccessor() bool {
	return slices.ContainsFunc(g.state.Members.Voters, func(r meta.Replica) bool {
		f := g.lead.follower(r.ID)
		return r.ID != g.self && f != nil && !f.copying && g.responsive(f) && g.n.Unfit(r.Node) == 0
	})
}

// leaveIfUnfit hands the leadership to a fit node if this node is unfit. If the Writer has stopped taking appends and
// no transfer can start, it steps down instead, because that term can serve nothing more. It reports whether the
// leadership is ending.
func (g *Group) leaveIfUnfit() bool {
	resigned, leave := g.lead.writer.refusing.Load(), g.shouldLeave()
	switch {
	case g.transfer != nil:
		return leave
	case leave && g.n.now.Load() >= g.timing.leaveAt:
		// The leadership may come back, if the successor cannot serve or is to be removed. It then stays for a while.
		g.timing.leaveAt = g.n.now.Load() + quietTicks
		g.n.report(g.beginTransfer(0, g.state.Members.Voters, nil))
		return true
	case resigned:
		g.restart(nil)
	}
	return resigned
}

// refusal returns the error for a publish that could not commit now, or nil. A commit needs a majority of voters that
// are reachable and have disk space.
func (g *Group) refusal() *error {
	voters, spacious, usable := g.state.Members.Voters, 0, 0
	for _, r := range voters {
		if g.n.Unfit(r.Node)&FullDisk == 0 {
			spacious++
			if g.n.reachable(r.Node) {
				usable++
			}
		}
	}
	switch {
	case usable > len(voters)/2:
		return nil
	case !g.hasQuorum(g.state.Members):
		return &errNoQuorum
	case g.n.Unfit(g.n.cfg.Self)&FullDisk != 0:
		// This node's own disk is full. The log refuses the publish by itself, and its error says how much is free.
		return nil
	case spacious > len(voters)/2:
		return &errNoQuorumWithSpace
	}
	return &errReplicasFull
}
