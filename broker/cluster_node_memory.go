package broker

import (
	"iter"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/memory/budget"
)

// Only the leader of a partition holds its state, but any follower may become the leader. Each placeholder therefore
// has an account with the sizes that the leader last reported. It keeps them while the partition has no leader.

// placements yields every partition with its replicas.
func (m *clusterNode) placements() iter.Seq2[*Partition, *meta.Partition] {
	return func(yield func(*Partition, *meta.Partition) bool) {
		for _, t := range m.topics.inOrder() {
			parts, placed := t.Partitions(), t.meta.Load().Partitions
			for n := range min(len(parts), len(placed)) { // they differ while the topic grows
				if !yield(parts[n], &placed[n]) {
					return
				}
			}
		}
	}
}

// MemoryReport implements clusterapi.Host. It tells a follower's node how much memory this node has free, and how
// much state it holds for each partition that it leads and the follower replicates.
func (m *clusterNode) MemoryReport(follower meta.NodeID) budget.Report {
	r := budget.Report{Free: m.rt.Memory.Free(), Coordinator: m.coordinator.own.Bytes(budget.Groups)}
	for p, placed := range m.placements() {
		// A partition has a reserve only while it is a placeholder for one that another node leads.
		if _, follows := placed.On(follower); !follows || p.reserve != nil {
			continue
		}
		sizes := p.Memory().Sizes()
		if p.PartLog().Gone() == nil { // checked afterwards, because the end of a term empties the account
			r.Led = append(r.Led, budget.Led{Topic: p.topic.id, Partition: p.number, Sizes: sizes})
		}
	}
	return r
}

// ApplyMemoryReports implements clusterapi.Host. It reserves the memory that this node would need if it took over
// from the reporting nodes. It also tells each partition that this node leads how much memory its followers have free.
func (m *clusterNode) ApplyMemoryReports(self meta.NodeID, reports map[meta.NodeID]budget.Report) {
	var coordinator int64
	for _, r := range reports {
		coordinator = max(coordinator, r.Coordinator)
		for i := range r.Led {
			m.reserveFor(&r.Led[i])
		}
	}
	// Any node may become the coordinator of the groups, so reserve what the present one needs beyond this node's own
	// use.
	m.coordinator.reserve.Set(budget.Groups, max(0, coordinator-m.coordinator.own.Bytes(budget.Groups)))

	for p, placed := range m.placements() {
		// Only a partition that another node leads has a reserve.
		if p.reserve == nil {
			p.Memory().SetFollowersFree(leastFree(placed, reports))
		} else if _, follows := placed.On(self); !follows { // its replica has moved to another node
			p.reserve.SetSizes(budget.Sizes{})
		}
	}
}

// reserveFor applies a leader's report of how much memory a partition's state takes. This node reserves as much, so
// that it could take over. It does nothing if the partition is unknown here, or if this node leads it by now.
func (m *clusterNode) reserveFor(led *budget.Led) {
	t := m.topics.withID(led.Topic)
	if t == nil {
		return
	}
	if parts := t.Partitions(); int(led.Partition) < len(parts) && parts[led.Partition].reserve != nil {
		parts[led.Partition].reserve.SetSizes(led.Sizes)
	}
}

// leastFree returns the least free memory that the nodes with a replica of the partition have reported. Any of them may
// become the leader, so the partition's state should not outgrow that. Nodes without a report are ignored.
func leastFree(placed *meta.Partition, reports map[meta.NodeID]budget.Report) int64 {
	least := int64(budget.Unlimited)
	for _, replica := range placed.Replicas {
		if r, answered := reports[replica.Node]; answered {
			least = min(least, r.Free)
		}
	}
	return least
}

// releaseReserve frees the memory that a placeholder has reserved for the case that this node becomes the partition's
// leader. Other partitions have no reserve.
func (p *Partition) releaseReserve() {
	if p.reserve != nil {
		p.reserve.Close()
	}
}

// lastSizes returns how much memory the partition's state takes, or took when it was last served. For a placeholder,
// that is what the leader last reported. The partition's successor reserves that much.
func (p *Partition) lastSizes() budget.Sizes {
	if p.reserve != nil {
		return p.reserve.LastSizes()
	}
	return p.Memory().LastSizes()
}

// takeOverReserve moves the placeholder's reserved memory to p, so that nothing else takes it while p loads its state.
// The caller calls loaded afterwards; retiring p also releases it.
func (p *Partition) takeOverReserve(placeholder *Partition) (loaded func()) {
	memory := p.Memory()
	memory.Expect(placeholder.lastSizes())
	placeholder.releaseReserve()
	return func() { memory.Expect(budget.Sizes{}) }
}
