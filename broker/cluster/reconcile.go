package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/replica"
	"github.com/millrace-mq/millrace/internal/bit"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	// maxMoves is how many of the partitions that a node leads change their replicas at a time.
	maxMoves = 8
	// stallTimeouts is after how many election timeouts without progress a move no longer counts against maxMoves.
	stallTimeouts = 60
	// maxReports bounds the reports in one command.
	maxReports = 2000
)

// tenure is this node's leadership of a group for one term. Its context ends with the term, which cancels the work that
// only a leader may do.
type tenure struct {
	writer clusterapi.Writer
	life   context.Context
	end    context.CancelFunc
}

// tenures are the groups that this node leads.
type tenures struct {
	mu  sync.Mutex
	all map[meta.PartitionID]*tenure
}

// begin records that this node now leads a group, and creates the context under which the steps of its moves run.
func (t *tenures) begin(id meta.PartitionID, w clusterapi.Writer) {
	life, end := context.WithCancel(context.Background())
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.all == nil {
		t.all = map[meta.PartitionID]*tenure{}
	}
	t.all[id] = &tenure{w, life, end}
}

// end cancels the tenure of a group. It is called before the replica can lead again, so a step of a move is never taken
// in a later term than it was planned in.
func (t *tenures) end(id meta.PartitionID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if old := t.all[id]; old != nil {
		old.end()
		delete(t.all, id)
	}
}

func (t *tenures) get(id meta.PartitionID) *tenure {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.all[id]
}

// step is the membership that a group's leader can change to now, on the way to the placement that the metadata asks
// for.
type step struct {
	voters, learners []meta.Replica
	renewals         bool // it only drops the replicas that have a successor on their own node
	blocked          bool // a new voter's node is down, so the move will not be complete
}

// nextStep compares the voters and learners that the placement p asks for with the current members of its Raft group,
// and returns the membership to change to now. A replica that is rebuilt on its own node is dropped first, as a step of
// its own. While the node of a new voter is down, the step is blocked, and all current voters stay.
func nextStep(p *meta.Partition, voters, learners []meta.Replica, members []replica.Member, up func(meta.NodeID) bool) step {
	s := step{renewals: slices.ContainsFunc(p.Leaving, p.Superseded)}
	if s.renewals {
		for _, m := range members {
			if p.Superseded(m.Replica) {
				continue
			}
			if m.Learner {
				s.learners = append(s.learners, m.Replica)
			} else {
				s.voters = append(s.voters, m.Replica)
			}
		}
		return s
	}
	for _, r := range voters {
		if up(r.Node) || isMember(members, r, false) {
			s.voters = append(s.voters, r)
		} else {
			s.blocked = true
		}
	}
	for _, m := range members {
		if s.blocked && !m.Learner && !slices.Contains(s.voters, m.Replica) {
			s.voters = append(s.voters, m.Replica)
		}
	}
	s.learners = slices.DeleteFunc(slices.Clone(learners), func(r meta.Replica) bool { return slices.Contains(s.voters, r) })
	return s
}

// isMember reports whether r is among the members in the given role: as a learner if learner is true, and as a voter
// otherwise.
func isMember(members []replica.Member, r meta.Replica, learner bool) bool {
	return slices.ContainsFunc(members, func(m replica.Member) bool { return m.Replica == r && m.Learner == learner })
}

// idle reports whether a step is not worth running: it is blocked, so it cannot finish the move, and it adds no member.
func (s step) idle(members []replica.Member) bool {
	return s.blocked && !slices.ContainsFunc(s.voters, func(r meta.Replica) bool { return !isMember(members, r, false) }) &&
		!slices.ContainsFunc(s.learners, func(r meta.Replica) bool { return !isMember(members, r, true) })
}

// job is a step of one group's move, from when it is planned until its goroutine has ended.
type job struct {
	step
	id      meta.PartitionID
	version uint64
	tenure  *tenure
	group   *replica.Group
	safety  int // reachable voters minus wanted voters; the group with the lowest goes first
	started bool

	cancel     context.CancelFunc
	progress   uint64 // changes while a new replica catches up
	progressAt time.Time
	stalled    bool
	err        error // set before the job is sent to reconciler.ended
}

// retry is when a step that failed is repeated, unless the placement changes first.
type retry struct {
	version uint64
	at      time.Time
}

// reconciler moves replicas between nodes. The metadata only says where a partition's replicas should be. For each
// group that this node leads, the reconciler changes the Raft membership to match, and then reports in the metadata
// that the move is finished.
//
// Ownership: the goroutine of Node.reconcile.
type reconciler struct {
	*Node
	waiting  []*job
	running  map[meta.PartitionID]*job
	reports  map[meta.PartitionID]meta.FinishMove // finished moves to report; each stays valid while its placement version is current
	retries  map[meta.PartitionID]retry
	ended    chan *job
	proposed chan error
	workers  sync.WaitGroup
}

