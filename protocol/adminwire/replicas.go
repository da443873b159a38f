package adminwire

// ReplicaPage is the topic in the key, or a page of the topics that the user may describe.
//
//wire:message label=TOPIC_REPLICAS reply
type ReplicaPage struct {
	More   bool            // another page follows
	Topics []TopicReplicas `wire:"max=protocol.MaxListItems"` // sorted by name
}

// TopicReplicas is one topic of a ReplicaPage.
type TopicReplicas struct {
	Name       string
	ID         uint64
	Partitions []ReplicaCount `wire:"max=protocol.MaxPartitions"` // in partition order
}

// ReplicaCount is the state of a partition's replicas. Each count is at most the one before it.
type ReplicaCount struct {
	Replicas uint8 // that it should have
	Up       uint8 // those on reachable nodes
	InSync   uint8 // up to 5 s old; 0 = it has no leader and cannot elect one
}

// CountReplicas counts, for each partition of the routes, its replicas, those on nodes that are up, and those in sync.
// lags says whether a replica has fallen behind. A partition that has a leader, or a majority with which to elect one,
// always has at least one in sync, so that an election does not look like an outage. Any other has none.
func CountReplicas(routes *Routes, lags func(partition uint32, node uint64) bool) []ReplicaCount {
	up := func(id uint64) bool { return id == routes.Self || routes.Node(id).Up }
	counts := make([]ReplicaCount, len(routes.Partitions))
	for i, route := range routes.Partitions {
		count := ReplicaCount{Replicas: uint8(len(route.Replicas))}
		for _, id := range route.Replicas {
			if !up(id) {
				continue
			}
			count.Up++
			if !lags(uint32(i), id) {
				count.InSync++
			}
		}
		if up(route.Leader) || 2*count.Up > count.Replicas { // an election is only a pause
			count.Up, count.InSync = max(count.Up, 1), max(count.InSync, 1)
		} else {
			count.InSync = 0
		}
		counts[i] = count
	}
	return counts
}

// Size returns the bytes that the topic takes in a page.
func (t *TopicReplicas) Size() int {
	return minSizeTopicReplicas + len(t.Name) + minSizeReplicaCount*len(t.Partitions)
}
