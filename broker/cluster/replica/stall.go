package replica

import (
	"cmp"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/protocol/nodeop"
	"github.com/millrace-mq/millrace/storage"
)

// A leader whose node answers pings can still be unable to commit, and its followers would keep waiting for it. So each
// leader watches its own progress, and the ticker watches the disk.
//
// A worker blocks when a follower's write hangs. The group that it runs then gets no ticks, and once all workers are
// blocked no group does. Such a leader cannot step down by itself, so the ticker watches the workers too.

var (
	errStalled   = errors.New("the disk is stalled; giving up leadership")
	errNoCommits = errors.New("the followers are connected but acknowledge nothing; giving up leadership")
)

// stalledRead is how long one read may take before the disk counts as stalled.
const stalledRead = 10 * time.Second

// recent is a flag that clears itself at a given tick. The zero value is clear.
type recent struct{ until atomic.Uint64 } // tick

// mark sets the flag until the given tick. Many groups set the same value in one tick, so it skips a store that would
// change nothing.
func (r *recent) mark(until uint64) {
	if r.until.Load() != until {
		r.until.Store(until)
	}
}

func (r *recent) holds(now uint64) bool { return now < r.until.Load() }

// progress is what the groups tell the ticker.
type progress struct {
	flushed recent // a log became durable further, within stalledTicks
	stalled recent // a group has waited for the disk for stalledTicks
	failed  recent // a write was refused
	gaveWay recent // a leader gave up with errNoCommits
}

// GaveWay reports whether this node recently gave up a leadership because nothing committed, for an unknown reason.
func (n *Node) GaveWay() bool { return n.progress.gaveWay.holds(n.now.Load()) }

// noteFlush checks whether the log has become durable further since the group last ran. If so, it restarts the count of
// proposals per flush, and tells watchDisk that the disk is making progress.
func (g *Group) noteFlush() {
	if g.log == nil {
		return
	}
	if index := g.log.Durable().Index; index != g.durable {
		g.durable, g.proposals = index, 0
		g.n.progress.flushed.mark(g.n.now.Load() + stalledTicks)
	}
}

// noteRefusal reports whether err means that the disk refused a write. If so, it marks the node as unfit, so that its
// leaders hand over: as FullDisk if the store knows that it is full, and otherwise as FailingDisk for quietTicks.
func (n *Node) noteRefusal(err error) bool {
	switch noSpace := errors.Is(err, storage.ErrNoSpace); {
	case noSpace && n.cfg.Store.Full():
		n.noteSpace()
	case noSpace || errors.Is(err, storage.ErrRefused) || errors.Is(err, storage.ErrFailed):
		n.progress.failed.mark(n.now.Load() + quietTicks)
		n.SetUnfit(FailingDisk, true)
	default:
		return false
	}
	return true
}

// diskWait returns for how many ticks the group has been waiting for its disk, or 0. That is the age of the oldest
// message that waits for a flush, or of a leader's append in progress, whichever is older.
func (g *Group) diskWait() uint64 {
	now := g.n.now.Load()
	since := now
	if len(g.gated) > 0 {
		since = g.gated[0].since
	}
	if l := cmp.Or(g.lead, g.retiring); l != nil {
		if busy := l.writer.busySince.Load(); busy != 0 {
			// busySince is the tick plus 1, so that 0 can mean no append.
			since = min(since, busy-1)
		}
	}
	return now - since
}

// noteStall tells watchDisk that this group has waited long for a write or flush. Once the disk counts as stalled, even
// a short wait keeps it so.
func (g *Group) noteStall() {
	if wait := g.diskWait(); wait > stalledTicks || wait > 1 && g.n.Unfit(g.n.cfg.Self)&StalledDisk != 0 {
		g.n.progress.stalled.mark(g.n.now.Load() + stalledTicks)
	}
}

// giveWayIfStuck makes a leader step down if its own disk hangs, or if its followers answer but have stored nothing new
// for stalledTicks. Its node still answers pings, so the followers would not start an election by themselves. It is
// called at each tick of a leader.
func (g *Group) giveWayIfStuck() {
	l, now := g.lead, g.n.now.Load()
	if len(g.state.Members.Voters) == 1 {
		return
	}
	patience := uint64(stalledTicks)
	if !l.serving { // thousands of groups may be starting or failing over
		patience *= 2
	}
	// waited counts the ticks in which frames have waited and the index that a majority holds has not moved.
	if held := g.heldByMajority(); held >= g.last || held != l.held {
		l.held, l.waited = held, 0
	} else {
		l.waited++
	}
	switch wait := g.diskWait(); {
	// The own disk hangs. Step down after the full patience, or sooner if the disk is known to be stalled and a fit
	// successor exists.
	case wait > patience, wait > 1 && g.n.Unfit(g.n.cfg.Self)&StalledDisk != 0 && g.hasFitSuccessor():
		g.restart(errStalled)
		// Stay passive for a while. This replica could win a pre-vote, but could not store its own vote.
		g.timing.passiveUntil = now + 2*electionTicks
	case l.waited > patience && g.othersCanCommit():
		g.n.progress.gaveWay.mark(now + gaveWayTicks) // for the health report
		g.restart(errNoCommits)
		// Stay passive for a while. This replica has the longest log, so it would win again.
		g.timing.passiveUntil = now + 2*electionTicks
	}
}

