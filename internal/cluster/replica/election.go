package replica

import (
	"slices"

	"go.etcd.io/raft/v3"

	"github.com/millrace-mq/millrace/internal/broker/meta"
)

// outranks reports whether m is a pre-vote that competes with this replica's own on equal terms, and should lose. If
// both were granted, the vote would split. That holds for pre-votes that one event can start on several replicas at
// once: the loss of the leader, and the pre-vote of a replica with a shorter log.
func (g *Group) outranks(m *message) bool {
	bothPreVoting := m.kind == kindPreVote && g.role == raft.StatePreCandidate
	if !bothPreVoting {
		return false
	}
	startedRecently := g.n.now.Load() < max(g.timing.hurryUntil, g.timing.campaignAt)
	if !startedRecently || m.term != g.state.Term+1 {
		return false
	}
	sameLog := m.index == g.last && m.logTerm == g.replica.TermAt(g.last)
	return sameLog && g.self < m.from // the lower ID wins
}

// campaignIfLogIsLonger reacts to a request for a vote that was stepped: of two replicas without a leader, the one with
// the longer log campaigns and the other one waits.
func (g *Group) campaignIfLogIsLonger(m *message) {
	term := g.replica.TermAt(g.last)
	longer := term > m.logTerm || term == m.logTerm && g.last > m.index
	equal := term == m.logTerm && g.last == m.index
	bothCandidates := m.kind == kindVote && g.role == raft.StateCandidate && m.term == g.state.Term
	preferred := longer || equal && g.self < m.from
	if bothCandidates && preferred && g.votersThatAnswer() == len(g.state.Members.Voters)/2+1 {
		g.preVote() // the vote has split, and no other voter can decide it
	}
	if m.kind != kindPreVote || g.leader != 0 || m.term <= g.state.Term { // its sender has missed an election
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

// noticePeer reacts to a node that went down or came up, or both.
func (g *Group) noticePeer(node meta.NodeID) {
	if !g.active() || g.stranger.Node != node && !g.state.Members.on(node) {
		return
	}
	switch up := g.n.reachable(node); {
	case g.lead != nil:
		g.wake()
		for i := range g.lead.followers {
			if f := &g.lead.followers[i]; g.nodeOf(f.id) == node && f.id != g.self {
				f.heard = g.n.now.Load()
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
	if node := g.nodeOf(g.leader); g.active() && node != 0 && (!g.n.reachable(node) || g.state.Term == g.timing.resigned) {
		g.leaderLost(true)
	}
}

// leaderLost ends the leader's lease. With succeed, the other voters campaign one after the other without waiting
// for Raft's timeout. Pre-votes keep this harmless if a majority still has the leader.
func (g *Group) leaderLost(succeed bool) {
	old, t := g.leader, &g.timing
	g.yieldIfUnreadable()
	if err := g.raft.ForgetLeader(); err != nil {
		panic(raftPanic(err.Error()))
	}
	g.ready(nil)
	if !succeed {
		return
	}
	if m := t.preVote; m.kind != 0 && g.n.now.Load() <= t.preVoteAt+5 {
		t.preVote, t.hurryUntil = message{}, g.n.now.Load()+electionTicks
		g.receive(&m)
	} else if rank := g.rank(old); rank >= 0 {
		wait := 2 * uint64(rank)
		if g.cfg.OnCommit == nil && g.n.now.Load() >= t.activeUntil {
			wait += g.n.idleTurn()
		}
		g.hurry(wait)
	}
}

// idleTurn returns how many ticks an idle group waits before it campaigns.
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

// rank returns this replica's place among the reachable voters other than old, or -1. Those on unfit nodes come last.
// After a failure the order depends on the partition, which spreads the new leaders.
func (g *Group) rank(old uint64) int {
	live := slices.DeleteFunc(slices.Clone(g.state.Members.Voters), func(r meta.Replica) bool { return r.ID == old || !g.n.reachable(r.Node) })
	alike, ahead := live[:0], 0
	unfit := g.n.Unfit(g.n.cfg.Self) != 0
	for _, r := range live {
		if (g.n.Unfit(r.Node) != 0) == unfit {
			alike = append(alike, r)
		} else if unfit {
			ahead++
		}
	}
	i := slices.IndexFunc(alike, func(r meta.Replica) bool { return r.ID == g.self })
	switch {
	case i < 0:
		return i
	case old == 0:
		return ahead + i
	}
	return ahead + (i+int(g.cfg.ID.Partition/uint32(len(live)+1)))%len(alike)
}

// campaignIfFirst lets the first voter of a group without a leader campaign. If it is unreachable, the next one does,
// after a moment in which its node may still connect.
func (g *Group) campaignIfFirst() {
	switch {
	case g.leader != 0 || g.rank(0) != 0 || !g.hasQuorum(g.state.Members):
	case g.n.now.Load()+2 < g.timing.campaignAt && g.timing.hurryUntil != 0: // it waits for its turn
	case g.state.Members.Voters[0].ID == g.self:
		g.hurry(0)
	default:
		g.hurry(6)
	}
}

// hurry campaigns after so many ticks, and repeats that for one election timeout.
func (g *Group) hurry(wait uint64) {
	t := &g.timing
	t.campaignAt = g.n.now.Load() + wait
	t.hurryUntil = t.campaignAt + electionTicks
	if wait == 0 {
		g.campaign()
	}
}

// campaign starts a pre-vote, unless there is a leader or an election is in progress.
func (g *Group) campaign() {
	if g.active() && g.leader == 0 && g.role != raft.StateCandidate && g.n.now.Load() >= g.timing.passiveUntil {
		g.preVote()
	}
}

func (g *Group) preVote() {
	g.timing.campaignAt = g.n.now.Load() + 2
	if err := g.raft.Campaign(); err != nil {
		panic(raftPanic(err.Error()))
	}
	g.ready(nil)
}
