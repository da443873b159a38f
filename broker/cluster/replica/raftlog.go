package replica

import (
	"fmt"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
)

const (
	pieceBytes = 1 << 20 // of frames in one message, about

	maxInflightAppends = 256     // per follower
	maxInflightBytes   = 8 << 20 // per follower that is catching up
)

// startRaft creates the Raft state machine from the saved state and the log, as a follower, and applies any membership
// changes that are already committed. It does nothing for a replica that has failed or is stopping.
func (g *Group) startRaft() {
	if g.failure != nil || g.stopping {
		return
	}
	g.first, g.last, g.applied = g.replica.First(), g.log.Written().Index, g.replica.Committed()
	node, err := raft.NewRawNode(&raft.Config{ID: g.self, Storage: raftLog{g}, Applied: g.applied, Logger: raftLogger{},
		ElectionTick: electionTicks, HeartbeatTick: 1,
		MaxSizePerMsg: pieceBytes, MaxInflightMsgs: maxInflightAppends, MaxInflightBytes: maxInflightBytes,
		AsyncStorageWrites: true, PreVote: true, CheckQuorum: true, StepDownOnRemoval: true, DisableProposalForwarding: true})
	if err != nil {
		g.fail(err)
		return
	}
	g.raft = node
	g.applyChanges()
}

// raftLog is raft.Storage over a group's log. It does no I/O.
type raftLog struct{ g *Group }

func (r raftLog) InitialState() (*pb.HardState, *pb.ConfState, error) {
	s := &r.g.state
	return &pb.HardState{Term: new(uint64(s.Term)), Vote: new(s.Vote), Commit: new(r.g.applied)}, s.Members.confState(), nil
}

func (r raftLog) FirstIndex() (uint64, error) { return r.g.first, nil }

func (r raftLog) LastIndex() (uint64, error) { return r.g.last, nil }

// Term implements raft.Storage. It also knows the term of the entry just before the first, which Raft needs to match an
// append against the log.
func (r raftLog) Term(index uint64) (uint64, error) {
	switch {
	case index+1 < r.g.first:
		return 0, raft.ErrCompacted
	case index > r.g.last:
		return 0, raft.ErrUnavailable
	}
	return uint64(r.g.replica.TermAt(index)), nil
}

// padding stands in for the frames of entries, so that Raft's limit of bytes in flight applies. It is never read.
var padding [pieceBytes]byte

// Entries returns entries for about one piece of frames, all of one term. They carry no data, because sendAppend reads
// the frames from the log. It returns none for a follower that waits for a permit.
func (r raftLog) Entries(lo, hi, _ uint64) ([]*pb.Entry, error) {
	if lo < r.g.first {
		return nil, raft.ErrCompacted
	}
	sendable := r.g.sendableFrom(lo)
	if sendable < lo {
		return nil, nil
	}
	estimate, size := r.g.replica.Estimate(lo, pieceBytes)
	last, term := min(estimate, hi-1, sendable), r.g.replica.TermAt(lo)
	for r.g.replica.TermAt(last) != term {
		last = lo + (last-lo)/2
	}
	entries := emptyEntries(lo, int(last-lo+1), uint64(term))
	// The padding stands in for the size of the frames, so that Raft's limit of bytes in flight applies.
	entries[0].Data = padding[:min(size*int64(len(entries))/int64(estimate-lo+1), pieceBytes)]
	return entries, nil
}

// Snapshot implements raft.Storage. Raft asks for it when a follower needs frames that were removed or compacted. The
// snapshot has no data, and only names the last of those indexes; the follower then copies the files itself.
func (r raftLog) Snapshot() (*pb.Snapshot, error) {
	index := r.g.first - 1
	if index == 0 {
		return nil, raft.ErrSnapshotTemporarilyUnavailable
	}
	return r.g.snapshotAt(index, r.g.replica.TermAt(index)), nil
}

// snapshotAt returns a Raft snapshot without data that ends at the given index and term, with the group's current
// members.
func (g *Group) snapshotAt(index uint64, term uint32) *pb.Snapshot {
	return &pb.Snapshot{Metadata: &pb.SnapshotMetadata{Index: new(index), Term: new(uint64(term)), ConfState: g.state.Members.confState()}}
}

// raftPanic is the text of a broken invariant of Raft.
type raftPanic string

// raftLogger drops Raft's log; Status and Config.OnError report what operators need.
type raftLogger struct{}

func (raftLogger) Debug(...any)              {}
func (raftLogger) Debugf(string, ...any)     {}
func (raftLogger) Info(...any)               {}
func (raftLogger) Infof(string, ...any)      {}
func (raftLogger) Warning(...any)            {}
func (raftLogger) Warningf(string, ...any)   {}
func (raftLogger) Error(...any)              {}
func (raftLogger) Errorf(string, ...any)     {}
func (raftLogger) Fatal(v ...any)            { panic(raftPanic(fmt.Sprint(v...))) }
func (raftLogger) Fatalf(f string, v ...any) { panic(raftPanic(fmt.Sprintf(f, v...))) }
func (raftLogger) Panic(v ...any)            { panic(raftPanic(fmt.Sprint(v...))) }
func (raftLogger) Panicf(f string, v ...any) { panic(raftPanic(fmt.Sprintf(f, v...))) }
