package cluster

import (
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/replica"
	"github.com/millrace-mq/millrace/broker/server/forward"
)

// group returns this node's replica of a partition, or nil if it has none or the node has not started yet.
func (f forwarding) group(topic uint64, partition uint32) *replica.Group {
	if !f.n.started.Load() {
		return nil
	}
	return f.n.raft.Group(meta.PartitionID{Topic: topic, Partition: partition})
}

// View implements forward.Cluster. It returns read access to this node's replica of a partition, so that a consumer can
// be served here without forwarding to the leader. If there is no view, healthy says whether the node has an undamaged
// replica that may offer one later.
func (f forwarding) View(topic uint64, partition uint32) (_ forward.View, healthy bool) {
	g := f.group(topic, partition)
	if g == nil {
		return nil, false
	}
	if v := g.View(); v != nil {
		return v, true
	}
	return nil, g.Status().Err == nil
}

// Compacted implements forward.Cluster. It returns the index that follows the removed and compacted segments of this
// node's replica of a partition, or 0 if there is no replica.
func (f forwarding) Compacted(topic uint64, partition uint32) uint64 {
	if g := f.group(topic, partition); g != nil {
		return g.First()
	}
	return 0
}
