package forward

// Partition is one partition of a topic.
type Partition struct {
	Topic  Topic
	Number uint32
}

// LeaderIndex answers questions about the leaders of all partitions. It does so without visiting each
// partition.
type LeaderIndex interface {
	// Leaders returns the reachable nodes that lead a partition.
	Leaders() []uint64
	// Leaderless returns at most limit of the partitions that have no reachable leader, in no order.
	Leaderless(limit int) []Partition
}

// RequireLeaders returns the refusal for some partition that has no leader, or nil.
func RequireLeaders(index LeaderIndex) error {
	if found := index.Leaderless(1); len(found) > 0 {
		return Leaderless(found[0].Topic, found[0].Number)
	}
	return nil
}
