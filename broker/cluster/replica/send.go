package replica

import (
	"encoding/json"
	"errors"
	"sort"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/protocol/nodeop"
	"github.com/millrace-mq/millrace/storage"
)

// inlineBytes is how many bytes of frames are copied into a message. More than that leave by sendfile.
const inlineBytes = 32 << 10

// nodeOf returns the node of the replica with this ID, or 0 if it is not known. Besides the members it knows the last
// other sender, so that a replica that is still joining can answer its leader.
func (g *Group) nodeOf(id uint64) meta.NodeID {
	if r, ok := g.state.Members.find(id); ok {
		return r.Node
	}
	if id == g.nonMember.ID {
		return g.nonMember.Node
	}
	return 0
}

// send converts one of Raft's messages and sends it to another replica. Appends and snapshots need data that Raft does
// not have, so they have their own functions. Heartbeats also carry the offer to go quiet and the version of the
// leader's files.
func (g *Group) send(p *pb.Message) {
	m := fromRaft(p)
	switch m.kind {
	case 0:
		panic(raftPanic("unexpected message " + p.GetType().String()))
	case kindAppend:
		if !g.sendAppend(m, p.Entries) {
			g.raft.ReportUnreachable(m.to)
		}
		return
	case kindSnapshot:
		g.sendSnapshot(m, p.GetSnapshot().GetMetadata())
		return
	case kindHeartbeat:
		if g.lead != nil {
			m.index, m.count = g.timing.offer, g.lead.filesVersion
		}
	case kindHeartbeatReply:
		m.index = g.timing.offer
	}
	g.transmit(m, nil, nil)
}

// sayHello tells the other members that this replica runs and does not lead. It is sent after a start or a resignation.
// A leader answers with a heartbeat even if the group is idle, and the followers of a former leader start an election
// at once.
func (g *Group) sayHello() {
	for r := range g.state.Members.all() {
		if r.ID != g.self {
			g.transmit(message{kind: kindHello, to: r.ID, term: g.state.Term}, nil, nil)
		}
	}
}

// transmit hands a message to the transport, and reports whether the transport took it. The body is either the bytes in
// inline, or a section of a segment file, which is released after sending. A message without a section is sent at the
// end of the worker's round.
func (g *Group) transmit(m message, inline []byte, section *storage.Section) bool {
	m.group, m.from = g.cfg.ID, g.self
	m.flags |= g.readerFlag(m.kind) | g.spaceFlags(m.kind)
	head := newBuffer(headSize + len(inline))
	defer head.release()
	out := peer.Message{Head: append(m.appendTo(head.b), inline...), Corked: section == nil}
	if section != nil {
		out.File, out.Pos, out.Size, out.Done = section.File(), section.Pos(), section.Size, section.Release
	}
	// Appends have their own connection, so that votes and heartbeats do not wait behind frames.
	lane := peer.Control
	if m.kind == kindAppend {
		lane = peer.Data
	}
	sent := g.n.cfg.Transport.Send(g.nodeOf(m.to), lane, nodeop.Raft, out)
	if !sent {
		g.n.dropped.Add(1)
	}
	return sent
}

// sendAppend sends the frames that Raft's entries stand for, and reports whether all of them were sent. Frames that
// were just proposed come from memory. Older frames come from the log, in pieces that each have one term.
func (g *Group) sendAppend(m message, entries []*pb.Entry) bool {
	if g.lead == nil || !g.n.reachable(g.nodeOf(m.to)) {
		return g.lead == nil // a former leader drops the append, and that is no fault of the follower
	}
	if len(entries) == 0 {
		// An empty append that only carries the commit index would double the traffic, and the next append or heartbeat
		// has that index too. So it is sent only to probe the follower, for the metadata group, or during a membership
		// change.
		return !g.resend && g.cfg.OnCommit == nil && len(g.changes) == 0 || g.transmit(m, nil, nil)
	}
	// The rate limit does not allow these entries for this follower. Raft got them because another follower at the same
	// index may have them.
	if g.sendable(g.lead.follower(m.to), m.index+1) <= m.index {
		return false
	}
	if b := &g.lead.fresh; b.frames != nil && b.first == m.index+1 && b.last == m.index+uint64(len(entries)) {
		m.count, m.extra = uint32(len(entries)), uint64(g.lead.term)
		return g.transmit(m, b.frames.b, nil)
	}
	for len(entries) > 0 {
		from, term := m.index+1, entries[0].GetTerm()
		count := sort.Search(len(entries), func(i int) bool { return entries[i].GetTerm() != term })
		// The first read of an old segment is too slow for a worker. warm opens it in a job, and then has the frames
		// sent again.
		if g.replica.Cold(from) {
			g.warm(from)
			return false
		}
		section, last, err := g.replica.Range(from, m.index+uint64(count), pieceBytes)
		if err == nil {
			m.count, m.extra = uint32(last-m.index), term
			err = g.sendPiece(m, section)
		}
		if err != nil {
			if err != errNotSent {
				g.post(func() { g.readFailed(err) })
			}
			return false
		}
		entries, m.index, m.logTerm = entries[m.count:], last, uint32(term)
	}
	return true
}

var errNotSent = errors.New("the transport dropped the message")

// sendPiece sends one section of the log, and releases it. A large section goes by sendfile. A small one is copied into
// the message, so that it can share a write with other messages.
func (g *Group) sendPiece(m message, section storage.Section) error {
	if section.Size > inlineBytes {
		if !g.transmit(m, nil, new(section)) {
			return errNotSent
		}
		return nil
	}
	defer section.Release()
	frames := newBuffer(int(section.Size))
	defer frames.release()
	if _, err := section.File().ReadAt(frames.b[:section.Size], section.Pos()); err != nil {
		return err
	}
	if !g.transmit(m, frames.b[:section.Size], nil) {
		return errNotSent
	}
	return nil
}

// sendSnapshot tells a follower to copy a snapshot. The leader keeps no state for that: it repeats the message after
// each heartbeat, and the follower steps it once it has the files.
func (g *Group) sendSnapshot(m message, snapshot *pb.SnapshotMetadata) {
	m.index, m.logTerm = snapshot.GetIndex(), uint32(snapshot.GetTerm())
	if members, err := json.Marshal(g.state.Members); err != nil {
		g.reportOnce(err)
	} else {
		g.transmit(m, members, nil)
	}
	g.raft.ReportSnapshot(m.to, raft.SnapshotFailure)
}
