package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/replica"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/internal/bit"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// statusBytes bounds an encoded Status, which has to fit a control frame.
const statusBytes = protocol.MaxControlFrame - 4<<10

// maxZoneExamples is small enough for the examples to fit beside statusBytes.
const maxZoneExamples = 5

// Status implements adminwire.Admin. It asks all nodes for their reports, and describes the nodes, the metadata group
// and the partitions. With a topic it lists that topic's partitions, beginning at number from. Without one it lists
// only the partitions that need attention and whose topic the caller may see (visible). The list ends with More when
// the reply is full, but the totals count every partition.
func (n *Node) Status(ctx context.Context, topic string, from uint32, visible func(string) bool) (*adminwire.Status, error) {
	// stale means that this node could not bring its metadata up to date.
	stale := true
	if leader, _ := n.Leader(meta.Group); leader != 0 {
		brief, cancel := context.WithTimeout(ctx, n.options.ElectionTimeout)
		// A failure does not fail the request, because the status is most needed then.
		stale = n.Sync(brief) != nil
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
		if t == nil && stale {
			return nil, &protocol.Error{Code: protocol.NoQuorum, Detail: "this node does not know topic " + topic + ", but cannot bring its metadata up to date"}
		}
		if t == nil {
			return nil, unknownTopic(topic)
		}
		topics, only = []*meta.Topic{t}, t.ID
	}
	s := n.survey(ctx, only)

	status := &adminwire.Status{Cluster: fmt.Sprintf("%016x", n.ID()), Node: n.self.String(), Partitions: []adminwire.Partition{}}
	upgrade, release := n.surveyUpgrade(ctx, stale)
	status.Upgrade, status.PreviousRelease, status.CanReturn = string(upgrade), release.Version, new(upgrade.CanReturn())
	status.Stale, status.ZoneExamples = stale, map[string]string{}
	status.Balancing = n.balanceActivity(ctx)
	// Describe the nodes and the metadata group.
	nodes := map[meta.NodeID]*adminwire.Node{}
	var copying map[meta.NodeID]*adminwire.CopyProgress
	if topic == "" { // a node's rate is shared by all topics
		copying = s.copyProgress(topics)
	}
	members := n.peers()
	status.Nodes = make([]adminwire.Node, len(members))
	for i, m := range members {
		status.Nodes[i] = adminwire.Node{ID: m.ID.String(), Client: m.Client, Peer: m.Peer, Zone: m.Zone, Removing: m.Removing, Up: s.silent[m.ID] == nil}
		if progress := copying[m.ID]; progress != nil {
			progress.AddTo(&status.Nodes[i])
		}
		n.describeClock(m.ID, &status.Nodes[i])
		if b, ok := n.net.Build(m.ID); ok {
			status.Nodes[i].Version, status.Nodes[i].Holds = b.Release, b.Hold != 0
		}
		if err := s.silent[m.ID]; err != nil {
			status.Nodes[i].Error = fmt.Sprintf("%.300s", err)
		} else {
			status.Nodes[i].Unfit = n.raft.Unfit(m.ID).String()
		}
		nodes[m.ID] = &status.Nodes[i]
	}
	status.CutLinks = n.describeLinks(s)
	status.Metadata = s.describe(meta.Group, &group, voters, nodes)
	zones := meta.ZonesOf(n.Nodes())
	status.Metadata.CriticalZone = zones.Critical(group.Replicas[:voters])

	// Describe the partitions. Each counts in the totals, and is listed if it is wanted and still fits.
	size := len(status.AppendTo(nil))
	for _, p := range partitionsOf(topics...) {
		row := s.describe(p.id(), p.placement(), len(p.placement().Replicas), nodes)
		for i, r := range slices.Concat(row.Replicas, row.Leaving) {
			node := nodes[allReplicas(p.placement())[i].Node]
			if i < len(row.Replicas) {
				node.Replicas++
				row.Replicas[i].DiskFull = node.Up && !n.hasSpace(p.placement().Replicas[i].Node)
			} else {
				node.Leaving++
			}
			if r.State == adminwire.Leader {
				node.Leaders++
			}
		}
		healthy := !s.underReplicated(p.id(), &row)
		if row.Moving {
			status.Moving++
		}
		// A critical zone is one whose loss would take the partition's quorum.
		row.CriticalZone = zones.CriticalFor(p.placement())
		if row.CriticalZone != "" {
			status.ZoneDependent++
		}
		status.Total++
		if _, led := s.views[p.id()]; !led {
			status.WithoutLeader++
		} else if !healthy {
			status.UnderReplicated++
		}
		needsNoAttention := healthy && !row.Moving && !slices.ContainsFunc(row.Replicas, func(r adminwire.Replica) bool { return r.Problem != "" })
		if topic == "" && row.CriticalZone != "" && len(status.ZoneExamples) < maxZoneExamples && visible(p.topic.Name) {
			status.ZoneExamples[p.String()] = row.CriticalZone
		}
		if status.More {
			continue
		}
		listed := p.number >= from
		if topic == "" { // the status of the whole cluster lists only the partitions that need attention
			listed = !needsNoAttention && visible(p.topic.Name)
		}
		if !listed {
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

// Restartable implements adminwire.Admin. Every group with a replica on this node must have a leader, and a majority of
// its voters must be on other nodes, in sync, and able to store messages. Another node's full or stalled disk is no
// obstacle if this node's disk has the same fault, since the restart may be the remedy.
func (n *Node) Restartable(ctx context.Context) error {
	if err := n.syncForCheck(ctx); err != nil {
		return err
	}
	var topics []*meta.Topic
	var group meta.Partition
	n.read(func(s *meta.State) { topics, group = s.Topics(), s.Group() })
	s := n.survey(ctx, 0)
	survives := func(id meta.PartitionID, want []meta.Replica) bool {
		voters, remaining := 0, 0
		faults := (replica.FullDisk | replica.StalledDisk) &^ n.raft.Unfit(n.self)
		if id == meta.Group {
			// A full disk does not stop the metadata group, which may use the reserve.
			faults &^= replica.FullDisk
		}
		for _, r := range s.replicas(id, want, 0) {
			// This node's replica does not vote, so the quorum does not depend on it.
			if r.Node == n.self && !r.Voter && r.State != adminwire.NoLeader {
				return true
			}
			if r.Voter {
				voters++
			}
			if r.Voter && r.Node != n.self && r.State.Current() && n.raft.Unfit(r.Node)&faults == 0 {
				remaining++
			}
		}
		return remaining > voters/2
	}
	blocked := 0
	for _, p := range partitionsOf(topics...) {
		if _, local := p.placement().Local(n.self); local && !survives(p.id(), allReplicas(p.placement())) {
			blocked++
		}
	}
	switch {
	case !survives(meta.Group, group.Replicas):
		return fmt.Errorf("the metadata group and %s need this node for their quorum", display.Count(blocked, "partition"))
	case blocked > 0:
		return fmt.Errorf("%s %s quorum", display.Count(blocked, "partition"), display.Plural(blocked, "needs this node for its", "need this node for their"))
	}
	return n.refuseIfCarryingTunnel(s, n.self)
}

// localStatus is the part of the status that this node knows without asking: its own replicas, and the partitions that
// it leads.
type localStatus struct {
	report
	leaders, underReplicated, moving, lag uint64
	nodes, removing                       uint64
	down                                  []meta.Node
}

// localStatus collects the figures for metrics and health checks. It makes no call to other nodes, so it answers even
// when they do not.
func (n *Node) localStatus() (l localStatus) {
	s := newSurvey()
	for _, m := range n.peers() {
		l.nodes++
		l.removing += bit.Of[uint64](m.Removing)
		if !n.net.Up(m.ID) {
			l.down = append(l.down, m)
		} else {
			s.add(m.ID, &report{Damaged: n.announced.damagedOn(m.ID)})
		}
	}
	if !n.started.Load() {
		return l
	}
	l.report = n.report(0)
	s.add(n.self, &l.report)
	nodes := map[meta.NodeID]*adminwire.Node{}
	for _, v := range l.Led {
		if v.ID == meta.Group {
			continue
		}
		placement := n.placementOf(v.ID)
		row := s.describe(v.ID, &placement, len(placement.Replicas), nodes)
		l.leaders++
		l.underReplicated += bit.Of[uint64](s.underReplicated(v.ID, &row))
		l.moving += bit.Of[uint64](row.Moving)
		for _, r := range v.Replicas {
			if r.Voter {
				l.lag = max(l.lag, r.Lag)
			}
		}
	}
	return l
}

// Stats implements adminwire.Admin. It returns this node's cluster metrics, without asking any other node.
func (n *Node) Stats() []protocol.Stat {
	l, net := n.localStatus(), n.net.Stats()
	var raft replica.Stats
	if n.started.Load() {
		raft = n.raft.Stats()
	}
	leader, _ := n.Leader(meta.Group)
	return append(slices.Concat(n.balanceStats(), n.clockStats(), n.zoneStats(), n.copyStats(), n.scrubStats()), []protocol.Stat{
		{Name: "cluster_nodes", Value: l.nodes},
		{Name: "cluster_nodes_down", Value: uint64(len(l.down))},
		{Name: "cluster_nodes_relayed", Value: uint64(len(l.CutLinks))},
		{Name: "cluster_metadata_has_leader", Value: bit.Of[uint64](leader != 0)},
		{Name: "cluster_metadata_is_leader", Value: bit.Of[uint64](leader == n.self)},
		{Name: "cluster_metadata_applied", Value: n.catalog.applied.Load()},
		{Name: "cluster_unfit_to_lead", Value: bit.Of[uint64](n.started.Load() && !n.fit(n.self))},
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
		{Name: "cluster_first_leaders", Value: raft.FirstLeaders},
		{Name: "cluster_snapshots", Value: raft.Snapshots},
		{Name: "cluster_copied_bytes", Value: raft.CopiedBytes},
		{Name: "cluster_copy_limit", Value: raft.CopyLimit},
		{Name: "cluster_peer_bytes", Value: net.SentBytes},
		{Name: "cluster_peer_bytes_sendfile", Value: net.SendfileBytes},
		{Name: "cluster_peer_disconnects", Value: net.Downs},
		{Name: "cluster_peer_refusals", Value: net.Refused},
	}...)
}

// zoneStats returns the metrics of how many partitions, and whether the metadata group, have a critical zone. That is a
// zone whose failure would leave the group without a majority. They cover the whole cluster.
func (n *Node) zoneStats() []protocol.Stat {
	var topics []*meta.Topic
	var voters []meta.Replica
	n.read(func(s *meta.State) {
		topics = s.Topics()
		voters, _ = s.Voters()
	})
	zones, partitions := meta.ZonesOf(n.Nodes()), uint64(0)
	for _, p := range partitionsOf(topics...) {
		partitions += bit.Of[uint64](zones.CriticalFor(p.placement()) != "")
	}
	return []protocol.Stat{
		{Name: health.StatZonePartitions, Value: partitions},
		{Name: health.StatZoneMetadata, Value: bit.Of[uint64](zones.Critical(voters) != "")},
	}
}

// Problems implements adminwire.Admin. It returns the lines that the cluster adds to this node's health report, such
// as unreachable nodes, partitions without a quorum and damaged replicas. It asks no other node, so it answers during
// an outage too.
func (n *Node) Problems() (list []string) {
	add := func(count uint64, format string) {
		if count > 0 {
			list = append(list, fmt.Sprintf(format, count)+"; see millrace cluster status")
		}
	}
	l := n.localStatus()
	if len(l.down) > 0 {
		list = append(list, fmt.Sprintf("this node cannot reach %d of the other nodes (%s: %.300v); see millrace cluster status", len(l.down), l.down[0].Name(), n.net.Why(l.down[0].ID)))
	}
	if len(l.CutLinks) > 0 {
		list = append(list, "a link is cut: "+n.describeLink(l.CutLinks[0])+"; see millrace cluster status")
	}
	list = append(list, n.fitnessProblems()...)
	if leader, _ := n.Leader(meta.Group); leader == 0 {
		list = append(list, "the metadata group has no leader: topics, queues and users cannot be changed, and groups do not work")
	}
	add(l.noQuorum, display.Plural(l.noQuorum, "%d partition with a replica on this node has no quorum", "%d partitions with a replica on this node have no quorum"))
	add(l.noSpace, display.Plural(l.noSpace, "%d partition that this node leads refuses", "%d partitions that this node leads refuse")+" messages, because other replicas are on full disks")
	add(l.damaged, display.Plural(l.damaged, "%d replica on this node is damaged", "%d replicas on this node are damaged"))
	list = append(list, n.rebuildProblems()...)
	list = append(list, n.clockProblems()...)
	if n.applier.failure.Load() != nil {
		list = append(list, "this node cannot carry out a change of the metadata; its log has the error")
	}
	return list
}
