package replica

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// leadership is the state of one term as leader.
type leadership struct {
	term   uint32
	since  uint64 // tick
	writer *writer
	first  uint64 // index of the term's NOOP; 0 until it is written
	fresh  batch  // the proposal being stepped

	leadCalled bool // Lead was called, and Resign has not been called yet
	serving    bool // Lead has returned

	barrier   *barrier // in progress
	reads     uint64   // barriers begun
	confirmed uint64   // the last one that a majority answered

	filesVersion uint32 // announced in heartbeats; 0 = nothing yet
	followers    []follower
	goal         *goal // the Reconfigure in progress, or nil

	stuckIndex, stuckAt uint64 // a commit index, and the tick from which commits count as stuck at it; 0 = none wait
	held, waited        uint64 // the index that a majority holds, and for how many ticks later frames have waited
}

// follower is what a leader knows of a member, including itself.
type follower struct {
	id      uint64
	match   uint64
	copying bool   // it needs a snapshot
	heard   uint64 // tick of its last message
	offer   uint64 // the last offer to go quiet that it accepted
	lag     syncTracker
	catchUp catchUp

	matchAtBeat uint64 // match when heartbeats were last due

	exhausted bool // its disk may not even take a vote
}

func (l *leadership) follower(id uint64) *follower {
	if i := slices.IndexFunc(l.followers, func(f follower) bool { return f.id == id }); i >= 0 {
		return &l.followers[i]
	}
	return nil
}

// established reports whether this leader has committed the first entry of its term. Only then does Raft guarantee that
// its commit index covers everything that earlier leaders committed.
func (g *Group) established() bool { return g.lead.first != 0 && g.applied >= g.lead.first }

// takeOver begins this replica's leadership after it has won an election. A copy of the former leader's files is no
// longer needed, and is cancelled. The Host gets the log only later, in startLeadJob.
func (g *Group) takeOver(term uint32) {
	g.n.leaderChanges.Add(1)
	if g.applied == 0 { // every leader commits an entry
		g.n.firstLeaders.Add(1)
	}
	g.lead = &leadership{term: term, since: g.n.now.Load(), writer: &writer{g: g, term: term}}
	g.files.staged = 0
	g.replica.Hold(0)
	g.cancelJob()
}

// beginTerm writes the empty entry with which a Raft leader begins its term, as a NOOP record. If the write has to
// prepare a segment first, which is slow, a spare worker runs the other groups meanwhile.
func (g *Group) beginTerm(index uint64) error {
	if g.replica.NeedsPreparation(nil) && g.n.startWorker() {
		defer g.n.queue.rejoin()
	}
	g.log.SetTerm(g.lead.term)
	end, err := g.log.AppendMixed(control(protocol.ControlNoop, nil), true)
	if err != nil {
		return err
	}
	if end.Index != index {
		panic(raftPanic(fmt.Sprintf("term %d begins at index %d of the log instead of %d", g.lead.term, end.Index, index)))
	}
	g.lead.first, g.lead.writer.written = index, index
	return nil
}

// proposal is the entry proposed for every frame. Raft copies it.
var proposal pb.Entry

// proposeUnlessGathering proposes the frames that were appended, unless it is better to gather a larger batch. That is
// so while the previous proposal is neither flushed here nor committed: the followers are then most likely flushing
// too, and could not make more frames durable any sooner. Unlike a limit on the appends in flight, this wait does not
// grow with the network's round trip.
func (g *Group) proposeUnlessGathering() {
	l := g.lead
	if l == nil {
		return
	}
	l.writer.gathering.Store(false) // first, so that an append which misses this run starts another
	if g.flushing() {
		g.finishAcks() // they may commit it
	}
	if !g.gathers() || !l.writer.batchCanWait() {
		g.propose()
	}
	g.finishAcks()
	l.writer.gathering.Store(g.gathers())
}

// slowDiskProposals is how many proposals a leader on a slow disk makes during one flush before it gathers. Other
// leaders start the followers' flushes too, and missing one costs more there than a few proposals do.
const slowDiskProposals = 8

// gathers reports whether a small batch of new frames should wait for the flush in progress, so that it is proposed
// together with later ones. On a slow disk the first slowDiskProposals batches of each flush do not wait, because
// missing the followers' next flush would cost more than the extra messages.
func (g *Group) gathers() bool {
	return g.flushing() && (g.proposals >= slowDiskProposals || !g.n.cfg.Disk.Slow())
}

// flushing reports whether the last entry is neither durable here nor committed.
func (g *Group) flushing() bool { return g.durable < g.last && g.applied < g.last }

