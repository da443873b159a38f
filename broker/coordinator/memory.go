package coordinator

// What the coordinator's structures count against the memory budget, in bytes.
const (
	coordinatorMemory = 2 << 10
	memberMemory      = 1 << 10
	partitionMemory   = 128 // that a group reads
)

// memory estimates the bytes that all groups take in the coordinator. Members are never refused for memory, because they
// have to rejoin after a restart or a failover; the partitions refuse new groups.
func (s *Groups) memory() int64 {
	bytes := s.shares.Memory(s.broker.Steady())
	for _, g := range s.list() {
		bytes += g.memory()
	}
	return int64(bytes)
}

func (g *coordinator) memory() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	bytes := coordinatorMemory + memberMemory*(g.machine.Members()+g.classic.status.Members)
	for _, t := range g.topics {
		bytes += partitionMemory * t.count
	}
	for _, usage := range g.classic.usage {
		bytes += usage.Bytes
	}
	return bytes
}