// reconcile is the reconciler's loop, which runs until the node is closed. A change of leaders or metadata, or the end
// of a job, triggers a scan. Each scan plans jobs, and proposes the finished moves, one proposal at a time. The loop
// sets no timer while nothing moves.
func (n *Node) reconcile() {
	r := &reconciler{Node: n, running: map[meta.PartitionID]*job{}, reports: map[meta.PartitionID]meta.FinishMove{},
		ended: make(chan *job), proposed: make(chan error, 1)}
	defer r.workers.Wait()
	var leaders, applied <-chan struct{}
	var proposeAt time.Time
	proposing, scanScheduled := false, false
	scan := time.After(0)
	scanSoon := func() { // scans are spaced, because each one visits every group that moves
		if !scanScheduled {
			scan, scanScheduled, leaders, applied = time.After(n.options.ElectionTimeout/10), true, nil, nil
		}
	}
	for {
		select {
		case <-n.life.Done():
			return
		case <-leaders:
			scanSoon()
		case <-applied:
			scanSoon()
		case j := <-r.ended:
			r.end(j)
			scanSoon()
		case err := <-r.proposed:
			proposing = false
			if err != nil {
				n.log.Debug("reporting the progress of moves will be retried", "error", err)
				proposeAt = time.Now().Add(n.options.ElectionTimeout)
			}
			scanSoon()
		case <-scan:
			leaders, applied, scan, scanScheduled = n.leaders.changed.next(), n.catalog.progress.next(), nil, false
			moving := r.scan()
			c, due := r.command()
			if due && !proposing && !time.Now().Before(proposeAt) {
				proposing = true
				r.workers.Go(func() { r.proposed <- n.Propose(n.life, c) })
			}
			if moving || due {
				scan = time.After(n.options.ElectionTimeout)
			}
		}
		r.start()
	}
}

// scan plans the next step of every moving group that this node leads, and reports whether there is such a group. It
// queues a job unless the move is finished, waits for a retry or already has a job. It cancels running jobs whose plan
// has changed.
func (r *reconciler) scan() (moving bool) {
	now := time.Now()
	planned, reports, retries := map[meta.PartitionID]*job{}, map[meta.PartitionID]meta.FinishMove{}, map[meta.PartitionID]retry{}
	r.waiting = nil
	var candidates []meta.PartitionID
	r.read(func(s *meta.State) { candidates = s.Moving() })
	for _, id := range candidates {
		j := r.plan(id)
		if j == nil {
			continue
		}
		moving, planned[id] = true, j
		switch report, done := r.reports[id]; {
		// The move is finished, and its report still has to be proposed.
		case done && report.Version == j.version:
			reports[id] = report
		// The last attempt has failed, and it is too early for the next.
		case r.retries[id].version == j.version && now.Before(r.retries[id].at):
			retries[id] = r.retries[id]
		case r.running[id] == nil && !j.idle(j.group.Status().Members):
			r.waiting = append(r.waiting, j)
		}
	}
	r.reports, r.retries = reports, retries
	// Cancel the running jobs whose plan has changed, and note the progress of the others.
	for id, j := range r.running {
		next := planned[id]
		replanned := next == nil || next.version != j.version || next.blocked != j.blocked
		if replanned || !next.renewals && !sameReplicas(next.voters, j.voters) {
			j.cancel()
		} else if next.progress != j.progress {
			j.progress, j.progressAt = next.progress, now
		}
		// A stalled job keeps running, but no longer counts towards maxMoves.
		j.stalled = now.Sub(j.progressAt) > stallTimeouts*r.options.ElectionTimeout
	}
	// The metadata group goes first, then moves that have begun, then the groups with the fewest reachable voters.
	slices.SortFunc(r.waiting, func(a, b *job) int {
		return cmp.Or(cmp.Compare(bit.Of[uint64](a.id != meta.Group), bit.Of[uint64](b.id != meta.Group)), cmp.Compare(bit.Of[uint64](!a.started), bit.Of[uint64](!b.started)), a.safety-b.safety,
			meta.ComparePartitions(a.id, b.id))
	})
	return moving
}

// sameReplicas reports whether two lists have the same replicas, in any order.
func sameReplicas(a, b []meta.Replica) bool {
	return len(a) == len(b) && !slices.ContainsFunc(a, func(r meta.Replica) bool { return !slices.Contains(b, r) })
}

// plan returns the job for the next step of a group's move, or nil if the group is not moving or this node does not
// lead it. It also fills in what scan uses to order and watch jobs: how many voters are reachable, how far the learners
// have copied, and whether the move has already begun.
func (r *reconciler) plan(id meta.PartitionID) *job {
	var p meta.Partition
	var voters, learners []meta.Replica
	r.read(func(s *meta.State) {
		p, _ = s.Placement(id)
		voters = p.Replicas
		if id == meta.Group {
			voters, learners = s.Voters()
		}
	})
	if !p.Moving() {
		return nil
	}
	// tenure is this node's current leadership of the group. safety becomes the reachable voters minus the wanted ones,
	// and the group with the lowest goes first.
	j := &job{id: id, version: p.Version, tenure: r.tenures.get(id), group: r.raft.Group(id), safety: -len(voters)}
	if j.tenure == nil || j.group == nil {
		return nil
	}
	status := j.group.Status()
	j.step = nextStep(&p, voters, learners, status.Members, r.net.Up)
	for _, m := range status.Members {
		if m.Learner {
			j.progress += m.Match + 1
		} else if m.Reachable && !p.Superseded(m.Replica) {
			j.safety++
		}
		// If an added node's replica already answers, an earlier leader has begun the move.
		j.started = j.started || p.Adds(m.Node) && m.Reachable
	}
	return j
}

