package replica

import (
	"encoding/binary"
	"fmt"
	"slices"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/millrace-mq/millrace/protocol"
)

// gate is a message that must not be sent yet. A vote or an acknowledgement promises that something is on disk, so it
// waits until the log and the state log are durable up to the two indexes.
type gate struct {
	message    *pb.Message
	log, state uint64
	since      uint64 // tick
}

// ready carries out what Raft wants done. frames belong to the append that was just stepped.
//
// Entries are written, though not flushed, before it returns, so Raft never keeps any in memory. Raft applies nothing:
// it is told that everything committed is applied, and CONF records are applied here.
func (g *Group) ready(frames []byte) {
	g.acked = false // this also carries out the acknowledgements that step has left to finishAcks
	// The loop ends if a step has stopped or restarted Raft.
	for node := g.raft; node != nil && node == g.raft && node.HasReady(); {
		status := node.BasicStatus()
		g.observe(&status)
		if commit := status.GetCommit(); commit > g.applied {
			g.applied = commit
			g.stepLocal(appliedMessage(commit))
		}
		if err := g.carryOut(node.Ready(), frames); err != nil {
			g.restart(err)
			return
		}
		g.commit(g.applied)
	}
}

// carryOut does what one Ready of Raft asks for: it writes the term, vote and entries, sends the messages, and records
// a confirmation of leadership. A request for votes is gated, which means that it waits for the flush. The write comes
// first, whatever the order of the messages, because a gated message waits only for what was written before it.
func (g *Group) carryOut(rd raft.Ready, frames []byte) error {
	if i := slices.IndexFunc(rd.Messages, isStorageAppend); i >= 0 {
		if err := g.store(rd.Messages[i], frames); err != nil {
			return err
		}
		g.respond(rd.Messages[i].GetResponses())
	}
	for _, p := range rd.Messages {
		switch p.GetType() {
		// This message was handled above.
		case pb.MsgStorageAppend:
		case pb.MsgVote:
			// A request for votes waits for the flush. Otherwise two other votes could elect this replica for a term that it
			// then forgets in a crash.
			g.gate(p)
		default:
			g.send(p)
		}
	}
	if n := len(rd.ReadStates); n > 0 && g.lead != nil {
		g.lead.confirmed = max(g.lead.confirmed, binary.BigEndian.Uint64(rd.ReadStates[n-1].RequestCtx))
	}
	return nil
}

func isStorageAppend(p *pb.Message) bool { return p.GetType() == pb.MsgStorageAppend }

// respond delivers the responses to a write. Raft expects all of them after the flush, but MsgStorageAppendResp only
// makes it drop its copy of the entries, so that one does not wait.
func (g *Group) respond(responses []*pb.Message) {
	for _, p := range responses {
		if p.GetType() == pb.MsgStorageAppendResp {
			g.stepLocal(p)
		} else {
			g.gate(p)
		}
	}
}

// stepLocal gives Raft a message from this replica's own storage. Raft refuses such a message only if an invariant is
// broken, so an error becomes a raftPanic, which stops this replica.
func (g *Group) stepLocal(p *pb.Message) {
	if err := g.raft.Step(p); err != nil {
		panic(raftPanic(fmt.Sprintf("%v: %v", p.GetType(), err)))
	}
}

// observe compares Raft's role, term and leader with what the group knew. It cancels a scheduled campaign once there is
// a leader or a new vote, and calls stepDown or takeOver when this replica has lost or won the leadership.
func (g *Group) observe(status *raft.BasicStatus) {
	term, leads := uint32(status.GetTerm()), status.RaftState == raft.StateLeader
	if status.RaftState != g.role || status.Lead != g.leader || term != g.state.Term {
		g.wake()
	}
	if status.RaftState == raft.StateCandidate && term != g.state.Term {
		g.n.elections.Add(1)
		// ticksPerRaftTick backs off after each election that finds no leader.
		g.timing.attempts++
	}
	t := &g.timing
	if status.Lead != 0 {
		t.campaignAt, t.campaignUntil, t.votedFor, t.attempts = 0, 0, 0, 0
	} else if vote := status.GetVote(); vote != 0 && (term != g.state.Term || vote != g.state.Vote) {
		t.campaignAt, t.campaignUntil, t.votedFor = 0, 0, vote
	}
	g.role, g.leader = status.RaftState, status.Lead
	if l := g.lead; l != nil && (!leads || term != l.term) {
		g.stepDown()
		// If the term is unchanged, no election is under way yet. Tell the others that this replica no longer leads.
		if term == l.term {
			g.sayHello()
		}
	}
	if leads && g.lead == nil {
		g.takeOver(term)
	}
}

// store carries out Raft's request to write a term, a vote, a snapshot or entries. It does not wait for their flush. A
// follower writes the frames that it received. A leader's frames are in the log already, because the Writer appends
// before Raft is told, so a leader writes only the first entry of its term.
func (g *Group) store(p *pb.Message, frames []byte) error {
	if !g.n.progressed.Load() { // the node's rollback detector learns of the write through TakeProgress
		g.n.progressed.Store(true)
	}
	if term := uint32(p.GetTerm()); term != 0 && (term != g.state.Term || p.GetVote() != g.state.Vote) {
		state := g.state
		state.Term, state.Vote = term, p.GetVote()
		if err := g.save(state); err != nil {
			return err
		}
	}
	if p.Snapshot == nil && len(p.Entries) == 0 {
		return nil
	}
	// Start's record must be durable before the first frame, because a restart takes frames without any saved state to
	// mean that the state was lost.
	if g.startIndex != 0 {
		if durable, _ := g.n.state.durable(); durable < g.startIndex {
			if err := g.n.state.sync(); err != nil {
				return err
			}
		}
		g.startIndex = 0
	}
	if p.Snapshot != nil {
		if err := g.restore(); err != nil {
			return err
		}
	}
	if len(p.Entries) == 0 {
		return nil
	}
	var err error
	switch from := p.Entries[0].GetIndex(); {
	case g.lead == nil:
		err = g.follow(from, frames)
	case g.lead.first == 0:
		err = g.beginTerm(from)
	}
	if err == nil {
		g.last = p.Entries[len(p.Entries)-1].GetIndex()
	}
	return err
}

