package cluster

import (
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// copySurveyInterval separates the surveys from which the metrics of a node that catches up take its progress.
const copySurveyInterval = 10 * time.Second

// stagedSnapshot is how much of a snapshot a replica has copied. Its leader learns nothing until it is complete.
type stagedSnapshot struct {
	ID    meta.PartitionID `json:"id"`
	Bytes uint64           `json:"bytes"`
}

// lackingBytes returns how many bytes a replica has yet to copy, for the progress in the status. That is its lag, less
// the part of a snapshot that it has already received. It is 0 for a replica on a node that is down, because a new
// leader does not know how far that replica got.
func (s *survey) lackingBytes(id meta.PartitionID, r replicaView) uint64 {
	switch {
	case r.State.Current(), r.State == adminwire.Down:
		return 0
	case r.State == adminwire.Damaged: // it will be copied again
		return s.views[id].Bytes
	}
	return r.LagBytes - min(r.LagBytes, s.staged[replicaOn{id, r.Node}])
}

// copyProgress returns, for each node whose replicas of the topics lack data, how much is left to copy and how long
// that will take.
func (s *survey) copyProgress(topics []*meta.Topic) map[meta.NodeID]*adminwire.CopyProgress {
	total, left := map[meta.NodeID]uint64{}, map[meta.NodeID]uint64{}
	for _, p := range partitionsOf(topics...) {
		want := p.placement().Replicas
		for _, r := range s.replicas(p.id(), want, len(want)) {
			total[r.Node] += s.views[p.id()].Bytes
			left[r.Node] += s.lackingBytes(p.id(), r)
		}
	}
	progress := map[meta.NodeID]*adminwire.CopyProgress{}
	for node, bytes := range left {
		if bytes == 0 {
			continue
		}
		p := &adminwire.CopyProgress{BytesLeft: bytes, BytesTotal: max(total[node], bytes), BytesPerSecond: s.copyRates[node]}
		if p.BytesPerSecond > 0 {
			p.SecondsLeft = (bytes + p.BytesPerSecond - 1) / p.BytesPerSecond
		}
		progress[node] = p
	}
	return progress
}

// watchCopying refreshes n.copying, the progress that the metrics show while this node catches up, until the node is
// closed. Only the leaders know what this node lacks, and a request for metrics must not wait for other nodes, so they
// are asked in the background. Nothing is asked while the node is not copying.
func (n *Node) watchCopying() {
	for concurrent.Sleep(n.life, copySurveyInterval) == nil {
		if n.copying.Load() == nil && n.raft.Stats().CopyRate == 0 {
			continue
		}
		topics := n.topics()
		n.copying.Store(n.survey(n.life, 0).copyProgress(topics)[n.self])
	}
}

// copyStats returns the metrics of how much this node has yet to copy, as watchCopying last found it. They are 0 while
// it lacks nothing.
func (n *Node) copyStats() []protocol.Stat {
	var p adminwire.CopyProgress
	if latest := n.copying.Load(); latest != nil {
		p = *latest
	}
	return []protocol.Stat{
		{Name: "cluster_copy_bytes_left", Value: p.BytesLeft},
		{Name: "cluster_copy_bytes_wanted", Value: p.BytesTotal},
		{Name: "cluster_copy_seconds_left", Value: p.SecondsLeft},
	}
}
