package forward

import "slices"

// Partition is one partition of a topic.
type Partition struct {
	Topic  Topic
	Number uint32
}

// LeaderIndex answers questions about the leaders of all partitions. A Cluster that implements it does so without
// visiting each partition.
type LeaderIndex interface {
	// Leaders returns the reachable nodes that lead a partition.
	Leaders() []uint64
	// Leaderless returns at most limit of the partitions that have no reachable leader, in no order.
	Leaderless(limit int) []Partition
}

// IndexOf returns the LeaderIndex of a cluster. If it has none, the result asks it about each partition of the topics.
func IndexOf(c Cluster, topics func() []Topic) LeaderIndex {
	if index, ok := c.(LeaderIndex); ok {
		return index
	}
	return leaderScan{c, topics}
}

// RequireLeaders returns the refusal for some partition that has no leader, or nil.
func RequireLeaders(index LeaderIndex) error {
	if found := index.Leaderless(1); len(found) > 0 {
		return Leaderless(found[0].Topic, found[0].Number)
	}
	return nil
}

// leaderScan is a LeaderIndex that visits the partitions of some topics.
type leaderScan struct {
	cluster Cluster
	topics  func() []Topic
}

// Leaders implements LeaderIndex.
func (s leaderScan) Leaders() (nodes []uint64) {
	for _, t := range s.topics() {
		for n := range t.Partitions {
			if node := s.cluster.Leader(t.ID, n); node != 0 && !slices.Contains(nodes, node) {
				nodes = append(nodes, node)
			}
		}
	}
	return nodes
}

// Leaderless implements LeaderIndex.
func (s leaderScan) Leaderless(limit int) (found []Partition) {
	for _, t := range s.topics() {
		for n := range t.Partitions {
			if len(found) < limit && s.cluster.Leader(t.ID, n) == 0 {
				found = append(found, Partition{t, n})
			}
		}
	}
	return found
}
