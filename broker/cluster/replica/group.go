package replica

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"sync"
	"sync/atomic"

	"go.etcd.io/raft/v3"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// Group is this node's replica of one Raft group. It connects the Raft state machine, which does no I/O, to the
// partition's log, to the other nodes and to the Host that serves the partition.
//
// A failover takes these steps: Node.PeerChanged reports the leader's node as down, checkLeader gives up on that
// leader, leaderLost schedules a campaign, observe sees the election won, and startLeadJob gives the log to the Host
// once the first entry of the new term is committed.
//
// Ownership: its exported methods are safe for concurrent use.
type Group struct {
	// immutable
	n       *Node
	cfg     GroupConfig
	self    uint64
	replica *storage.Replica // nil if it was damaged at the start
	log     *storage.Log
	stopped chan struct{}

	asleep     atomic.Bool // quiet or failed, so the ticker skips most of its ticks
	applicable atomic.Uint64
	view       atomic.Pointer[View] // written under mu; nil = the replica has no readers
	next       *Group               // guarded by the run queue

	examining   sync.Mutex // held while a check reads the log, and while the log is being closed
	archive     archiveCopy
	tryStopOnce sync.Once
	closeOnce   sync.Once
	closeErr    error

	mu        sync.Mutex // never held across I/O
	mail      mail
	scheduled bool // queued or running
	finished  bool
	redundant position // see redundantAcks
	status    Status
	published *writer // the leader's writer, for resignWithoutWorker; nil unless another voter could take over

	// Everything below belongs to the worker that runs the group.

	spare []message // the previous mailbox, for reuse

	raft      *raft.RawNode // nil while the group restarts, and after it failed
	role      raft.StateType
	leader    uint64 // replica id; 0 = none known
	first     uint64 // Raft's first index
	last      uint64 // Raft's last index; on a leader the log can be longer
	applied   uint64 // commit index that Raft was told is applied
	durable   uint64 // the log's durable index at the last run
	proposals int    // made since durable last changed
	gated     []gate // messages that wait for a flush, oldest first
	resend    bool   // empty appends are needed to find out what a follower lacks
	acked     bool   // acknowledgements were stepped since the last Ready
	// nonMember is the last sender that this replica's membership lacks, such as the leader of a group that it is
	// joining. It is kept so that replies can be addressed.
	nonMember meta.Replica

	state      savedState // as last appended to the state log
	voteIndex  uint64     // of the record that holds the current term and vote
	startIndex uint64     // of the record that Start saved, if any
	saveIndex  uint64     // of the record that holds saveCommit
	saveCommit uint64     // commit index on its way to Applicable
	changes    []membership

	lead      *leadership // nil unless this replica leads
	retiring  *leadership // a leadership that has ended; no message is stepped until it is cleaned up
	postponed []message   // the messages received during that cleanup
	transfer  *transfer
	read      []readFollower

	job      context.CancelFunc // cancels the running job; nil = none runs
	files    fileState
	timing   timing
	damage   error // unreadable frames in a replica that still takes part
	marked   bool  // damage was reported through recordDamage, so it stays although the log knows of none
	failure  error // why the replica takes no part
	stopping bool
}

// Log returns the replica's log, or nil if it could not be opened. Only the host may change it, between Lead and
// Resign; SetOptions is allowed at any time.
func (g *Group) Log() *storage.Log { return g.log }

// Applicable returns the index up to which frames are committed and durable here, in a group with OnCommit. It never
// decreases, even over a restart.
func (g *Group) Applicable() uint64 { return g.applicable.Load() }

// run takes everything from the mailbox, handles it, and publishes the resulting status. At the end it queues the group
// again if more input has arrived, or finishes the group if it is stopping and has no work left.
func (g *Group) run() {
	g.mu.Lock()
	in := g.mail
	g.mail = mail{messages: g.spare}
	g.mu.Unlock()

	g.stopping = g.stopping || in.events&eventStop != 0
	if g.replica != nil {
		g.first = g.replica.First()
	}
	for _, f := range in.calls {
		g.guard(f)
	}
	fastPath := false
	g.guard(func() { fastPath = g.handle(&in) })
	for i := range in.messages {
		g.n.discard(&in.messages[i])
	}
	// The slice is reused for the next mailbox, except by an idle (quiet) group, of which there may be thousands.
	g.spare = in.messages[:0]
	if g.timing.quiet {
		g.spare = nil
	}
	fastPath = fastPath && g.steady()
	if fastPath {
		g.publishIndexes(&in)
	} else {
		g.publish()
	}
	g.updateView()

	g.mu.Lock()
	defer g.mu.Unlock()
	// redundant lets deliver take acknowledgements of committed frames without scheduling another run.
	g.scheduled, g.redundant = false, g.redundantAcks()
	switch {
	case g.stopping && g.raft == nil && g.retiring == nil && g.job == nil && len(g.mail.calls) == 0:
		g.finished = true
		for i := range g.mail.messages {
			g.n.discard(&g.mail.messages[i])
		}
		close(g.stopped)
	case g.mail.events != 0:
		g.signalLocked(0)
	}
}