// propose hands the frames that were appended since the last call to Raft, which sends them to the followers. The
// frames are in the log already, so Raft gets one empty entry for each. The batch stays in lead.fresh during the call,
// so that sendAppend can send it from memory. If Raft refuses the proposal, the leader steps down.
func (g *Group) propose() {
	l := g.lead
	if l == nil {
		return
	}
	if l.fresh = l.writer.takeBatch(); l.fresh.first == 0 {
		return
	}
	g.proposals++
	g.wake()
	g.timing.activeUntil = g.n.now.Load() + activeTicks
	g.creditLive(l.fresh.size)
	entries := slices.Repeat([]*pb.Entry{&proposal}, int(l.fresh.last-l.fresh.first+1))
	if err := g.raft.Step(&pb.Message{Type: pb.MsgProp.Enum(), From: &g.self, Entries: entries}); err != nil {
		g.restart(err)
	} else {
		g.resend = false
		g.ready(nil)
	}
	l.fresh.frames.release()
	l.fresh = batch{}
}

// advanceLeadership does a leader's duties other than proposing. It looks after slow and full followers, gives the log
// to the Host once the term's first entry is committed, and advances barriers and membership changes. Several steps can
// end the leadership, so g.lead is checked after each of them.
func (g *Group) advanceLeadership() {
	l := g.lead
	if l == nil {
		return
	}
	g.updateFollowers()
	blocked := g.advanceSpace()
	if g.lead != l {
		return
	}
	g.advanceCatchUp()
	if g.lead != l || !g.established() {
		return
	}
	leaving := g.leaveIfUnfit()
	if g.lead != l {
		return
	} else if !leaving && !l.leadCalled && g.job == nil {
		g.startLeadJob()
	}
	if l.writer.takeFilesChanged() {
		// Heartbeats announce the new version, which makes the followers copy the changed files.
		l.filesVersion++
		g.wake()
	}
	var next *barrier
	if l.barrier == nil {
		// Take the barrier before looking for a segment boundary, because its caller may have just sealed a segment.
		next = l.writer.takeBarrier()
	}
	g.announceBoundary()
	if next != nil {
		g.beginBarrier(next)
	}
	if g.lead != l {
		return
	}
	if len(g.state.Members.Voters) == 1 {
		// The only voter confirms its own leadership. Raft could wait for the answer of a voter that has been removed
		// since.
		l.confirmed = l.reads
	}
	// A barrier succeeds once a majority has confirmed this leader and the barrier's frames are committed. It fails if
	// followers with full disks block that commit.
	if b := l.barrier; b != nil && l.confirmed >= b.number && g.log.Visible().Index >= b.index {
		l.barrier = nil
		b.finish(nil)
		g.poll() // for the next one
	} else if b != nil && l.confirmed >= b.number && blocked {
		l.barrier = nil
		b.finish(clusterapi.ErrBlocked)
		g.poll()
	}
	g.advanceGoal()
}

// updateFollowers copies each member's progress from Raft, and publishes through the Writer what the Host needs to know
// of it: how far the log is replicated, and whether new messages could commit.
func (g *Group) updateFollowers() {
	l, now := g.lead, g.n.now.Load()
	l.followers = slices.DeleteFunc(l.followers, func(f follower) bool {
		_, member := g.state.Members.find(f.id)
		if !member {
			f.catchUp.reset()
		}
		return !member
	})
	replicated := g.applied
	g.raft.WithProgress(func(id uint64, _ raft.ProgressType, p tracker.Progress) {
		f := l.follower(id)
		if f == nil {
			l.followers = append(l.followers, follower{id: id, heard: now})
			f = &l.followers[len(l.followers)-1]
		}
		f.match, f.copying = p.Match, p.Next < g.first
		f.lag.update(f.match, g.applied, now)
		f.catchUp.next, f.catchUp.probing = p.Next, p.State != tracker.StateReplicate
		// A follower that has stopped for lack of space must not hold back the rewrites that free some. Its disk counts
		// as failing, not as full, if the next frames are larger than the reserve.
		waitsForSpace := !f.lag.inSync && g.n.Unfit(g.nodeOf(id))&(FullDisk|FailingDisk) != 0
		if id != g.self && g.responsive(f) && !waitsForSpace {
			replicated = min(replicated, p.Match)
		}
	})
	// Move the hold before publishing the index, so that a compaction which sees the new index is not held back.
	g.replica.Hold(replicated)
	l.writer.replicated.Store(replicated)
	l.writer.setVoters(g.state.Members.Voters)
	l.writer.refusal.Store(g.refusal())
	l.writer.space.canFinish.Store(g.majorityCanFinish())
	l.writer.replaceable.Store(g.hasFitSuccessor() && g.othersCanCommit())
}

