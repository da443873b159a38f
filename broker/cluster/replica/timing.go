package replica

import "slices"

// Times, in ticks.
const (
	electionTicks = 10

	heartbeatTicks = 3

	// slowTicks stretches Raft's clock while the transport sees the leader, or a leader's majority. A failed node is
	// noticed by the transport, so Raft's timeout only has to catch a group that is stuck, and must not fire for one
	// that is merely waiting for a busy disk or processor.
	slowTicks = 10

	// When a node fails, idlePerTick of the idle groups that it led campaign at once. The others wait graceTicks, in
	// case it was only slow, and then follow at that rate. Thousands of elections at a time would delay the groups
	// that are in use, and could make the next node look dead.
	idlePerTick = 64
	graceTicks  = 5
	activeTicks = 30 // a group counts as in use for so long after an append

	idleTicks   = 3   // without work before a leader offers to go quiet
	quietTicks  = 100 // between the heartbeats of a quiet group
	silentTicks = 50  // a follower that says nothing for so long is not counted on

	// A leader that makes no progress for stalledTicks gives up. That leaves time for an election and for its clients to
	// follow within five election timeouts.
	stalledTicks = 35
	gaveWayTicks = 600 // for so long its node then reports it, and takes no leaders from balancing
)

// timing holds a group's timers. Times are in ticks of the node.
//
// A node can have thousands of idle groups, whose heartbeats would keep it busy. So an idle leader offers its followers
// to go quiet, and the group is quiet once they accept. A quiet group has no Raft ticks and sends only a rare
// heartbeat.
type timing struct {
	ticks       uint64 // handled while awake
	idle        int    // consecutive ticks in which the leader had nothing to do
	quiet       bool
	offers      uint64 // how many offers to go quiet it has made
	offer       uint64 // leader: number of its current offer to go quiet. Follower: the one it accepts. 0 = none
	heard       uint64 // tick of the leader's last message
	beatAt      uint64 // of the next heartbeat
	activeUntil uint64 // the group counts as in use until this tick

	votedFor uint64 // in an election that has no winner yet
	resigned uint32 // the last term whose leader has said that it no longer leads
	attempts int    // own elections in a row that found no leader

	campaignAt, campaignUntil uint64  // without a leader, campaign every other tick in this period
	passiveUntil              uint64  // do not campaign before
	preVote                   message // the last one that Raft may have ignored because it had a leader
	preVoteAt                 uint64

	handOverAt uint64 // because of damage, not before
	leaveAt    uint64 // handing over because the node is unfit, not before
	cleanUpAt  uint64 // removing the copies that were set aside, not before
	reportAt   uint64
}

// wake takes the group out of the quiet state, or restarts the wait for it. Quiet followers had no reason to send
// anything, so a leader counts them as just heard.
func (g *Group) wake() {
	t := &g.timing
	if t.quiet && g.lead != nil {
		for i := range g.lead.followers {
			g.lead.followers[i].heard = g.n.now.Load()
		}
	}
	t.quiet, t.idle, t.offer = false, 0, 0
}

// hasQuorum reports whether a majority of the voters in m is reachable.
func (g *Group) hasQuorum(m membership) bool { return g.reachableVoters(m) > len(m.Voters)/2 }

func (g *Group) reachableVoters(m membership) (n int) {
	for _, r := range m.Voters {
		if g.n.reachable(r.Node) {
			n++
		}
	}
	return n
}

// responsive reports whether a follower's node is reachable and the replica on it answers.
func (g *Group) responsive(f *follower) bool {
	return g.n.reachable(g.nodeOf(f.id)) && (g.timing.quiet || g.n.now.Load() < f.heard+silentTicks)
}

