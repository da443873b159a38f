package replica

import (
	"slices"

	"go.etcd.io/raft/v3"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
)

// winsPreVoteTie reports whether m is a competing pre-vote that this replica should ignore.
//
// One event, such as the loss of the leader, can start pre-votes on several replicas at once. If two replicas with
// equal logs granted each other's pre-vote, both would become candidates and split the vote. So the replica with the
// lower ID does not answer.
func (g *Group) winsPreVoteTie(m *message) bool {
	bothPreVoting := m.kind == kindPreVote && g.role == raft.StatePreCandidate
	if !bothPreVoting {
		return false
	}
	startedRecently := g.n.now.Load() < max(g.timing.campaignUntil, g.timing.campaignAt)
	if !startedRecently || m.term != g.state.Term+1 {
		return false
	}
	sameLog := m.index == g.last && m.logTerm == g.replica.TermAt(g.last)
	return sameLog && g.self < m.from // the lower ID wins
}

// campaignIfLogIsLonger speeds up an election after Raft has handled the vote request m. Raft refuses a sender with a
// shorter log, but would then wait for its own timeout. Here the replica with the longer log campaigns at once, and a
// replica without a longer log delays its campaign so that the sender can win.
func (g *Group) campaignIfLogIsLonger(m *message) {
	term := g.replica.TermAt(g.last)
	longer := term > m.logTerm || term == m.logTerm && g.last > m.index
	equal := term == m.logTerm && g.last == m.index
	bothCandidates := m.kind == kindVote && g.role == raft.StateCandidate && m.term == g.state.Term
	preferred := longer || equal && g.self < m.from
	// Two candidates have split the vote, and no other voter answers to decide it. The preferred one starts again.
	if bothCandidates && preferred && g.votersThatAnswer() == len(g.state.Members.Voters)/2+1 {
		g.preVote() // the vote has split, and no other voter can decide it
	}
	// Only a pre-vote for a new term matters, and only while there is no leader. A sender that asks for an older term
	// has missed an election.
	if m.kind != kindPreVote || g.leader != 0 || m.term <= g.state.Term {
		return
	}
	if longer {
		g.campaign()
	} else {
		g.timing.campaignAt = max(g.timing.campaignAt, g.n.now.Load()+3)
	}
}

// votersThatAnswer counts the voters that are reachable and can store a vote.
func (g *Group) votersThatAnswer() (n int) {
	for _, r := range g.state.Members.Voters {
		if g.n.reachable(r.Node) && g.n.Unfit(r.Node)&StalledDisk == 0 {
			n++
		}
	}
	return n
}

// noticePeer reacts to a node that went down or came up, or both. A leader finds out again what the follower on that
// node has. A replica without a leader may now reach enough voters to campaign. A follower of that node leaves the
// quiet state, and checkLeader decides whether its leader is gone.
func (g *Group) noticePeer(node meta.NodeID) {
	// nonMember is a sender that the membership lacks, such as the leader of a group that this replica is joining.
	if !g.active() || g.nonMember.Node != node && !g.state.Members.on(node) {
		return
	}
	switch up := g.n.reachable(node); {
	case g.lead != nil:
		g.wake()
		for i := range g.lead.followers {
			if f := &g.lead.followers[i]; g.nodeOf(f.id) == node && f.id != g.self {
				f.heard = g.n.now.Load()       // the follower's silence counts from now
				g.raft.ReportUnreachable(f.id) // messages may have been lost
				if up {
					g.sendHeartbeat(f)
				}
			}
		}
	case g.leader == 0:
		g.campaignIfFirst()
	case g.nodeOf(g.leader) == node:
		g.wake()
	}
}

// checkLeader gives up on a leader that has resigned, or whose node is unreachable. It runs after the messages, since
// the leader's last ones can arrive after either is known.
func (g *Group) checkLeader() {
	node, resigned := g.nodeOf(g.leader), g.state.Term == g.timing.resigned
	if g.active() && node != 0 && (resigned || !g.n.reachable(node)) {
		g.leaderLost(true)
	}
}