// follow writes the leader's frames from index from on, and first truncates any conflicting frames there. Membership
// changes among them are noted durably before they are written, so that a restart finds them (safety rule 7).
func (g *Group) follow(from uint64, frames []byte) error {
	if from <= g.last {
		if err := g.truncate(from); err != nil {
			return err
		}
	}
	start := 0
	var changes []membership
	for pos := 0; pos < len(frames); {
		f := protocol.Frame(frames[pos:][:protocol.HeaderOf(frames[pos:]).FrameSize()])
		pos += len(f)
		if f.Index() < from { // the log has this frame already
			start = pos
		} else if f.Opcode() == protocol.ControlConf {
			change, err := decodeChange(f)
			if err != nil {
				return err
			}
			changes = append(changes, change)
		}
	}
	if err := g.expectChanges(changes); err != nil {
		return err
	}
	// Preparing a segment is slow, so a spare worker runs the other groups meanwhile.
	if g.replica.NeedsPreparation(frames[start:]) && g.n.startWorker() {
		defer g.n.queue.rejoin()
	}
	err := g.replica.Append(frames[start:], true)
	for _, change := range changes {
		if change.Index <= g.log.Written().Index { // a failed append may have written only some of the frames
			g.changes = append(g.changes, change)
		}
	}
	return err
}

// truncate removes the frames from index on. It also forgets the membership changes among them, and drops the waiting
// acknowledgements for them. Other messages that wait for a flush now wait only for the frames that remain.
func (g *Group) truncate(index uint64) error {
	if err := g.log.TruncateFrom(index); err != nil {
		return err
	}
	g.changes = slices.DeleteFunc(g.changes, func(c membership) bool { return c.Index >= index })
	for i := range g.gated {
		g.gated[i].log = min(g.gated[i].log, index-1)
	}
	g.gated = slices.DeleteFunc(g.gated, func(w gate) bool { return w.message.GetType() == pb.MsgAppResp && w.message.GetIndex() >= index })
	return nil
}

// commit makes the frames up to index visible to readers, and puts committed membership changes into effect. A leader
// also tells its host, once the first entry of its own term is among the visible frames.
func (g *Group) commit(index uint64) {
	// Only in the simulator, which proves that its checks notice this fault.
	if g.lead != nil && !g.n.obeys(ruleQuorumCommit) {
		index = g.last
	}
	visible := g.replica.SetCommitted(index)
	if l := g.lead; l != nil && visible.Index >= l.first {
		l.writer.advance(visible.Index)
	}
	g.applyChanges()
}

// gate holds the message p back until everything written so far to the log and the state log is durable, because a vote
// or an acknowledgement promises that. openGates sends it then. If the disk hangs and the list is full, p replaces the
// newest waiting message; Raft copes with lost messages.
func (g *Group) gate(p *pb.Message) {
	w := gate{message: p, log: g.last, state: g.voteIndex, since: g.n.now.Load()}
	if !g.n.obeys(ruleFlushBeforeAck) {
		w.log = 0
	}
	if !g.n.obeys(ruleDurableVote) {
		w.state = 0
	}
	if len(g.gated) >= maxMailbox { // the disk hangs
		g.gated = g.gated[:len(g.gated)-1]
	}
	g.gated = append(g.gated, w)
}

// openGates sends the gated messages whose flush has completed, oldest first, and reports whether there were any. Of
// consecutive acknowledgements only the last is sent. A message that is addressed to this replica, such as a leader's
// acknowledgement of its own write, is given to Raft.
func (g *Group) openGates() (opened bool) {
	for len(g.gated) > 0 {
		state, err := g.n.state.durable()
		durableIndex, w := g.log.Durable().Index, g.gated[0]
		if w.state > state && err != nil { // the state log has failed, so this flush will never complete
			g.fail(err)
			return true
		}
		open := func(w gate) bool { return w.log <= durableIndex && w.state <= state }
		if !open(w) {
			break
		}
		opened = true
		g.gated[0] = (gate{})
		// Take w from the queue. If the next message can be sent too and covers w, w is dropped.
		if len(g.gated) == 1 {
			g.gated = g.gated[:0]
		} else if g.gated = g.gated[1:]; open(g.gated[0]) && supersedes(g.gated[0].message, w.message) {
			continue
		}
		if w.message.GetTo() != g.self {
			g.send(w.message)
		} else if g.active() {
			g.resend = false // an acknowledgement is no reason for an empty append; see sendAppend
			g.step(w.message, nil)
		}
	}
	return opened
}

// supersedes reports whether a and b are acknowledgements to the same leader, and a covers everything that b does, so
// that b need not be sent.
func supersedes(a, b *pb.Message) bool {
	return a.GetType() == pb.MsgAppResp && b.GetType() == pb.MsgAppResp && !a.GetReject() && !b.GetReject() &&
		a.GetTo() == b.GetTo() && a.GetTerm() == b.GetTerm() && a.GetIndex() >= b.GetIndex()
}
