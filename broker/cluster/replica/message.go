package replica

import (
	"encoding/binary"
	"fmt"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
)

// kind is the type of a message between replicas.
type kind uint8

const (
	kindHello  kind = iota + 1 // the sender has started, or no longer leads
	kindAppend                 // the body holds count frames of one term
	kindAppendReply
	kindHeartbeat
	kindHeartbeatReply
	kindPreVote
	kindPreVoteReply
	kindVote
	kindVoteReply
	kindSnapshot // the body holds the membership; the receiver copies the files
	kindTimeoutNow
	kindUnreadable // the count frames after index failed their checks at the receiver
	kinds
)

var raftTypes = [kinds]pb.MessageType{
	kindAppend: pb.MsgApp, kindAppendReply: pb.MsgAppResp, kindHeartbeat: pb.MsgHeartbeat, kindHeartbeatReply: pb.MsgHeartbeatResp,
	kindPreVote: pb.MsgPreVote, kindPreVoteReply: pb.MsgPreVoteResp, kindVote: pb.MsgVote, kindVoteReply: pb.MsgVoteResp,
	kindSnapshot: pb.MsgSnap, kindTimeoutNow: pb.MsgTimeoutNow,
}

const (
	flagReject   uint8 = 1 << iota
	flagTransfer       // a vote for a planned transfer, which overrides the leader's lease
	flagReaders        // a reply of a follower that has a View
)

// Flags about disk space.
const (
	flagExhausted uint8 = 1 << (7 - iota) // a heartbeat reply of a follower whose reserve is used up
	flagNeeded                            // an append that cannot be committed without full followers
)

// transferContext is how Raft marks such a vote.
const transferContext = "CampaignTransfer"

// message is a message between two replicas of a group. On the wire, big-endian:
//
//	topic u64 | partition u32 | kind u8 | flags u8 | term u32 | logTerm u32 | count u32 |
//	from u64 | to u64 | index u64 | commit u64 | extra u64 | body
type message struct {
	group         meta.PartitionID
	kind          kind
	flags         uint8
	term, logTerm uint32
	count         uint32 // append: frames. Heartbeat: version of the leader's files
	from, to      uint64 // replica ids
	index         uint64 // heartbeat and its reply: number of the offer to go quiet, or 0
	commit        uint64
	extra         uint64 // append: term of the frames. Its reply: the hint. Heartbeat and its reply: the read context

	node meta.NodeID // sender of a received message
	body *buffer
}

const headSize = 66

func (m *message) appendTo(b []byte) []byte {
	be := binary.BigEndian
	b = append(be.AppendUint32(be.AppendUint64(b, m.group.Topic), m.group.Partition), byte(m.kind), m.flags)
	b = be.AppendUint32(be.AppendUint32(be.AppendUint32(b, m.term), m.logTerm), m.count)
	for _, v := range [...]uint64{m.from, m.to, m.index, m.commit, m.extra} {
		b = be.AppendUint64(b, v)
	}
	return b
}

// decodeMessage parses and validates the header of a message, and returns the bytes that follow it.
func decodeMessage(b []byte) (m message, rest []byte, err error) {
	if len(b) < headSize {
		return m, nil, fmt.Errorf("%d bytes, at least %d are needed", len(b), headSize)
	}
	be := binary.BigEndian
	m = message{group: meta.PartitionID{Topic: be.Uint64(b), Partition: be.Uint32(b[8:])}, kind: kind(b[12]), flags: b[13],
		term: be.Uint32(b[14:]), logTerm: be.Uint32(b[18:]), count: be.Uint32(b[22:]),
		from: be.Uint64(b[26:]), to: be.Uint64(b[34:]), index: be.Uint64(b[42:]), commit: be.Uint64(b[50:]), extra: be.Uint64(b[58:])}
	if m.kind == 0 || m.kind >= kinds || m.term == 0 || m.from == 0 || m.from == m.to {
		return m, nil, fmt.Errorf("kind %d in term %d from replica %d to %d is invalid", m.kind, m.term, m.from, m.to)
	}
	return m, b[headSize:], nil
}

// fromRaft converts a message of Raft, without its entries. The kind is 0 if such a message never leaves a node.
func fromRaft(p *pb.Message) message {
	m := message{term: uint32(p.GetTerm()), logTerm: uint32(p.GetLogTerm()), to: p.GetTo(), index: p.GetIndex(), commit: p.GetCommit(), extra: p.GetRejectHint()}
	for k := kindAppend; k <= kindTimeoutNow; k++ {
		if raftTypes[k] == p.GetType() {
			m.kind = k
		}
	}
	if p.GetReject() {
		m.flags |= flagReject
	}
	if context := p.GetContext(); string(context) == transferContext {
		m.flags |= flagTransfer
	} else if len(context) == 8 {
		// The number by which a heartbeat confirms the leadership for a barrier.
		m.extra = binary.BigEndian.Uint64(context)
	}
	return m
}

// toRaft converts a received message to Raft's type, without its entries. Raft's Context field gets the mark of a
// planned transfer, or the number by which a heartbeat confirms the leadership for a barrier.
func (m *message) toRaft() *pb.Message {
	v := &struct { // one allocation for the message and all it points to
		p                                            pb.Message
		kind                                         pb.MessageType
		from, to, term, logTerm, index, commit, hint uint64
		reject                                       bool
	}{kind: raftTypes[m.kind], from: m.from, to: m.to, term: uint64(m.term), logTerm: uint64(m.logTerm), index: m.index, commit: m.commit,
		hint: m.extra, reject: m.flags&flagReject != 0}
	p := &v.p
	p.Type, p.From, p.To, p.Term, p.LogTerm, p.Index, p.Commit = &v.kind, &v.from, &v.to, &v.term, &v.logTerm, &v.index, &v.commit
	p.Reject, p.RejectHint = &v.reject, &v.hint
	switch {
	case m.flags&flagTransfer != 0:
		p.Context = []byte(transferContext)
	case (m.kind == kindHeartbeat || m.kind == kindHeartbeatReply) && m.extra != 0:
		p.Context = binary.BigEndian.AppendUint64(nil, m.extra)
	}
	return p
}

// appliedMessage returns the local message that tells Raft that the entries up to index are applied. Raft reads only
// the index of the last entry, so one empty entry stands for all.
func appliedMessage(index uint64) *pb.Message {
	v := &struct { // one allocation
		p           pb.Message
		kind        pb.MessageType
		from, index uint64
		entry       pb.Entry
		entries     [1]*pb.Entry
	}{kind: pb.MsgStorageApplyResp, from: raft.LocalApplyThread, index: index}
	v.entry.Index, v.entries[0] = &v.index, &v.entry
	v.p.Type, v.p.From, v.p.Entries = &v.kind, &v.from, v.entries[:]
	return &v.p
}

// emptyEntries returns count Raft entries without data, from index first on, all of one term. They stand for frames,
// which travel beside Raft's messages. The entries share one allocation.
func emptyEntries(first uint64, count int, term uint64) []*pb.Entry {
	values := make([]struct {
		entry pb.Entry
		index uint64
	}, count)
	list := make([]*pb.Entry, count)
	for i := range values {
		v := &values[i]
		v.index = first + uint64(i)
		v.entry.Index, v.entry.Term = &v.index, &term
		list[i] = &v.entry
	}
	return list
}
