package replica

import (
	"cmp"
	"slices"
	"time"

	"go.etcd.io/raft/v3"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
)

// Role is a replica's part in its group.
type Role uint8

// The roles. A learner is a Follower.
const (
	Follower Role = iota
	Candidate
	Leader
)

func (r Role) String() string { return [...]string{"follower", "candidate", "leader"}[r] }

// Status describes a replica and what it knows of its group.
type Status struct {
	ID      meta.PartitionID
	Self    uint64
	Role    Role
	Term    uint32
	Leader  meta.NodeID // 0 = none known
	Serving bool        // Lead has returned and the Writer takes appends
	Quorum  bool        // a majority of the voters is reachable
	NoSpace bool        // it leads, and refuses messages because other replicas are on full disks
	Quiet   bool        // the group is idle and sends almost nothing
	Commit  uint64
	Last    uint64
	Members []Member // voters first; empty in a replica that has not joined yet

	TermStart uint64 // on the leader, the index of the first frame of its term; 0 = none yet

	// Err is why the replica needs attention. With Stopped it neither votes nor leads. Without, old frames are
	// unreadable but it still takes part.
	Err     error
	Stopped bool

	Rebuilding  bool      // it replaces a copy on this node, which is kept in AsideDir until it has caught up
	NextRebuild time.Time // if not zero, it has reached MaxRebuilds and should not be rebuilt before this time
}

// Member is one replica of a group. Match, Copying and Behind are known on the leader only.
type Member struct {
	meta.Replica
	Learner   bool
	Reachable bool   // on the leader also that the replica answers
	Match     uint64 // it holds the leader's frames durably up to here
	Copying   bool   // it needs a snapshot
	Behind    bool   // it has lacked committed frames for longer than syncTicks
}

// ID names the replica's group.
func (g *Group) ID() meta.PartitionID { return g.cfg.ID }

// Status returns the replica's state after its last run. Under load, Behind and Reachable of its members can be a tick old.
func (g *Group) Status() Status {
	g.mu.Lock()
	defer g.mu.Unlock()
	s := g.status
	s.Members = slices.Clone(s.Members)
	return s
}

// publish copies the worker's state into g.status, where other goroutines can read it through Status. It also keeps the
// node's list of unhealthy groups current.
func (g *Group) publish() {
	members := g.state.Members
	s := Status{ID: g.cfg.ID, Self: g.self, Term: g.state.Term, Leader: g.nodeOf(g.leader), Quorum: g.hasQuorum(members), Quiet: g.timing.quiet,
		Commit: g.applied, Last: g.last, Err: cmp.Or(g.failure, g.damage, g.outdatedError()), Stopped: g.failure != nil}
	s.Rebuilding, s.NextRebuild = g.state.Rebuilding, g.state.nextRebuild()
	if l := g.lead; l != nil {
		s.Role, s.Serving = Leader, l.serving && !l.writer.refusing.Load()
		s.TermStart = l.first
		refusal := l.writer.refusal.Load()
		s.NoSpace = refusal == &errReplicasFull || refusal == &errNoQuorumWithSpace
	} else if g.role == raft.StateCandidate || g.role == raft.StatePreCandidate {
		s.Role = Candidate
	}
	g.mu.Lock()
	old := g.status
	s.Members = old.Members[:0]
	for r := range members.all() {
		m := Member{Replica: r, Learner: len(s.Members) >= len(members.Voters), Reachable: g.n.reachable(r.Node)}
		if g.lead != nil {
			if f := g.lead.follower(r.ID); f != nil {
				m.Match, m.Copying, m.Behind, m.Reachable = f.match, f.copying, !f.lag.inSync, r.ID == g.self || g.responsive(f)
			}
		}
		s.Members = append(s.Members, m)
	}
	g.status, g.published = s, nil
	if g.lead != nil && len(members.Voters) > 1 {
		g.published = g.lead.writer
	}
	g.mu.Unlock()
	if s.Err != old.Err || s.Rebuilding != old.Rebuilding {
		g.n.unhealthy.set(g, s.Err != nil || s.Rebuilding)
	}
}
