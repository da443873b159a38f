package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/replica"
	"github.com/millrace-mq/millrace/internal/bit"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/nodeop"
)

// report is one node's answer to nodeop.Report, whose request is a topic id in JSON, or 0 for all topics.
type report struct {
	Led     []view             `json:"led"`
	Damaged []meta.PartitionID `json:"damaged"` // the node's own replicas

	Rebuilding []meta.PartitionID `json:"rebuilding,omitempty"`
	Problems   []problem          `json:"problems,omitempty"`

	CutLinks []cutLink `json:"cut_links,omitempty"`

	CopyRate uint64           `json:"copy_rate,omitempty"` // bytes per second that the node has copied recently
	Staged   []stagedSnapshot `json:"staged,omitempty"`

	replicas, damaged, noQuorum, noSpace uint64 // of partitions; for the node's own metrics and health
}

// view is a group as its leader sees it.
type view struct {
	ID       meta.PartitionID `json:"id"`
	Term     uint32           `json:"term"`
	Commit   uint64           `json:"commit"`
	Replicas []replicaView    `json:"replicas"`
	Bytes    uint64           `json:"bytes,omitempty"` // of its log
}

type replicaView struct {
	ID    uint64          `json:"id,omitempty"`
	Node  meta.NodeID     `json:"node"`
	State adminwire.State `json:"state"`
	Lag   uint64          `json:"lag,omitempty"`
	Voter bool            `json:"voter,omitempty"`

	LagBytes uint64 `json:"lag_bytes,omitempty"`
}

// report describes this node's replicas for a survey: which are damaged or being rebuilt, and the state of all replicas
// of the groups that it leads. It covers one topic, or all topics if topic is 0, and always the metadata group. The
// counts for this node's own metrics cover only partitions.
func (n *Node) report(topic uint64) (r report) {
	r.CutLinks, r.CopyRate = n.cutLinks(), n.raft.Stats().CopyRate
	for _, g := range n.raft.Groups() {
		s := g.Status()
		if topic != 0 && s.ID.Topic != topic && s.ID != meta.Group {
			continue
		}
		if s.Err != nil {
			r.Damaged = append(r.Damaged, s.ID)
		}
		n.reportRebuild(&r, &s)
		if bytes := g.StagedBytes(); bytes > 0 {
			r.Staged = append(r.Staged, stagedSnapshot{s.ID, bytes})
		}
		if s.Serving {
			r.Led = append(r.Led, n.viewOf(g, s, s.Commit))
		}
		if s.ID != meta.Group {
			r.replicas++
			r.noSpace += bit.Of[uint64](s.NoSpace)
			r.damaged += bit.Of[uint64](s.Err != nil)
			joined := len(s.Members) > 0 // a new replica knows no voters until its first copy is complete
			r.noQuorum += bit.Of[uint64](s.Err == nil && joined && !s.Quorum)
		}
	}
	return r
}

// serveReport answers with this node's report. "In sync" must cover everything that was acknowledged before the
// request, but under load a follower is always slightly behind. So it waits up to a third of an election timeout for
// the followers to reach the commit index of the first look, and reports the rest as behind.
func (n *Node) serveReport(ctx context.Context, _ meta.NodeID, request []byte) ([]byte, error) {
	var topic uint64
	if err := json.Unmarshal(request, &topic); err != nil {
		return nil, errMalformed
	}
	r := n.report(topic)
	behind := func(v view) bool {
		return slices.ContainsFunc(v.Replicas, func(r replicaView) bool {
			return r.State == adminwire.Behind || r.State == adminwire.InSync && r.Lag > 0
		})
	}
	for range 7 {
		if !slices.ContainsFunc(r.Led, behind) || concurrent.Sleep(ctx, n.options.ElectionTimeout/20) != nil {
			break
		}
		for i, v := range r.Led {
			if g := n.raft.Group(v.ID); behind(v) && g != nil {
				if s := g.Status(); s.Serving && s.Term == v.Term {
					r.Led[i] = n.viewOf(g, s, v.Commit)
				}
			}
		}
	}
	for _, v := range r.Led {
		for i := range v.Replicas {
			if f := &v.Replicas[i]; f.State == adminwire.InSync && f.Lag > 0 {
				f.State = adminwire.Behind
			}
		}
	}
	return json.Marshal(r)
}

