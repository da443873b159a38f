package cluster

import (
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/server/forward"
)

// leaderIndex has the partitions that this node has applied, by the node that claims them. Claims can arrive before
// their topic and outlast it, so the table of leaders alone cannot tell which partitions lack one.
//
// Ownership: guarded by leaders.mu.
type leaderIndex struct {
	topics map[uint64]forward.Topic
	byNode map[meta.NodeID]map[meta.PartitionID]struct{} // node 0 = unclaimed; no set is empty
}

func (x *leaderIndex) has(p meta.PartitionID) bool { return p.Partition < x.topics[p.Topic].Partitions }

func (x *leaderIndex) add(p meta.PartitionID, node meta.NodeID) {
	if x.byNode[node] == nil {
		x.byNode[node] = map[meta.PartitionID]struct{}{}
	}
	x.byNode[node][p] = struct{}{}
}

func (x *leaderIndex) remove(p meta.PartitionID, node meta.NodeID) {
	delete(x.byNode[node], p)
	if len(x.byNode[node]) == 0 {
		delete(x.byNode, node)
	}
}

// expect adds the partitions of a new or grown topic to the index, from which Leaderless finds partitions without a
// leader. Each is filed under the node that claims to lead it, since a claim can arrive before the topic does, or else
// under node 0.
func (l *leaders) expect(t *meta.Topic) {
	l.mu.Lock()
	defer l.mu.Unlock()
	known, count := l.index.topics[t.ID].Partitions, uint32(len(t.Partitions))
	l.index.topics[t.ID] = forward.Topic{Name: t.Name, ID: t.ID, Partitions: max(known, count)}
	for number := known; number < count; number++ {
		p := meta.PartitionID{Topic: t.ID, Partition: number}
		l.index.add(p, l.table[p].node)
	}
}

// forget removes the partitions of a deleted topic from the index.
func (l *leaders) forget(topic uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for number := range l.index.topics[topic].Partitions {
		p := meta.PartitionID{Topic: topic, Partition: number}
		l.index.remove(p, l.table[p].node)
	}
	delete(l.index.topics, topic)
}

// Leaders implements forward.LeaderIndex. It returns the reachable nodes that lead at least one partition.
func (f forwarding) Leaders() (nodes []uint64) {
	l := f.n.leaders
	l.mu.RLock()
	defer l.mu.RUnlock()
	for node := range l.index.byNode {
		if l.net.Up(node) {
			nodes = append(nodes, uint64(node))
		}
	}
	return nodes
}

// Leaderless implements forward.LeaderIndex. It returns up to limit partitions that no node claims to lead, or whose
// leader is down. Unclaimed partitions are filed under node 0, which is never up.
func (f forwarding) Leaderless(limit int) (found []forward.Partition) {
	l := f.n.leaders
	l.mu.RLock()
	defer l.mu.RUnlock()
	for node, partitions := range l.index.byNode {
		if l.net.Up(node) {
			continue
		}
		for p := range partitions {
			if len(found) == limit {
				return found
			}
			found = append(found, forward.Partition{Topic: l.index.topics[p.Topic], Number: p.Partition})
		}
	}
	return found
}