// heldByMajority returns the highest index that a majority of the voters has. Unlike the commit index, it advances
// while followers catch up with earlier terms.
func (g *Group) heldByMajority() uint64 {
	matches := make([]uint64, 0, 8)
	for _, r := range g.state.Members.Voters {
		var match uint64
		if f := g.lead.follower(r.ID); f != nil {
			match = f.match
		}
		matches = append(matches, match)
	}
	slices.Sort(matches)
	return matches[(len(matches)-1)/2]
}

// othersCanCommit reports whether the group could commit without this leader: the other voters that answer, need no
// snapshot and have a working disk are a majority. Otherwise stepping down would not help.
func (g *Group) othersCanCommit() bool {
	able := 0
	for _, r := range g.state.Members.Voters {
		if f := g.lead.follower(r.ID); r.ID != g.self && f != nil && !f.copying && g.responsive(f) && g.n.Unfit(r.Node)&badDisk == 0 {
			able++
		}
	}
	return able > len(g.state.Members.Voters)/2
}

// assignment records which group a worker is running and since when, so that watchDisk can find blocked workers.
type assignment struct {
	since atomic.Uint64 // tick
	group atomic.Pointer[Group]
}

// run runs a group on this worker, and records meanwhile which group that is and since when, so that watchDisk can tell
// if the worker is blocked.
func (a *assignment) run(g *Group) {
	a.since.Store(g.n.now.Load())
	a.group.Store(g)
	g.run()
	a.group.Store(nil)
}

// watchDisk runs at each tick. It marks the node as unfit while its disk is stalled, failing or full, and resigns the
// leaderships of groups whose worker is blocked. A disk counts as stalled only if no flush completes at all, or a read
// does not return, so a disk that is merely slow keeps its idle leaders.
func (n *Node) watchDisk() {
	now, p := n.now.Load(), &n.progress
	// A group is busy if its worker has been running it for more than a tick, and blocked after stalledTicks.
	var busy, blocked []*Group
	for i := range n.assigned {
		a := &n.assigned[i]
		if g, since := a.group.Load(), a.since.Load(); g != nil && now > since+1 {
			busy = append(busy, g)
			if now > since+stalledTicks {
				blocked = append(blocked, g)
			}
		}
	}
	stalled := (len(blocked) > 0 || p.stalled.holds(now)) && !p.flushed.holds(now)
	n.SetUnfit(StalledDisk, stalled || n.cfg.Disk.BlockedRead() > stalledRead)
	n.SetUnfit(FailingDisk, p.failed.holds(now))
	n.noteSpace()
	// On a stalled disk, every busy group counts as blocked. A leader can block while it steps down, behind a lock that
	// its hung append holds.
	if stalled {
		blocked = busy
	}
	if len(blocked) == n.liveWorkers() { // no worker is left to run any group
		blocked = n.Groups()
	}
	for _, g := range blocked {
		g.resignWithoutWorker()
	}
}

// resignWithoutWorker ends the leadership of a group that cannot run because workers are blocked on the disk. It does
// only what others wait for: it closes the Writer and tells the followers, who then elect a new leader. The worker does
// the rest when it runs the group again.
func (g *Group) resignWithoutWorker() {
	g.mu.Lock()
	w := g.published
	g.published = nil
	g.mu.Unlock()
	if w == nil {
		return
	}
	g.post(func() {
		if g.lead != nil && g.lead.writer == w {
			g.restart(errStalled)
		}
	})
	for _, m := range g.Status().Members {
		if m.ID != g.self {
			hello := message{kind: kindHello, group: g.cfg.ID, from: g.self, to: m.ID, term: w.term}
			g.n.cfg.Transport.Send(m.Node, peer.Control, nodeop.Raft, peer.Message{Head: hello.appendTo(nil)}) // if it is lost, Raft's timeout applies
		}
	}
	g.n.spawn(w.close) // it calls the host, which must not hold up the ticker
}
