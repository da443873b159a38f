package replica

import (
	"errors"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
)

// A follower with a full disk refuses messages, and so cannot store the control records after them either, such as
// a trim or the first entry of a term. A leader that has no majority without such followers takes no new messages.
// For those that it already has:
//
//  1. It lets the followers store them in their reserve.
//  2. If they do not fit, it steps down. The followers elect one of themselves, which discards the messages.
//  3. If the followers cannot do that, or the messages were acknowledged before their commit, it stays, and barriers
//     end with clusterapi.ErrBlocked.

const (
	blockedTicks = electionTicks     // without progress before a leader concludes that the messages do not fit
	yieldTicks   = 5 * electionTicks // for which it then leaves elections to the others
)

var errUncommittable = errors.New("followers with full disks cannot store the uncommitted messages; giving up leadership")

// leaderSpace is what a leader knows of its followers' disks. Except for the atomic fields, the group's worker owns it.
type leaderSpace struct {
	anyFull   atomic.Bool // a follower's disk is full
	canFinish atomic.Bool // majorityCanFinish
	noLeases  atomic.Bool // the opposite of MajorityCanLease
	needed    atomic.Bool // there is no majority without such followers
	held      uint64      // the index that a majority had at blockedAt-blockedTicks
	blockedAt uint64      // tick from which commits count as blocked; 0 = none wait for a full disk
}

// spaceFlags returns the flags about disk space for an outgoing message of kind k. A leader marks its appends as needed
// when it has no majority without followers whose disks are full, which lets them use their reserve. A follower marks
// its heartbeat replies as exhausted when even its reserve is used up.
func (g *Group) spaceFlags(k kind) uint8 {
	switch {
	case k == kindAppend && g.lead != nil && g.lead.writer.space.needed.Load():
		return flagNeeded
	case k == kindHeartbeatReply && g.n.cfg.Store.Exhausted():
		return flagExhausted
	}
	return 0
}

// noticeSpace acts on the flags about disk space in a received message. A follower learns from each append whether it
// may use its disk's reserve for it. A leader learns from a heartbeat reply whether that follower's reserve is used up,
// in which case it could not store a vote.
func (g *Group) noticeSpace(m *message) {
	switch {
	case m.kind == kindAppend:
		g.replica.SetNeeded(m.flags&flagNeeded != 0)
	case m.kind == kindHeartbeatReply && g.lead != nil:
		if f := g.lead.follower(m.from); f != nil {
			f.exhausted = m.flags&flagExhausted != 0
		}
	}
}

// advanceSpace keeps a leader from waiting forever for followers whose disks are full, by the steps at the top of this
// file. It counts the followers with and without space, and publishes the result through the Writer. It reports whether
// commits are blocked (step 3).
func (g *Group) advanceSpace() (blocked bool) {
	l, now := g.lead, g.n.now.Load()
	// Of these voters, spacious ones have free space, electors can still store a vote, and canLease ones have room for
	// the records that lease jobs.
	var full, spacious, electors, canLease int // other voters that answer
	s, anyFull := &l.writer.space, false
	for i := range l.followers {
		f := &l.followers[i]
		if f.id == g.self || !g.responsive(f) {
			continue
		}
		unfit := g.n.Unfit(g.nodeOf(f.id))
		isFull := unfit&FullDisk != 0
		anyFull = anyFull || isFull
		if !g.votes(f.id) {
			continue
		}
		if isFull {
			full++
		} else {
			spacious++
		}
		if !f.exhausted {
			electors++
		}
		if unfit&noRoomToLease == 0 {
			canLease++
		}
	}
	majority := len(g.state.Members.Voters)/2 + 1
	s.anyFull.Store(anyFull)
	// A group with cfg.Reserve may always use the followers' reserve, so full disks do not hold it up.
	needed := full > 0 && 1+spacious < majority && !g.cfg.Reserve
	s.needed.Store(needed)
	s.noLeases.Store(needed && 1+canLease < majority)
	if !needed || g.applied == g.last {
		s.blockedAt = 0
		return false
	}
	// Reset the count of giveWayIfStuck, or that would end the leadership just when the followers have room again.
	l.waited = 0
	switch held := g.heldByMajority(); {
	case s.blockedAt == 0 || held != s.held: // the wait begins, or begins again after progress
		s.blockedAt, s.held = now+blockedTicks, held
	case now < s.blockedAt: // the followers may still store the messages in their reserve
	// Step 2: the followers can elect a leader, and no uncommitted message was acknowledged.
	case electors >= majority && !l.writer.acksAhead():
		g.restart(errUncommittable)
		g.timing.passiveUntil = now + yieldTicks
	default:
		return true
	}
	return false
}

// acksAhead reports whether the host acknowledges messages before their commit, as it does for a topic with replica_ack
// = leader. Such a leader must not step down merely to discard uncommitted messages.
func (w *writer) acksAhead() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.earlyAcks.onFlush != nil
}

// The partition finds these abilities by type assertion.
var _ clusterapi.ReplicaWriter = (*writer)(nil)

// FollowerFull implements clusterapi.ReplicaWriter. It reports whether any follower that answers has a full disk.
func (w *writer) FollowerFull() bool { return w.space.anyFull.Load() }

// NeedsFullFollowers implements clusterapi.ReplicaWriter. It reports whether this leader has no majority without
// followers whose disks are full.
func (w *writer) NeedsFullFollowers() bool { return w.space.needed.Load() }

// MajorityCanLease implements clusterapi.ReplicaWriter. It reports whether a majority has the disk space to record new
// leases of jobs. It is false only if commits need full followers, and those keep the rest of their reserve for
// deletions.
func (w *writer) MajorityCanLease() bool { return !w.space.noLeases.Load() }

// majorityCanFinish reports whether a reachable majority of the voters has space for the records that finish running
// jobs. On a full disk, those may use the upper half of the reserve.
func (g *Group) majorityCanFinish() bool {
	voters, able := g.state.Members.Voters, 0
	for _, r := range voters {
		unfit := g.n.Unfit(r.Node)
		hasRoom := unfit&FullDisk == 0 || unfit&roomToFinish != 0
		if hasRoom && g.n.reachable(r.Node) {
			able++
		}
	}
	return able > len(voters)/2
}

// AdmitFinishing implements clusterapi.ReplicaWriter. It returns why the messages that finish a running job cannot be
// appended now, or nil. Unlike ordinary messages they may use part of the reserve of a full disk, so they are admitted
// as long as a majority has that room. A leader that acknowledges before the commit makes no such exception.
func (w *writer) AdmitFinishing() error {
	refusal := w.refusal.Load()
	switch {
	case w.acksAhead() && refusal != nil:
	// This leader has more space than its followers, and could not step down to discard what they cannot store. The
	// host soon stops acknowledging ahead.
	case w.space.canFinish.Load():
		refusal = nil
	case refusal == nil:
		refusal = &errReplicasFull
	}
	return w.admit(refusal)
}