// viewOf describes a group that this node leads: the state of each replica, and its lag behind the given commit index.
func (n *Node) viewOf(g *replica.Group, s replica.Status, commit uint64) view {
	v := view{ID: s.ID, Term: s.Term, Commit: commit, Bytes: g.BytesAfter(0)}
	for _, m := range s.Members {
		// A leader knows nothing of a voter that has been silent since the election, except that it lacks this term.
		if m.Match == 0 && !m.Learner && !m.Reachable && s.TermStart > 0 {
			m.Match = s.TermStart - 1
		}
		r := replicaView{ID: m.ID, Node: m.Node, State: adminwire.InSync, Lag: commit - min(commit, m.Match), Voter: !m.Learner}
		switch {
		case m.Node == n.self:
			r.State, r.Lag = adminwire.Leader, 0
		case !n.net.Up(m.Node):
			r.State = adminwire.Down
		case m.Copying:
			r.State = adminwire.Copying
		case m.Behind && r.Lag > 0 || !m.Reachable:
			r.State = adminwire.Behind
		}
		if r.Lag > 0 {
			r.LagBytes = g.BytesAfter(m.Match)
		}
		v.Replicas = append(v.Replicas, r)
	}
	return v
}

// survey combines the reports of all nodes into one picture of the cluster. Only a group's leader knows how far its
// replicas are, and only a replica's node knows of its damage.
type survey struct {
	views   map[meta.PartitionID]view // with the highest term
	damaged map[meta.PartitionID][]meta.NodeID
	silent  map[meta.NodeID]error // the nodes that did not answer, and why
	rebuildSurvey

	cutLinks []cutLink

	copyRates map[meta.NodeID]uint64
	staged    map[replicaOn]uint64
}

func newSurvey() *survey {
	return &survey{views: map[meta.PartitionID]view{}, damaged: map[meta.PartitionID][]meta.NodeID{}, silent: map[meta.NodeID]error{},
		copyRates: map[meta.NodeID]uint64{}, staged: map[replicaOn]uint64{}}
}

// add merges one node's report. If two nodes claim to lead a group, the later term counts.
func (s *survey) add(node meta.NodeID, r *report) {
	for _, v := range r.Led {
		if v.Term > s.views[v.ID].Term {
			s.views[v.ID] = v
		}
	}
	s.cutLinks = append(s.cutLinks, r.CutLinks...)
	s.copyRates[node] = r.CopyRate
	for _, snapshot := range r.Staged {
		s.staged[replicaOn{snapshot.ID, node}] = snapshot.Bytes
	}
	s.addRebuilds(node, r)
	for _, id := range r.Damaged {
		s.damaged[id] = append(s.damaged[id], node)
	}
}

// survey asks every node for its report on the topic with the given ID, or on all topics if that is 0, and combines the
// answers. A node that does not answer in time is recorded as silent, so the survey itself never fails.
func (n *Node) survey(ctx context.Context, topic uint64) *survey {
	ctx, cancel := context.WithTimeout(ctx, leaderPatience*n.options.ElectionTimeout)
	defer cancel()
	s := newSurvey()
	var mu sync.Mutex
	nodes := n.peers()
	concurrent.Each(nodes, len(nodes), func(node meta.Node) {
		var r report
		reply, err := n.net.Call(ctx, node.ID, nodeop.Report, fmt.Append(nil, topic))
		if err == nil {
			err = json.Unmarshal(reply, &r)
		} else if why := n.net.Why(node.ID); why != nil {
			err = why
		}
		mu.Lock()
		defer mu.Unlock()
		if err != nil {
			s.silent[node.ID] = err
		} else {
			s.add(node.ID, &r)
		}
	})
	return s
}

// replicas returns the state of each replica in want, which is what the metadata gives a group. It starts from the
// leader's view, and corrects that with what the replicas' own nodes have reported. The first voters entries of want
// are meant to vote, so one that is still a learner counts as joining.
func (s *survey) replicas(id meta.PartitionID, want []meta.Replica, voters int) []replicaView {
	v, led := s.views[id]
	list := make([]replicaView, len(want))
	for i, w := range want {
		r := replicaView{Node: w.Node, State: adminwire.NoLeader}
		if at := slices.IndexFunc(v.Replicas, func(r replicaView) bool { return r.Node == w.Node && r.ID == w.ID }); at >= 0 {
			r = v.Replicas[at]
		} else if led {
			// The leader has not added this replica yet, so it lacks everything.
			r.State, r.Lag, r.LagBytes = adminwire.Joining, v.Commit, v.Bytes
			if s.silent[w.Node] != nil {
				r.State = adminwire.Down
			}
		}
		switch {
		case slices.Contains(s.damaged[id], w.Node) && r.State != adminwire.Leader:
			r.State = adminwire.Damaged
		case !led && s.silent[w.Node] != nil:
			r.State = adminwire.Down
		case r.State == adminwire.InSync && !r.Voter && i < voters:
			r.State = adminwire.Joining
		}
		r.State = s.rebuildState(replicaOn{id, w.Node}, r.State)
		list[i] = r
	}
	return list
}