// start runs waiting jobs, up to maxMoves at a time, since each copies a partition. Stalled jobs do not count, so that
// they cannot block all other moves. The metadata group is exempt from the limit.
func (r *reconciler) start() {
	busy := 0
	for _, j := range r.running {
		if !j.stalled && j.id != meta.Group {
			busy++
		}
	}
	for ; len(r.waiting) > 0 && (busy < maxMoves || r.waiting[0].id == meta.Group); r.waiting = r.waiting[1:] {
		j := r.waiting[0]
		if j.id != meta.Group {
			busy++
		}
		ctx, cancel := context.WithCancel(j.tenure.life)
		j.cancel, j.progressAt, r.running[j.id] = cancel, time.Now(), j
		r.workers.Go(func() {
			defer context.AfterFunc(r.life, cancel)()
			j.err = r.carryOut(ctx, j)
			select {
			case r.ended <- j:
			case <-r.life.Done():
			}
			cancel()
		})
	}
}

// carryOut changes the members of a group to those of the job. It first checks that the placement is still current, and
// that the step drops neither the last undamaged replica nor the last copy of an archive.
//
// The final barrier proves that this node still led after it read the placement's version. Every later leader reads the
// metadata before it changes anything, so the members stay as they are until the placement has another version.
func (n *Node) carryOut(ctx context.Context, j *job) error {
	if err := n.Sync(ctx); err != nil {
		return err
	}
	if n.placementOf(j.id).Version != j.version {
		return context.Canceled
	}
	if n.keepsOnlyDamaged(ctx, j) {
		return errOnlyDamaged
	}
	if err := n.handOverArchives(ctx, j); err != nil {
		return err
	}
	if err := j.group.Reconfigure(ctx, j.voters, j.learners); err != nil {
		return err
	}
	return j.tenure.writer.Barrier(ctx)
}

var errOnlyDamaged = errors.New("only damaged replicas would remain: start the nodes that are down, or choose an undamaged replica with millrace cluster move")

// keepsOnlyDamaged reports whether a step of a move would drop the last undamaged replica: every voter that it keeps is
// known to be damaged, and one that it drops is not. A step that adds a voter is always safe, because the new voter
// verifies what it copies.
func (n *Node) keepsOnlyDamaged(ctx context.Context, j *job) bool {
	sound := func(r meta.Replica) bool {
		reply, err := n.inspect(ctx, j.id, r.Node)
		return err != nil || !reply.Damaged
	}
	members := j.group.Status().Members
	if slices.ContainsFunc(j.voters, func(r meta.Replica) bool { return !isMember(members, r, false) }) || slices.ContainsFunc(j.voters, sound) {
		return false
	}
	return slices.ContainsFunc(members, func(m replica.Member) bool {
		return !m.Learner && !slices.Contains(j.voters, m.Replica) && sound(m.Replica)
	})
}

// end records the result of a job. A finished move is kept for the next report, and a failed one gets a time for its
// retry. After a cancellation or a change of leader, the next scan plans afresh.
func (r *reconciler) end(j *job) {
	delete(r.running, j.id)
	switch {
	case j.err == nil && !j.blocked:
		r.reports[j.id] = meta.FinishMove{PartitionID: j.id, Version: j.version, Renewals: j.renewals}
		if !j.renewals {
			r.log.Info("replicas changed", "partition", r.nameOf(j.id), "voters", fmt.Sprint(meta.NodesOf(j.voters)))
		}
	case errors.Is(j.err, errOnlyDamaged):
		r.log.Warn("a change of replicas waits", "partition", r.nameOf(j.id), "reason", j.err)
		r.retries[j.id] = retry{j.version, time.Now().Add(stallTimeouts * r.options.ElectionTimeout)}
	case j.err != nil && !errors.Is(j.err, context.Canceled) && !errors.Is(j.err, protocol.NotLeader):
		r.log.Debug("a change of replicas will be retried", "group", j.id.String(), "error", j.err)
		r.retries[j.id] = retry{j.version, time.Now().Add(r.options.ElectionTimeout)}
	}
}

// command returns the metadata command that this node should propose, and whether there is one. Finished moves come
// first. Without any, the metadata leader completes the removal of a node that has no replicas left.
func (r *reconciler) command() (c meta.Command, due bool) {
	for _, report := range r.reports {
		if len(c.FinishMoves) < maxReports {
			c.FinishMoves = append(c.FinishMoves, report)
		}
	}
	if len(c.FinishMoves) > 0 || !r.Coordinates() {
		return c, len(c.FinishMoves) > 0
	}
	r.read(func(s *meta.State) {
		for _, node := range s.Nodes() {
			if s.Drained(node.ID) {
				c.ForgetNode = &meta.ForgetNode{ID: node.ID}
			}
		}
	})
	return c, c.ForgetNode != nil
}