// guard runs f and recovers from a panic of Raft. Raft panics when one of its invariants is broken, for example by a
// log that has lost entries. Only this replica then stops, and the node's other replicas continue.
func (g *Group) guard(f func()) {
	defer func() {
		switch p := recover().(type) {
		case nil:
		case raftPanic:
			g.markLost(string(p))
			g.poll()
		default:
			panic(p)
		}
	}()
	f()
}

// handle gives one run's input to Raft, and then advances each activity of the group as far as it can go. It reports
// whether the run took the fast path (see fast_path.go), which skips the leader's occasional duties.
func (g *Group) handle(in *mail) (fastPath bool) {
	fastPath = g.steady() && g.onlyReplicates(in)
	membersIndex := g.state.Members.Index
	g.checkSuspended()
	// Stop if the log has failed or a stop was requested.
	if g.raft != nil {
		if _, err := g.log.State(); errors.Is(err, fs.ErrNotExist) {
			g.markLost(err.Error())
		} else if err != nil {
			g.fail(err)
		} else if g.stopping {
			g.endTerm()
			g.saveCommitIndex()
			g.halt()
			g.cancelJob()
		}
	}
	// Handle the input.
	for _, node := range in.peers {
		g.noticePeer(node)
	}
	if in.events&eventUnfit != 0 {
		g.noticeUnfit()
	}
	g.noteFlush()
	for i := range in.messages {
		g.receive(&in.messages[i])
	}
	// Advance the group's activities.
	g.finishRetiring()
	g.checkLeader()
	g.openGates()
	g.proposeUnlessGathering()
	if in.events&eventTick != 0 {
		g.tick()
	}
	fastPath = fastPath && g.steady() && g.state.Members.Index == membersIndex
	if !fastPath {
		g.advanceLeadership()
		g.advanceTransfer()
	}
	if g.openGates() { // a message that was gated during this run may need no further flush
		g.finishAcks()
		g.poll()
	}
	g.reportFlush()
	g.tellReaders()
	g.advanceFiles()
	g.advanceRebuild()
	g.advanceApplicable()
	// The node's ticker skips most ticks of a group that is asleep, and all groups at once if the count says that all
	// are.
	asleep := !g.stopping && (g.timing.quiet || g.failure != nil)
	switch was := g.asleep.Swap(asleep); {
	case asleep && !was:
		g.n.asleep.Add(1)
	case was && !asleep:
		g.n.asleep.Add(-1)
	}
	return fastPath
}

// active reports whether Raft can take messages now. It cannot after a failure, during a restart, or while an ended
// leadership is still being cleaned up.
func (g *Group) active() bool { return g.raft != nil && g.retiring == nil }

// halt stops Raft and discards its state in memory, including the messages that waited for a flush. A leader steps down
// first and tells the other members, so that they elect a successor without waiting for a timeout. The caller decides
// whether Raft is started again.
func (g *Group) halt() {
	if g.lead != nil {
		g.stepDown()
		g.sayHello()
	}
	g.raft, g.role, g.leader, g.gated = nil, raft.StateFollower, 0, nil
	g.wake()
}

// restart discards Raft's volatile state and continues as a follower from what is on disk. It is how a replica recovers
// from a failed write, and how a leader gives up its term. err, if not nil, is reported as the cause.
//
// A running copy of the leader's files is not cancelled: on a full disk every append fails, and only that copy frees
// space.
func (g *Group) restart(err error) {
	if err != nil {
		g.reportOnce(err)
		g.n.noteRefusal(err)
	}
	g.halt()
	if g.retiring == nil {
		g.startRaft()
	}
}

// fail takes the replica out of its group until it is started again, and reports err as the cause. If the disk refused
// a write, the node also becomes unfit to lead. If only a restart of the process can help, it tells Config.OnFail.
func (g *Group) fail(err error) {
	g.failure = err
	g.n.noteRefusal(err)
	g.n.report(fmt.Errorf("replica: %s: %w", g.cfg.Dir, err))
	if needsRestart(err) {
		g.n.cfg.OnFail(fmt.Errorf("replica %s: %w", g.cfg.Dir, err))
	}
	g.halt()
	g.cancelJob()
}

