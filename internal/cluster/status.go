package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/internal/clusterinfo"
	"github.com/millrace-mq/millrace/internal/meta"
	"github.com/millrace-mq/millrace/internal/plural"
	"github.com/millrace-mq/millrace/internal/replica"
	"github.com/millrace-mq/millrace/protocol"
)

// statusBytes bounds an encoded Status, which has to fit a control frame.
const statusBytes = protocol.MaxControlFrame - 4<<10

// report is one node's answer to opReport, whose request is a topic id in JSON, or 0 for all topics.
type report struct {
	Led     []view             `json:"led"`
	Damaged []meta.PartitionID `json:"damaged"` // the node's own replicas

	Rebuilding []meta.PartitionID `json:"rebuilding,omitempty"`
	Problems   []problem          `json:"problems,omitempty"`
}

// view is a group as its leader sees it.
type view struct {
	ID       meta.PartitionID `json:"id"`
	Term     uint32           `json:"term"`
	Commit   uint64           `json:"commit"`
	Replicas []replicaView    `json:"replicas"`
}

type replicaView struct {
	ID    uint64            `json:"id,omitempty"` // 0 from a version that cannot replace a replica
	Node  meta.NodeID       `json:"node"`
	State clusterinfo.State `json:"state"`
	Lag   uint64            `json:"lag,omitempty"`
	Voter bool              `json:"voter,omitempty"`
}

// serveReport describes the groups that this node leads. Under load a follower is always a little behind, so it
// counts as in sync if it reaches, within a quarter of the election timeout, what was committed at the start.
func (n *Node) serveReport(ctx context.Context, _ meta.NodeID, request []byte) ([]byte, error) {
	var topic uint64
	if err := json.Unmarshal(request, &topic); err != nil {
		return nil, errMalformed
	}
	var r report
	for _, g := range n.raft.Groups() {
		s := g.Status()
		if topic != 0 && s.ID.Topic != topic && s.ID != meta.Group {
			continue
		}
		if s.Err != nil {
			r.Damaged = append(r.Damaged, s.ID)
		}
		n.reportRebuild(&r, &s)
		if s.Serving {
			r.Led = append(r.Led, n.viewOf(s, s.Commit))
		}
	}
	behind := func(v view) bool {
		return slices.ContainsFunc(v.Replicas, func(r replicaView) bool { return r.State == clusterinfo.Behind })
	}
	for range 5 {
		if !slices.ContainsFunc(r.Led, behind) || !sleep(ctx, n.options.ElectionTimeout/20) {
			break
		}
		for i, v := range r.Led {
			if g := n.raft.Group(v.ID); behind(v) && g != nil {
				if s := g.Status(); s.Serving && s.Term == v.Term {
					r.Led[i] = n.viewOf(s, v.Commit)
				}
			}
		}
	}
	return json.Marshal(r)
}

// viewOf compares the replicas of a group that this node leads with a commit index.
func (n *Node) viewOf(s replica.Status, commit uint64) view {
	v := view{ID: s.ID, Term: s.Term, Commit: commit}
	for _, m := range s.Members {
		r := replicaView{ID: m.ID, Node: m.Node, State: clusterinfo.InSync, Lag: commit - min(commit, m.Match), Voter: !m.Learner}
		switch {
		case m.Node == n.self:
			r.State, r.Lag = clusterinfo.Leader, 0
		case !n.net.Up(m.Node):
			r.State = clusterinfo.Down
		case m.Copying:
			r.State = clusterinfo.Copying
		case r.Lag > 0 || !m.Reachable:
			r.State = clusterinfo.Behind
		}
		v.Replicas = append(v.Replicas, r)
	}
	return v
}

// survey is the reports of all nodes that answered.
type survey struct {
	views   map[meta.PartitionID]view // with the highest term
	damaged map[meta.PartitionID][]meta.NodeID
	silent  map[meta.NodeID]error
	rebuildSurvey
}