// tick advances the group's timers. A quiet leader only sends its rare heartbeat, and a quiet follower wakes if it has
// missed three of them. Any other replica advances Raft's clock at the rate of ticksPerRaftTick, and sends the
// heartbeats or starts the campaign that is due.
func (g *Group) tick() {
	g.noteStall()
	if !g.active() {
		return
	}
	t, now := &g.timing, g.n.now.Load()
	// A quiet group gets only one tick in quietTicks, so both kinds check for damage about equally often.
	if t.quiet {
		g.checkDamage()
	}
	switch {
	case t.quiet && g.lead != nil:
		g.sendHeartbeats()
		return
	case t.quiet:
		if now > t.heard+3*quietTicks {
			g.wake()
		}
		return
	}
	if t.ticks++; t.ticks%quietTicks == 1 {
		g.checkDamage()
	}
	if g.lead != nil {
		g.tickLeader()
		if g.lead == nil {
			return
		}
	}
	if pace := g.ticksPerRaftTick(); pace != 0 && t.ticks%pace == 0 {
		g.resend = true // a tick may probe a follower with an empty append; see sendAppend
		g.raft.Tick()
		g.ready(nil)
	} else if g.lead != nil && now >= t.beatAt {
		g.sendHeartbeats()
	}
	if now >= t.campaignAt && now < t.campaignUntil {
		g.campaign()
	}
}

// ticksPerRaftTick returns how many of the node's ticks make one tick of Raft, or 0 to stop Raft's clock. The transport
// detects failed nodes, so Raft's timeouts run at full speed only for a leader without a majority and for a replica
// without a leader. The latter backs off after each failed election.
func (g *Group) ticksPerRaftTick() uint64 {
	t, now := &g.timing, g.n.now.Load()
	switch voters := g.state.Members.Voters; {
	case g.lead != nil && !g.hasQuorum(g.state.Members): // so that Raft soon makes it step down
		return 1
	// Stop Raft's clock while this replica must not campaign, has scheduled its own campaign, or waits for its disk.
	case now < t.passiveUntil, now < t.campaignUntil, g.lead == nil && len(g.gated) > 0:
		return 0
	case g.leader != 0:
		return slowTicks
	case t.votedFor != 0 && t.votedFor != g.self && g.n.reachable(g.nodeOf(t.votedFor)):
		return slowTicks // the candidate tries again if it has to
	case g.state.Term == 1 && len(voters) > 0 && voters[0].ID != g.self && g.n.reachable(voters[0].Node):
		return slowTicks // the first voter may not have created the group yet
	}
	return 1 << min(max(t.attempts-1, 0), 3)
}

// tickLeader does a leader's work for one tick: it gives up if it is stuck, lets followers begin to mirror its files
// shortly after the takeover, and offers to go quiet after idleTicks without work.
func (g *Group) tickLeader() {
	l, t, now := g.lead, &g.timing, g.n.now.Load()
	g.giveWayIfStuck()
	if g.lead != l {
		return
	}
	// Let the followers mirror the files only a while after the takeover, because a failover has more urgent work.
	if l.serving && l.filesVersion == 0 && now >= l.since+idleTicks {
		l.filesVersion = 1
	}
	// After idleTicks without work, make a new offer to go quiet.
	if !g.leaderIsIdle() {
		t.idle, t.offer = 0, 0
	} else if t.idle++; t.idle == idleTicks {
		t.offers++
		t.offer = t.offers
	}
	g.quietIfAccepted()
}

// leaderIsIdle reports whether a leader has nothing to do, so that the group may go quiet.
func (g *Group) leaderIsIdle() bool {
	l := g.lead
	starting := !l.serving || l.filesVersion == 0
	if starting {
		return false
	}
	taskPending := l.barrier != nil || l.goal != nil || g.transfer != nil || len(g.gated) > 0
	if taskPending {
		return false
	}
	writing := l.writer.busySince.Load() != 0 || g.applied != g.last
	if writing {
		return false
	}
	if !g.hasQuorum(g.state.Members) || g.replica.AtBoundary() || g.shouldLeave() {
		return false
	}
	canCatchUp := func(f follower) bool { return g.n.reachable(g.nodeOf(f.id)) && f.match != g.last }
	return !slices.ContainsFunc(l.followers, canCatchUp)
}

