package replica

import (
	"math"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// Times, in ticks.
const (
	behindTicks = 3 * electionTicks // a connected follower that stays behind for so long is catching up
	permitTicks = 2 * electionTicks // a piece that is not acknowledged by then counts as lost
	stuckTicks  = electionTicks     // without a commit for so long, every voter is needed
)

// catchUp is a leader's state for a follower that lacks committed frames. Such a follower gets one piece for each
// permit from its node's sendBudget. Frames that are not committed yet, and frames for a follower that commits depend
// on, need none.
type catchUp struct {
	next    uint64 // Raft's next index to send
	probing bool   // Raft sends one piece at a time

	on       bool   // it is catching up
	limited  bool   // and needs permits
	lateAt   uint64 // tick at which it will have been behind for behindTicks; 0 = it is not behind
	from, to uint64 // the indexes that granted permits cover
	permits  []*permit
	budget   *sendBudget // set with the first permit
}

// sendable returns the last index that may be sent to a follower in an append that starts at first, or less than first
// if nothing may. Only committed frames for a follower that is catching up are limited, to the range that its granted
// permits cover. Everything else gives math.MaxUint64.
func (g *Group) sendable(f *follower, first uint64) uint64 {
	switch {
	case f == nil || !f.catchUp.limited || first > g.applied:
		return math.MaxUint64
	case first < f.catchUp.from:
		return 0
	}
	return f.catchUp.to
}

// sendableFrom is like sendable, for Raft's request for entries, which does not name the follower. It looks for the
// followers whose next index is first, and returns the highest limit among them. sendAppend checks the actual follower
// again.
func (g *Group) sendableFrom(first uint64) (last uint64) {
	l := g.lead
	if l == nil || first > g.applied || !slices.ContainsFunc(l.followers, func(f follower) bool { return f.catchUp.limited }) {
		return math.MaxUint64
	}
	found := false
	g.raft.WithProgress(func(id uint64, _ raft.ProgressType, p tracker.Progress) {
		if id != g.self && p.Next == first {
			found, last = true, max(last, g.sendable(l.follower(id), first))
		}
	})
	if !found {
		return math.MaxUint64
	}
	return last
}

// creditLive is called for each new append of size bytes. A follower that is catching up does not get those frames now,
// so its backlog grows. Its budget is credited with the same size, or a publishing rate above the copy rate would keep
// it behind forever.
func (g *Group) creditLive(size int64) {
	for i := range g.lead.followers {
		if c := &g.lead.followers[i].catchUp; c.limited && len(c.permits) > 0 && c.to != math.MaxUint64 {
			c.budget.credit(size)
		}
	}
}

// advanceCatchUp limits the rate at which followers that are far behind get old frames. It decides which followers need
// permits, requests the permits, and sends what they allow. A follower is not limited while commits depend on it, or
// while it is the target of a transfer. Call it after updateFollowers.
func (g *Group) advanceCatchUp() {
	l, now := g.lead, g.n.now.Load()
	// The metadata group, which alone has OnCommit, is never limited, because every other replica of a node waits for it.
	if g.cfg.OnCommit != nil {
		return
	}
	// stuckAt is the tick from which commits count as stuck, because frames wait and none has been committed. Every
	// voter is needed then.
	if g.applied == g.last || g.applied != l.stuckIndex {
		l.stuckIndex, l.stuckAt = g.applied, 0
	} else if l.stuckAt == 0 {
		l.stuckAt = now + stuckTicks
	}
	current := 0 // voters that can acknowledge the next frame
	for i := range l.followers {
		f := &l.followers[i]
		c := &f.catchUp
		behind := c.next <= g.applied
		if !behind {
			c.lateAt = 0
		} else if c.lateAt == 0 {
			c.lateAt = now + behindTicks
		}
		// A follower is catching up (on) while Raft probes it, or once it has been behind until the tick lateAt. It
		// then stays so until it has all committed frames.
		c.on = f.id != g.self && (c.probing || behind && (c.on || now >= c.lateAt))
		if g.votes(f.id) && (f.id == g.self || g.responsive(f) && !(c.on && behind)) {
			current++
		}
	}
	needVoters := current <= len(g.state.Members.Voters)/2 || l.stuckAt != 0 && now >= l.stuckAt
	for i := 0; g.lead == l && i < len(l.followers); i++ {
		f := &l.followers[i]
		c := &f.catchUp
		wasLimited := c.limited
		c.limited = c.on && !(needVoters && g.votes(f.id)) && (g.transfer == nil || g.transfer.to.ID != f.id)
		limitLifted := wasLimited && c.on && !c.limited
		granted := g.advancePermits(f)
		if (granted || limitLifted) && g.responsive(f) {
			// A made-up heartbeat response makes Raft send the next piece. An empty append would be useless; see sendAppend.
			g.resend = false
			g.step(&pb.Message{Type: pb.MsgHeartbeatResp.Enum(), From: new(f.id)}, nil)
			g.poll()
		}
	}
}

// votes reports whether the replica with this ID is a voter of the group, and not a learner or a stranger.
func (g *Group) votes(id uint64) bool {
	for _, r := range g.state.Members.Voters {
		if r.ID == id {
			return true
		}
	}
	return false
}

// advancePermits releases the permits whose pieces a follower has acknowledged, and requests a permit for the next
// piece. Only the newest permit can still be waiting for its grant. It reports whether that one has just been granted,
// so that the caller sends its piece.
func (g *Group) advancePermits(f *follower) (granted bool) {
	c, now := &f.catchUp, g.n.now.Load()
	done := 0
	for ; done < len(c.permits) && c.permits[done].last <= f.match; done++ {
		if p := c.permits[done]; p.expires != 0 {
			c.budget.acknowledged(p)
		}
	}
	c.release(done)
	if n := len(c.permits); n > 0 {
		oldest, newest := c.permits[0], c.permits[n-1]
		switch {
		// Drop all permits if their pieces were lost or refused: the follower is silent, Raft probes before them, or the
		// oldest has expired.
		case !g.responsive(f) || c.next < oldest.first && c.probing || oldest.expires != 0 && now >= oldest.expires:
			c.reset()
		// The newest permit was granted earlier, so the next one can be requested below.
		case newest.expires != 0:
		// The newest permit is no longer needed.
		case !c.limited || c.next > newest.last:
			c.budget.release(c.permits[n-1:])
			c.permits = c.permits[:n-1]
		case c.budget.granted(newest):
			newest.expires, c.from, c.to = now+permitTicks, oldest.first, newest.last
			newest.sentAt = time.Now()
			// The permit reaches where the log ended at its request. Later frames are new traffic, which is not limited.
			if newest.last >= newest.end {
				c.to = math.MaxUint64
			}
			return true
		default: // it still waits
			return false
		}
	}
	if len(c.permits) == 0 {
		c.from, c.to = 0, 0
	}
	// Request a permit if a limited follower answers and needs committed frames that the log has and no permit covers.
	if c.limited && c.next > c.to && c.next <= g.applied && c.next >= g.first && g.responsive(f) {
		p := &permit{group: g, first: c.next, end: g.last}
		p.last, p.size = g.replica.Estimate(c.next, permitBytes)
		p.last = min(p.last, g.last)
		c.budget, c.permits = g.n.budget(g.nodeOf(f.id)), append(c.permits, p)
		c.budget.request(p)
	}
	return false
}

// release ends the oldest n permits.
func (c *catchUp) release(n int) {
	if n > 0 {
		c.budget.release(c.permits[:n])
		c.permits = slices.Delete(c.permits, 0, n)
	}
}

// reset ends all permits.
func (c *catchUp) reset() {
	c.release(len(c.permits))
	c.from, c.to = 0, 0
}