// survey asks every node about a topic, or about all topics if it is 0.
func (n *Node) survey(ctx context.Context, topic uint64) *survey {
	ctx, cancel := context.WithTimeout(ctx, leaderPatience*n.options.ElectionTimeout)
	defer cancel()
	s := &survey{views: map[meta.PartitionID]view{}, damaged: map[meta.PartitionID][]meta.NodeID{}, silent: map[meta.NodeID]error{}}
	var mu sync.Mutex
	nodes := n.peers()
	parallel(nodes, len(nodes), func(node meta.Node) {
		var r report
		reply, err := n.net.Call(ctx, node.ID, opReport, fmt.Append(nil, topic))
		if err == nil {
			err = json.Unmarshal(reply, &r)
		} else if why := n.net.Why(node.ID); why != nil {
			err = why
		}
		mu.Lock()
		defer mu.Unlock()
		if err != nil {
			s.silent[node.ID] = err
			return
		}
		for _, v := range r.Led {
			if v.Term > s.views[v.ID].Term {
				s.views[v.ID] = v
			}
		}
		s.addRebuilds(node.ID, &r)
		for _, id := range r.Damaged {
			s.damaged[id] = append(s.damaged[id], node.ID)
		}
	})
	return s
}

// replicas returns the state of each replica that the metadata gives a group. The first voters should vote.
func (s *survey) replicas(id meta.PartitionID, want []meta.Replica, voters int) []replicaView {
	v, led := s.views[id]
	list := make([]replicaView, len(want))
	for i, w := range want {
		r := replicaView{Node: w.Node, State: clusterinfo.NoLeader}
		if at := slices.IndexFunc(v.Replicas, func(r replicaView) bool { return r.Node == w.Node && (r.ID == w.ID || r.ID == 0) }); at >= 0 {
			r = v.Replicas[at]
		} else if led {
			r.State, r.Lag = clusterinfo.Joining, v.Commit
			if s.silent[w.Node] != nil {
				r.State = clusterinfo.Down
			}
		}
		switch {
		case slices.Contains(s.damaged[id], w.Node) && r.State != clusterinfo.Leader:
			r.State = clusterinfo.Damaged
		case !led && s.silent[w.Node] != nil:
			r.State = clusterinfo.Down
		case r.State == clusterinfo.InSync && !r.Voter && i < voters:
			r.State = clusterinfo.Joining
		}
		r.State = s.rebuildState(replicaOn{id, w.Node}, r.State)
		list[i] = r
	}
	return list
}