// quietIfAccepted makes an idle leader quiet, which stops its regular ticks and heartbeats, once every reachable
// follower has accepted its current offer to go quiet. A follower that had not would take the silence for a failure.
func (g *Group) quietIfAccepted() {
	t := &g.timing
	t.quiet = t.offer != 0 && !slices.ContainsFunc(g.lead.followers, func(f follower) bool {
		return f.id != g.self && g.n.reachable(g.nodeOf(f.id)) && f.offer != t.offer
	})
}

// updateTimers learns from a message before Raft handles it. A leader notes that the follower is alive, and whether it
// accepts the offer to go quiet. A follower notes that its leader is alive or has stopped leading, and accepts the
// leader's offer if it has committed everything.
func (g *Group) updateTimers(m *message) {
	t, now := &g.timing, g.n.now.Load()
	// This replica leads.
	if l := g.lead; l != nil {
		f := l.follower(m.from)
		if f == nil {
			return
		}
		f.heard = now
		if m.kind == kindHeartbeatReply && m.term == l.term && m.index == t.offer {
			f.offer = m.index
			g.quietIfAccepted()
		} else if m.kind != kindHeartbeatReply || t.quiet {
			g.wake()
		}
		if m.kind == kindHello {
			g.sendHeartbeat(f)
		}
		return
	}
	// This replica does not lead.
	switch {
	// A message from an earlier term is ignored.
	case m.term < g.state.Term && m.kind != kindHello:
	case m.kind == kindHello || m.kind == kindPreVote:
		// A leader that says hello or asks for a pre-vote no longer leads.
		if m.from == g.leader && m.term >= g.state.Term {
			if m.kind == kindHello {
				// checkLeader then disregards this term's leader, whose last messages may still arrive.
				t.resigned = g.state.Term
			}
			g.leaderLost(m.kind == kindHello)
		} else if m.kind == kindHello {
			g.campaignIfFirst()
		} else if g.leader != 0 {
			// Another replica has lost the leader, and this one may be about to. Keep the request, so that leaderLost can
			// answer it.
			t.preVote, t.preVoteAt = *m, now
			t.preVote.body = nil
		}
	case m.kind == kindHeartbeat || m.kind == kindAppend || m.kind == kindSnapshot:
		g.wake()
		t.heard = now
		if m.count != 0 && m.kind == kindAppend {
			t.activeUntil = now + activeTicks // a group that is in use does not wait for its turn at a failover
		}
		fromLeader := m.from == g.leader && m.term == g.state.Term
		upToDate := m.commit == g.last && len(g.gated) == 0
		if m.kind == kindHeartbeat && fromLeader && upToDate && g.n.reachable(m.node) { // m.index is the offer to go quiet
			t.offer, t.quiet = m.index, m.index != 0
		}
		// A heartbeat's count is the version of the leader's files, which advanceFiles then copies.
		if m.kind == kindHeartbeat && m.count != 0 {
			g.files.announced = filesVersion{m.term, m.count}
		}
	}
}

// sendHeartbeat sends one follower a heartbeat outside Raft's schedule. The reply makes Raft send what it lacks.
func (g *Group) sendHeartbeat(f *follower) {
	g.transmit(message{kind: kindHeartbeat, to: f.id, term: g.lead.term, commit: min(f.match, g.applied), index: g.timing.offer, count: g.lead.filesVersion}, nil, nil)
}

// sendHeartbeats sends a heartbeat to each reachable follower, and schedules the next ones. While the group is busy, it
// skips followers that have acknowledged new frames since the last heartbeats, because the appends already show them
// that the leader is alive.
func (g *Group) sendHeartbeats() {
	g.timing.beatAt = g.n.now.Load() + heartbeatTicks
	for i := range g.lead.followers {
		f := &g.lead.followers[i]
		busy := g.timing.idle == 0 && f.match > f.matchAtBeat
		f.matchAtBeat = f.match
		if !busy && f.id != g.self && g.n.reachable(g.nodeOf(f.id)) {
			g.sendHeartbeat(f)
		}
	}
}
