package replica

import (
	"fmt"

	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
)

// maxPostponed bounds the messages kept while a leadership is cleaned up.
const maxPostponed = 16

// receive handles a message from another replica: it updates the timers and what is known of the sender, and then gives
// the message to Raft. While a former leadership is cleaned up, the message is kept for later, together with its body.
func (g *Group) receive(m *message) {
	if m.kind != kindAppendReply {
		g.finishAcks() // a series of acknowledgements has ended, and their shared Ready must come first
	}
	g.stepDownForNewLeader(m)
	if g.postponeWhileRetiring(m) || !g.active() {
		return
	}
	if _, member := g.state.Members.find(m.from); !member {
		// So that replies can be addressed, as to the leader of a group that this replica is joining.
		g.nonMember = meta.Replica{ID: m.from, Node: m.node}
	}
	g.updateTimers(m)
	if !g.active() || g.winsPreVoteTie(m) {
		return
	}
	g.noticeReaders(m)
	g.noticeSpace(m)
	g.checkAndStep(m)
}

// stepDownForNewLeader ends this replica's leadership before Raft accepts any data from the leader of a later term. It
// does so with a made-up heartbeat of that term. The data can then be postponed until the Writer has stopped appending
// to the log.
func (g *Group) stepDownForNewLeader(m *message) {
	if g.lead != nil && m.term > g.state.Term && (m.kind == kindAppend || m.kind == kindSnapshot) {
		g.receive(&message{kind: kindHeartbeat, from: m.from, to: m.to, term: m.term, node: m.node})
	}
}

// postponeWhileRetiring keeps a message for later while this replica's ended leadership is being cleaned up, since Raft
// must not be stepped then. It takes over the message's body, and reports whether it kept the message. Beyond
// maxPostponed it does not, and Raft repeats what is lost.
func (g *Group) postponeWhileRetiring(m *message) bool {
	if g.retiring == nil || len(g.postponed) >= maxPostponed {
		return false
	}
	g.postponed = append(g.postponed, *m)
	m.body = nil
	return true
}

// checkAndStep gives a message to Raft after checking what Raft cannot: that an append's frames are intact, that a
// snapshot's files have been copied, and that the log still has what this replica acknowledged. It handles hello and
// unreadable messages itself, because Raft does not know them.
func (g *Group) checkAndStep(m *message) {
	p := m.toRaft()
	var frames []byte
	switch m.kind {
	case kindHello:
		return
	case kindUnreadable:
		g.inspect(m.index+1, m.index+uint64(m.count))
		return
	case kindHeartbeat:
		if m.term >= g.state.Term && m.commit > g.last {
			g.markLost(fmt.Sprintf("it acknowledged index %d, but the log ends at %d", m.commit, g.last))
			return
		}
	case kindAppend:
		if m.body != nil {
			frames = m.body.b
		}
		if !g.verify(m, frames) {
			g.n.dropped.Add(1)
			// This makes the leader check its own copy of the frames.
			g.transmit(message{kind: kindUnreadable, to: m.from, term: m.term, index: m.index, count: m.count}, nil, nil)
			return
		}
		p.Entries = emptyEntries(m.index+1, int(m.count), m.extra)
	case kindSnapshot:
		if p.Snapshot = g.offerSnapshot(m); p.Snapshot == nil {
			return
		}
	}
	// resend lets Raft send empty appends, to find out what a follower lacks. After a successful append they would only
	// carry the commit index; see sendAppend.
	g.resend = m.kind != kindAppendReply || m.flags&flagReject != 0
	g.step(p, frames)
	if g.active() && (m.kind == kindPreVote || m.kind == kindVote) {
		g.campaignIfLogIsLonger(m)
	}
}

// step gives Raft a message, with the frames of its entries, and carries out the resulting Ready. After an
// acknowledgement, that is left to finishAcks, so that a leader's acknowledgements and its next proposal share one
// Ready.
func (g *Group) step(p *pb.Message, frames []byte) {
	if g.raft == nil || g.raft.Step(p) != nil { // Raft refuses replies from replicas that were removed
		return
	}
	if g.lead != nil && p.GetType() == pb.MsgAppResp && !p.GetReject() && p.GetTerm() == uint64(g.lead.term) {
		g.acked = true
	} else {
		g.ready(frames)
	}
}

// finishAcks carries out the Ready that step put off after acknowledgements, if there is one.
func (g *Group) finishAcks() {
	if g.acked {
		g.ready(nil)
	}
}

// verify reports whether frames are exactly what the append m announces: the right number of intact frames, with the
// expected indexes and term. The leader sends frames straight from its file without checking them, and the file may be
// damaged or have been rewritten meanwhile.
func (g *Group) verify(m *message, frames []byte) bool {
	for i := range uint64(m.count) {
		size, err := protocol.CheckStored(frames, protocol.MaxDataFrame)
		if err != nil {
			return false
		}
		f := protocol.Frame(frames[:size])
		if f.Index() != m.index+1+i || uint64(f.Term()) != m.extra && g.n.obeys(ruleCheckTerms) {
			return false
		}
		frames = frames[size:]
	}
	return len(frames) == 0
}