// Status implements clusterinfo.Admin.
func (n *Node) Status(ctx context.Context, topic string, from uint32, visible func(string) bool) (*clusterinfo.Status, error) {
	if leader, _ := n.Leader(meta.Group); leader != 0 {
		brief, cancel := context.WithTimeout(ctx, n.options.ElectionTimeout)
		_ = n.Sync(brief) // the status is most needed when this fails
		cancel()
	}
	var topics []*meta.Topic
	var group meta.Partition
	var voters int
	n.read(func(s *meta.State) {
		topics = s.Topics()
		group, voters = votersFirst(s)
	})
	var only uint64
	if topic != "" {
		t := n.Topic(topic)
		if t == nil {
			return nil, unknownTopic(topic)
		}
		topics, only = []*meta.Topic{t}, t.ID
	}
	s := n.survey(ctx, only)

	status := &clusterinfo.Status{Cluster: fmt.Sprintf("%016x", n.ID()), Node: n.self.String(), Partitions: []clusterinfo.Partition{}}
	status.Balancing = n.balanceActivity(ctx)
	nodes := map[meta.NodeID]*clusterinfo.Node{}
	members := n.peers()
	status.Nodes = make([]clusterinfo.Node, len(members))
	for i, m := range members {
		status.Nodes[i] = clusterinfo.Node{ID: m.ID.String(), Client: m.Client, Peer: m.Peer, Zone: m.Zone, Removing: m.Removing, Up: s.silent[m.ID] == nil}
		if b, ok := n.net.Build(m.ID); ok {
			status.Nodes[i].Version = b.Release
		}
		if err := s.silent[m.ID]; err != nil {
			status.Nodes[i].Error = fmt.Sprintf("%.300s", err)
		}
		nodes[m.ID] = &status.Nodes[i]
	}
	status.Metadata = s.describe(meta.Group, &group, voters, nodes)

	size := len(status.AppendTo(nil))
	for _, p := range partitionsOf(topics...) {
		row := s.describe(p.id(), p.placement(), len(p.placement().Replicas), nodes)
		current := 0
		for i, r := range slices.Concat(row.Replicas, row.Leaving) {
			if r.State.Current() {
				current++
			}
			node := nodes[running(p.placement())[i].Node]
			if i < len(row.Replicas) {
				node.Replicas++
			} else {
				node.Leaving++
			}
			if r.State == clusterinfo.Leader {
				node.Leaders++
			}
		}
		healthy := current >= len(row.Replicas) && len(s.damaged[p.id()]) == 0
		if row.Moving {
			status.Moving++
		}
		status.Total++
		if _, led := s.views[p.id()]; !led {
			status.WithoutLeader++
		} else if !healthy {
			status.UnderReplicated++
		}
		if status.More || topic != "" && p.number < from || topic == "" && (healthy && !row.Moving || !visible(p.topic.Name)) {
			continue
		}
		row.Topic = p.topic.Name
		encoded, err := json.Marshal(row)
		if err != nil {
			return nil, err
		}
		if size += len(encoded) + 1; size > statusBytes {
			status.More = true
		} else {
			status.Partitions = append(status.Partitions, row)
		}
	}
	return status, nil
}

func unknownTopic(name string) error {
	return &protocol.Error{Code: protocol.UnknownTopic, Detail: "topic " + name}
}

// Restartable implements clusterinfo.Admin. Every group with a replica on this node must have a leader, and a majority
// of its voters must be on other nodes and in sync.
func (n *Node) Restartable(ctx context.Context) error {
	if err := n.Sync(ctx); err != nil {
		return errors.New("the metadata group has no leader that this node can reach")
	}
	var topics []*meta.Topic
	var group meta.Partition
	n.read(func(s *meta.State) { topics, group = s.Topics(), s.Group() })
	s := n.survey(ctx, 0)
	survives := func(id meta.PartitionID, want []meta.Replica) bool {
		voters, left := 0, 0
		for _, r := range s.replicas(id, want, 0) {
			if r.Node == n.self && !r.Voter && r.State != clusterinfo.NoLeader {
				return true
			}
			if r.Voter {
				voters++
			}
			if r.Voter && r.Node != n.self && r.State.Current() {
				left++
			}
		}
		return left > voters/2
	}
	blocked := 0
	for _, p := range partitionsOf(topics...) {
		if _, local := p.placement().Local(n.self); local && !survives(p.id(), running(p.placement())) {
			blocked++
		}
	}
	switch {
	case !survives(meta.Group, group.Replicas):
		return fmt.Errorf("the metadata group and %s need this node for their quorum", plural.Count(blocked, "partition"))
	case blocked > 0:
		return fmt.Errorf("%s %s quorum", plural.Count(blocked, "partition"), plural.Choose(blocked, "needs this node for its", "need this node for their"))
	}
	return nil
}

// local is the state of this node's replicas of partitions.
type local struct {
	replicas, leaders, noQuorum, underReplicated, damaged, lag uint64
	moving, removing                                           uint64
	nodes, down                                                uint64
}

