package replica

import (
	"math"
	"slices"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/wait"
	"github.com/millrace-mq/millrace/storage"
)

// View lets readers read the committed frames of a follower. It lasts as long as the replica follows one leader in
// one term. While it exists, the leader tells the replica of each commit at once instead of with its next message.
//
// Ownership: safe for concurrent use, and shared by the readers of a replica. Each calls Release once.
type View struct {
	// immutable
	g    *Group
	term uint32

	tail    wait.List
	ended   atomic.Bool
	readers int    // guarded by the group's mu
	woken   uint64 // owned by the group's worker: the visible index at the last wake
}

// viewable reports whether a replica in that state can have readers.
func viewable(s *Status) bool { return s.Role == Follower && s.Leader != 0 && s.Err == nil }

// View returns read access to this replica for consumers, or nil unless it is a healthy follower that knows its leader.
// All readers share one view, and each must call Release. For the first reader, the leader is asked to report commits
// at once from now on.
func (g *Group) View() *View {
	g.mu.Lock()
	v := g.view.Load()
	first := v == nil
	if g.finished || !viewable(&g.status) || !first && v.term != g.status.Term {
		g.mu.Unlock()
		return nil
	}
	if first {
		v = &View{g: g, term: g.status.Term}
		g.view.Store(v)
	}
	v.readers++
	g.mu.Unlock()
	if first {
		g.post(g.announceReaders)
	}
	return v
}

// Release ends one reader's use of the view.
func (v *View) Release() {
	v.g.mu.Lock()
	defer v.g.mu.Unlock()
	if v.readers--; v.readers == 0 {
		v.g.view.CompareAndSwap(v, nil)
	}
}

// Log returns the replica's log, for reading.
func (v *View) Log() *storage.Log { return v.g.log }

// Ended reports whether the leader or the term has changed, or the replica has stopped or is damaged.
func (v *View) Ended() bool { return v.ended.Load() }

// Tail is the list of waiters that are woken when the visible end moves or the view ends.
func (v *View) Tail() *wait.List { return &v.tail }

// First returns the index after the removed and compacted segments, or 0 if the replica could not be opened.
func (g *Group) First() uint64 {
	if g.replica == nil {
		return 0
	}
	return g.replica.First()
}

// updateView runs after the group's status was published. It wakes the readers of a follower if more frames have become
// visible. It ends their view if the term has changed, or the replica is no longer a healthy follower with a leader.
func (g *Group) updateView() {
	v := g.view.Load()
	if v == nil {
		return
	}
	g.mu.Lock()
	ended := !viewable(&g.status) || g.status.Term != v.term
	if ended {
		g.view.CompareAndSwap(v, nil)
	}
	g.mu.Unlock()
	if ended {
		v.ended.Store(true)
		v.tail.End()
	} else if index := g.log.Visible().Index; index > v.woken {
		v.woken = index
		v.tail.Wake(math.MaxUint64)
	}
}

// announceReaders tells the leader at once that this follower has readers, with a heartbeat reply that transmit marks
// with flagReaders.
func (g *Group) announceReaders() {
	if g.active() && g.lead == nil && g.leader != 0 {
		g.transmit(message{kind: kindHeartbeatReply, to: g.leader, term: g.state.Term, index: g.timing.offer}, nil, nil)
	}
}

// readerFlag returns flagReaders for the replies of a follower that has readers.
func (g *Group) readerFlag(k kind) uint8 {
	if (k == kindAppendReply || k == kindHeartbeatReply) && g.view.Load() != nil {
		return flagReaders
	}
	return 0
}

// readFollower is a follower with readers, as its leader knows it.
type readFollower struct {
	id   uint64
	told uint64 // commit index
}

// noticeReaders keeps the leader's list of followers that have readers, from the flag in each reply. tellReaders sends
// those followers every commit at once, so that their readers do not wait for the next heartbeat.
func (g *Group) noticeReaders(m *message) {
	if g.lead == nil || m.kind != kindAppendReply && m.kind != kindHeartbeatReply {
		return
	}
	i := slices.IndexFunc(g.read, func(f readFollower) bool { return f.id == m.from })
	switch has := m.flags&flagReaders != 0; {
	case has && i < 0 && g.lead.follower(m.from) != nil:
		g.read = append(g.read, readFollower{id: m.from})
	case !has && i >= 0:
		g.read = slices.Delete(g.read, i, i+1)
	}
}

// tellReaders makes a leader send each new commit index at once to the followers that serve consumers. Those followers
// would otherwise learn it only from the next append or heartbeat, and their consumers would see messages late.
func (g *Group) tellReaders() {
	if g.lead == nil {
		g.read = nil
	}
	for i := range g.read {
		r := &g.read[i]
		if f := g.lead.follower(r.id); f != nil && min(f.match, g.applied) > r.told {
			r.told = min(f.match, g.applied)
			g.sendHeartbeat(f)
		}
	}
}
