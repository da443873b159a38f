package replica

import "slices"

// Under load nearly every run has only appends, acknowledgements and flushes to handle. Such a run takes the fast path,
// which steps Raft as usual, but leaves the leader's other duties and most of the status to the next tick.

// steady reports whether a partition's group only replicates under a known leader, with no election, job, barrier,
// membership change, transfer or lagging follower. That is the first condition for the fast path. A steady group is not
// quiet, so the next tick does whatever the fast path skips.
func (g *Group) steady() bool {
	// Only the metadata group has OnCommit.
	if !g.active() || g.leader == 0 || g.timing.quiet || g.cfg.OnCommit != nil || g.job != nil || len(g.changes) > 0 {
		return false
	}
	l := g.lead
	if l == nil {
		return true
	}
	if !l.serving || l.barrier != nil || l.goal != nil || g.transfer != nil || len(g.read) > 0 || l.writer.refusing.Load() {
		return false
	}
	return !slices.ContainsFunc(l.followers, func(f follower) bool { return f.catchUp.on || !f.lag.inSync })
}

// onlyReplicates reports whether the input has nothing but plain appends and acknowledgements of the current term, and
// the host has asked for nothing else. That is the second condition for the fast path.
func (g *Group) onlyReplicates(in *mail) bool {
	if in.events != eventPoll || len(in.calls)+len(in.peers) > 0 {
		return false
	}
	for i := range in.messages {
		m := &in.messages[i]
		if m.term != g.state.Term || m.flags != 0 || m.kind != kindAppend && m.kind != kindAppendReply {
			return false
		}
	}
	return g.lead == nil || !g.lead.writer.hasRequests() && !g.replica.AtBoundary()
}

// hasRequests reports whether the host has asked for a barrier or announced new files.
func (w *writer) hasRequests() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.barrier != nil || w.filesChanged
}

// position is an index of a term.
type position struct {
	term  uint32
	index uint64
}

// redundantAcks returns the term and index up to which further acknowledgements change nothing, because a majority has
// already sent them. deliver does not run the group for those, which saves work under load. It returns the zero value
// unless this replica is a steady leader.
func (g *Group) redundantAcks() position {
	if g.lead == nil || !g.steady() {
		return position{}
	}
	return position{g.lead.term, g.applied}
}

// acknowledges reports whether m is a plain acknowledgement in that term.
func (m *message) acknowledges(term uint32) bool {
	return m.kind == kindAppendReply && m.flags == 0 && m.term == term
}

// publishMatch records in a leader's Status that the member with this ID holds the frames up to index. It keeps the
// status current where the full publish is skipped. The caller holds mu.
func (g *Group) publishMatch(id, index uint64) {
	for i := range g.status.Members {
		if m := &g.status.Members[i]; m.ID == id {
			m.Match = max(m.Match, index)
		}
	}
}

// publishIndexes updates the group's Status after a run that took the fast path. Only indexes can have changed in such
// a run, so it copies just the commit index, the last index and the members' acknowledgements, instead of building the
// whole status.
func (g *Group) publishIndexes(in *mail) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.status.Commit, g.status.Last = g.applied, g.last
	if g.lead == nil {
		return
	}
	g.publishMatch(g.self, min(g.durable, g.last))
	for i := range in.messages {
		if m := &in.messages[i]; m.acknowledges(g.lead.term) {
			g.publishMatch(m.from, m.index)
		}
	}
}