func (n *Node) local() (l local) {
	for _, m := range n.peers() {
		l.nodes++
		l.removing += bit(m.Removing)
		if !n.net.Up(m.ID) {
			l.down++
		}
	}
	if !n.started.Load() {
		return l
	}
	for _, g := range n.raft.Groups() {
		s := g.Status()
		if s.ID == meta.Group {
			continue
		}
		l.replicas++
		switch {
		case s.Err != nil:
			l.damaged++
		case !s.Quorum:
			l.noQuorum++
		}
		if !s.Serving {
			continue
		}
		l.leaders++
		var placement meta.Partition
		n.read(func(state *meta.State) { placement, _ = state.Placement(s.ID) })
		sound := 0
		for _, m := range s.Members {
			if m.Node == n.self || m.Reachable && !m.Copying && !m.Learner {
				sound++
			}
		}
		l.underReplicated += bit(sound < len(placement.Replicas))
		l.moving += bit(placement.Moving())
		for _, r := range n.viewOf(s, s.Commit).Replicas {
			if r.Voter {
				l.lag = max(l.lag, r.Lag)
			}
		}
	}
	return l
}

func bit(on bool) uint64 {
	if on {
		return 1
	}
	return 0
}

// Stats implements clusterinfo.Admin.
func (n *Node) Stats() []protocol.Stat {
	l, net := n.local(), n.net.Stats()
	var raft replica.Stats
	if n.started.Load() {
		raft = n.raft.Stats()
	}
	leader, _ := n.Leader(meta.Group)
	return append(n.balanceStats(), []protocol.Stat{
		{Name: "cluster_nodes", Value: l.nodes},
		{Name: "cluster_nodes_down", Value: l.down},
		{Name: "cluster_metadata_has_leader", Value: bit(leader != 0)},
		{Name: "cluster_metadata_is_leader", Value: bit(leader == n.self)},
		{Name: "cluster_metadata_applied", Value: n.catalog.applied.Load()},
		{Name: "cluster_replicas", Value: l.replicas},
		{Name: "cluster_replicas_damaged", Value: l.damaged},
		{Name: "cluster_replicas_rebuilding", Value: n.rebuilding()},
		{Name: "cluster_rebuilds", Value: n.rebuilds.done.Load()},
		{Name: "cluster_rebuilds_blocked", Value: uint64(len(n.rebuilds.reasons()))},
		{Name: "cluster_leaders", Value: l.leaders},
		{Name: "cluster_partitions_without_quorum", Value: l.noQuorum},
		{Name: "cluster_partitions_under_replicated", Value: l.underReplicated},
		{Name: "cluster_partitions_moving", Value: l.moving},
		{Name: "cluster_nodes_removing", Value: l.removing},
		{Name: "cluster_replica_lag", Value: l.lag},
		{Name: "cluster_elections", Value: raft.Elections},
		{Name: "cluster_leader_changes", Value: raft.LeaderChanges},
		{Name: "cluster_snapshots", Value: raft.Snapshots},
		{Name: "cluster_copied_bytes", Value: raft.CopiedBytes},
		{Name: "cluster_peer_bytes", Value: net.SentBytes},
		{Name: "cluster_peer_bytes_sendfile", Value: net.SendfileBytes},
		{Name: "cluster_peer_disconnects", Value: net.Downs},
		{Name: "cluster_peer_refusals", Value: net.Refused},
	}...)
}

// Problems implements clusterinfo.Admin.
func (n *Node) Problems() (list []string) {
	add := func(count uint64, format string) {
		if count > 0 {
			list = append(list, fmt.Sprintf(format, count)+"; see millrace cluster status")
		}
	}
	l := n.local()
	add(l.down, "this node cannot reach %d of the other nodes")
	if leader, _ := n.Leader(meta.Group); leader == 0 {
		list = append(list, "the metadata group has no leader: topics, subscriptions and users cannot be changed, and groups do not work")
	}
	add(l.noQuorum, plural.Choose(l.noQuorum, "%d partition with a replica on this node has no quorum", "%d partitions with a replica on this node have no quorum"))
	add(l.damaged, plural.Choose(l.damaged, "%d replica on this node is damaged", "%d replicas on this node are damaged"))
	list = append(list, n.rebuildProblems()...)
	if n.applier.failure.Load() != nil {
		list = append(list, "this node cannot carry out a change of the metadata; its log has the error")
	}
	return list
}