// startLeadJob is the last step of a failover: it gives the log to the Host, which restores the partition's state and
// starts to serve clients. That replays the log, so it runs as a job, and at most maxLeads partitions do it at a time.
// If it fails, this replica steps down and lets the others campaign first.
func (g *Group) startLeadJob() {
	l := g.lead
	l.leadCalled = true
	l.writer.setVoters(g.state.Members.Voters)
	replaceable := len(g.state.Members.Voters) > 1
	g.startJob(func(context.Context) error {
		// The metadata group, which alone has OnCommit, does not queue behind partitions.
		if g.cfg.OnCommit == nil {
			g.n.leading <- struct{}{}
			defer func() { <-g.n.leading }()
		}
		if _, err := l.writer.Committed(); err != nil { // deposed while it waited
			return err
		}
		if g.n.obeys(ruleInstallCheckpoint) {
			if err := g.replica.InstallCheckpoint(); err != nil {
				return err
			}
		}
		// A replica that has lost its checkpoint is given up, unless it is the only voter.
		if err := g.checkRestorable(); err != nil && replaceable {
			g.post(func() { g.markLost(err.Error()) })
			return err
		}
		err := g.cfg.Host.Lead(g.cfg.ID, g.log, l.writer)
		_, corrupt := errors.AsType[*storage.CorruptError](err)
		// The replica is marked as damaged but keeps its vote, because every replica may have the same damage.
		if corrupt || errors.Is(err, clusterapi.ErrCheckpoint) {
			g.MarkDamaged(err)
		}
		return err
	}, func(err error) {
		switch {
		case g.lead != l: // the term ended meanwhile
		case err != nil:
			g.restart(fmt.Errorf("take over in term %d: %w", l.term, err))
			g.timing.passiveUntil = g.n.now.Load() + 2*electionTicks
		default:
			l.serving = true
		}
	})
}

// announceBoundary appends an empty record (a NOOP) if the leader has sealed a segment and no frame has followed.
// Followers learn where a segment ends only from the first frame of the next one, and retention and compaction can take
// the segment only once that frame is committed. It does nothing during another append, whose frame serves the same
// purpose.
func (g *Group) announceBoundary() {
	w := g.lead.writer
	if w.refusing.Load() || !g.replica.AtBoundary() || !w.appendMu.TryLock() {
		return
	}
	var err error
	if g.replica.AtBoundary() {
		_, err = w.appendLocked(control(protocol.ControlNoop, nil), true)
	}
	w.appendMu.Unlock()
	if err != nil {
		g.reportOnce(err)
	}
	g.propose()
}

// beginBarrier starts to confirm with a majority, through Raft's ReadIndex, that this replica still leads.
// advanceLeadership finishes the barrier when they have answered and everything written so far is committed.
func (g *Group) beginBarrier(b *barrier) {
	l := g.lead
	if l == nil {
		b.finish(clusterapi.ErrDeposed)
		return
	}
	g.wake()
	l.reads++
	l.barrier, b.number, b.index = b, l.reads, g.log.Written().Index
	if g.replica.AtBoundary() {
		b.index++ // the append in progress announces the boundary, or else announceBoundary does
	}
	if !g.n.obeys(ruleConfirmBarrier) {
		l.confirmed = b.number
		return
	}
	g.raft.ReadIndex(binary.BigEndian.AppendUint64(nil, b.number))
	g.ready(nil)
}

// stepDown ends the leadership: it closes the Writer and fails the calls that wait for this leader. The cleanup has to
// wait for appends in progress, so finishRetiring does it later.
func (g *Group) stepDown() {
	l := g.lead
	g.lead, g.retiring = nil, l
	l.writer.close()
	l.barrier.finish(clusterapi.ErrDeposed)
	l.goal.finish(clusterapi.ErrNotLeader)
	for i := range l.followers {
		l.followers[i].catchUp.reset()
	}
	g.poll()
}

// finishRetiring cleans up after a leadership has ended, and does nothing while an append or a job is still running. It
// first has the host give back the log. A later call then removes the frames that were never proposed, restarts Raft if
// needed, and handles the messages that were put off meanwhile.
func (g *Group) finishRetiring() {
	l := g.retiring
	if l == nil || g.job != nil || !l.writer.idle() {
		return
	}
	if l.leadCalled {
		g.startResignJob()
		return // a later call continues once the job has ended
	}
	g.retiring = nil
	g.truncateUnproposed()
	if g.raft == nil {
		g.startRaft()
	}
	g.receivePostponed()
}

// startResignJob has the host give back the log of the retiring leadership.
func (g *Group) startResignJob() {
	g.retiring.leadCalled = false
	resign := func(context.Context) error {
		g.cfg.Host.Resign(g.cfg.ID)
		return nil
	}
	g.startJob(resign, func(error) {})
}

// truncateUnproposed removes the frames that this replica wrote as the leader but never gave to Raft. Raft does not
// know of them, and expects the next leader's frames at those indexes. If they cannot be removed, the replica fails.
func (g *Group) truncateUnproposed() {
	if g.failure != nil || g.log.Written().Index <= g.last || !g.n.obeys(ruleCutUnproposed) {
		return
	}
	if err := g.truncate(g.last + 1); err != nil {
		g.fail(errors.Join(errors.New("cannot remove the frames that were not proposed"), err))
	}
}

// receivePostponed handles the messages that arrived while the leadership was retiring.
func (g *Group) receivePostponed() {
	postponed := g.postponed
	g.postponed = nil
	for i := range postponed {
		g.receive(&postponed[i])
		g.n.discard(&postponed[i])
	}
}