// needsRestart reports whether a restart is the remedy for a replica's failure. A damaged replica is rebuilt instead,
// and a node with a full disk must keep running so that space can be freed.
func needsRestart(err error) bool {
	return errors.Is(err, storage.ErrFailed) || !errors.Is(err, ErrDamaged) && !errors.Is(err, storage.ErrNoSpace) && !vfs.NoSpace(err)
}

// markLost takes the replica out of the group permanently, because it lacks frames that it may have acknowledged. If it
// kept voting, it could help elect a leader that lacks committed messages.
func (g *Group) markLost(why string) {
	state := g.state
	state.Lost = why
	g.n.report(g.saveNow(state))
	g.failure = lostError(why)
	if g.raft != nil {
		g.fail(g.failure)
	}
}

// reportOnce reports a failure that is retried, at most once in quietTicks, so that the retries do not flood the log.
func (g *Group) reportOnce(err error) {
	if now := g.n.now.Load(); now >= g.timing.reportAt {
		g.timing.reportAt = now + quietTicks
		g.n.report(fmt.Errorf("replica: %s: %w", g.cfg.Dir, err))
	}
}

// save appends the replica's Raft state to the node's state log, together with the highest commit index that is durable
// in the replica's own log. It does not wait for the flush. It notes the record's index in voteIndex, so that votes and
// acknowledgements made from now on wait until the record is durable.
func (g *Group) save(state savedState) error {
	if g.log != nil {
		state.Commit = max(state.Commit, min(g.replica.Committed(), g.log.Durable().Index))
	}
	index, err := g.n.state.save(state, g)
	if err == nil {
		g.state, g.voteIndex = state, index
	}
	return err
}

// saveNow is like save, but waits for the flush.
func (g *Group) saveNow(state savedState) error {
	if err := g.save(state); err != nil {
		return err
	}
	return g.n.state.sync()
}

// saveCommitIndex saves the commit index if it has advanced, so that a restart knows how much of the log is committed.
// The term and vote are unchanged, so it restores voteIndex afterwards: votes and acknowledgements need not wait for
// this record.
func (g *Group) saveCommitIndex() {
	if min(g.replica.Committed(), g.log.Durable().Index) <= g.state.Commit {
		return
	}
	voteIndex := g.voteIndex
	if err := g.save(g.state); err != nil {
		g.reportOnce(err)
		return
	}
	g.saveIndex, g.voteIndex = g.voteIndex, voteIndex
}

// advanceApplicable calls OnCommit when a new commit index is durable in the state log. Only the metadata group has
// OnCommit. Waiting for the flush means that a node never applies a command that it would not find committed after a
// restart.
func (g *Group) advanceApplicable() {
	if g.cfg.OnCommit == nil || g.raft == nil {
		return
	}
	// An error is ignored, because the durable index then simply stops advancing.
	durable, _ := g.n.state.durable()
	// saveCommit is the commit index that is being saved, and saveIndex is its record in the state log.
	if g.saveCommit > g.applicable.Load() {
		if durable < g.saveIndex {
			return
		}
		g.applicable.Store(g.saveCommit)
		g.cfg.OnCommit(g.saveCommit)
	}
	g.saveCommitIndex()
	if g.state.Commit > g.applicable.Load() {
		g.saveCommit, g.saveIndex = g.state.Commit, max(g.saveIndex, g.voteIndex)
		if durable >= g.saveIndex { // no flush is outstanding that would run the group again
			g.poll()
		}
	}
}

// startJob runs work on its own goroutine, and then done on the group's worker. No other job may be running.
func (g *Group) startJob(work func(context.Context) error, done func(error)) {
	ctx, cancel := context.WithCancel(context.Background())
	g.job = cancel
	g.n.spawn(func() {
		err := work(ctx)
		cancel()
		g.post(func() {
			g.job = nil
			done(err)
		})
	})
}

func (g *Group) cancelJob() {
	if g.job != nil {
		g.job()
	}
}

// call runs f on the group's worker and waits for the result that f, or a later run, sends.
func (g *Group) call(ctx context.Context, f func(result chan<- error)) error {
	result := make(chan error, 1)
	if !g.post(func() { f(result) }) {
		return storage.ErrClosed
	}
	select {
	case err := <-result:
		return err
	case <-g.stopped:
		return storage.ErrClosed
	case <-ctx.Done():
		return ctx.Err()
	}
}