// leaderLost makes Raft forget its leader, so that this replica grants votes again.
//
// With campaignSoon, the election starts without waiting for Raft's timeout. If another voter asked for a pre-vote a
// moment ago, it is answered now. Otherwise the voters campaign one after the other, in the order of rank. If a
// majority still has the leader, their pre-votes fail and disturb nothing.
func (g *Group) leaderLost(campaignSoon bool) {
	old, t := g.leader, &g.timing
	g.yieldIfUnreadable() // a replica that cannot read its log lets the others campaign first
	if err := g.raft.ForgetLeader(); err != nil {
		panic(raftPanic(err.Error()))
	}
	g.ready(nil)
	if !campaignSoon {
		return
	}
	if m := t.preVote; m.kind != 0 && g.n.now.Load() <= t.preVoteAt+5 {
		t.preVote, t.campaignUntil = message{}, g.n.now.Load()+electionTicks
		g.receive(&m)
	} else if rank := g.rank(old); rank >= 0 {
		wait := 2 * uint64(rank)
		// Idle partitions take turns, since a failed node may have led thousands. The metadata group, which alone has
		// OnCommit, does not wait.
		if g.cfg.OnCommit == nil && g.n.now.Load() >= t.activeUntil {
			wait += g.n.idleTurn()
		}
		g.campaignAfter(wait)
	}
}

// idleTurn takes the next turn for an idle group, and returns how many ticks the group must wait for it. A failed node
// may have led thousands of idle groups, so only idlePerTick of them change their leader in one tick.
func (n *Node) idleTurn() uint64 {
	for now := n.now.Load(); ; {
		last := n.turns.Load()
		turn := max(last, now*idlePerTick)
		if !n.turns.CompareAndSwap(last, turn+1) {
			continue
		}
		if wait := turn/idlePerTick - now; wait > 0 {
			return wait + graceTicks
		}
		return 0
	}
}

// rank returns this replica's position in the order in which voters campaign, or -1 if it is not a voter. Taking turns
// avoids split votes. The order has the reachable voters except the former leader old, with those on unfit nodes last.
// After a failure (old is not 0) it is rotated by the partition number, which spreads the new leaders over the nodes.
func (g *Group) rank(old uint64) int {
	live := slices.DeleteFunc(slices.Clone(g.state.Members.Voters), func(r meta.Replica) bool { return r.ID == old || !g.n.reachable(r.Node) })
	// The reachable voters that are as fit as this one share its group in the order. If it is unfit, all fit ones are
	// ahead.
	equallyFit, ahead := live[:0], 0
	unfit := g.n.Unfit(g.n.cfg.Self) != 0
	for _, r := range live {
		if (g.n.Unfit(r.Node) != 0) == unfit {
			equallyFit = append(equallyFit, r)
		} else if unfit {
			ahead++
		}
	}
	i := slices.IndexFunc(equallyFit, func(r meta.Replica) bool { return r.ID == g.self })
	switch {
	case i < 0:
		return i
	case old == 0:
		return ahead + i
	}
	return ahead + (i+int(g.cfg.ID.Partition/uint32(len(live)+1)))%len(equallyFit)
}

// campaignIfFirst lets the first voter of a group without a leader campaign. If it is unreachable, the next one does,
// after a moment in which its node may still connect.
func (g *Group) campaignIfFirst() {
	switch {
	// Do nothing if the group has a leader, another voter comes first, or this one cannot reach a majority.
	case g.leader != 0 || g.rank(0) != 0 || !g.hasQuorum(g.state.Members):
	// A campaign is already scheduled, and waits for its turn.
	case g.n.now.Load()+2 < g.timing.campaignAt && g.timing.campaignUntil != 0:
	case g.state.Members.Voters[0].ID == g.self:
		g.campaignAfter(0)
	default:
		g.campaignAfter(6)
	}
}

// campaignAfter schedules a campaign in wait ticks. Until a leader is found, tick repeats the campaign for one election
// timeout, during which Raft's own election timer is stopped.
func (g *Group) campaignAfter(wait uint64) {
	t := &g.timing
	t.campaignAt = g.n.now.Load() + wait
	t.campaignUntil = t.campaignAt + electionTicks
	if wait == 0 {
		g.campaign()
	}
}

// campaign starts an election, beginning with Raft's pre-vote. It does nothing if there is a leader, if this replica is
// already a candidate, or while it is passive, which means that it lets other replicas go first.
func (g *Group) campaign() {
	if g.active() && g.leader == 0 && g.role != raft.StateCandidate && g.n.now.Load() >= g.timing.passiveUntil {
		g.preVote()
	}
}

// preVote starts Raft's pre-vote, and sets the earliest tick for another attempt.
func (g *Group) preVote() {
	g.timing.campaignAt = g.n.now.Load() + 2
	if err := g.raft.Campaign(); err != nil {
		panic(raftPanic(err.Error()))
	}
	g.ready(nil)
}
