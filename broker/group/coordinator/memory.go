package coordinator

// What the coordinator's structures count against the memory budget, in bytes.
const (
	coordinatorMemory = 2 << 10
	memberMemory      = 1 << 10
	partitionMemory   = 128 // that a group reads
	failureMemory     = 640 // with the name of its topic and its error
)

// memory estimates the bytes that all groups take in the coordinator. Members are never refused for memory, because they
// have to rejoin after a restart or a failover; the partitions refuse new groups.
func (s *Groups) memory() int64 {
	return int64(s.shares.Memory(s.broker.Steady())) + s.coordinatorBytes.Load()
}

// account replaces the coordinator's part of the groups' memory; mu is held.
func (g *coordinator) account(bytes int) {
	if bytes != g.accounted {
		g.groups.coordinatorBytes.Add(int64(bytes - g.accounted))
		g.accounted = bytes
	}
}

// memory estimates the bytes of one group; mu is held.
func (g *coordinator) memory() int {
	bytes := coordinatorMemory + memberMemory*(g.machine.Members()+g.classic.status.Members)
	for _, t := range g.topics {
		bytes += partitionMemory * t.count
	}
	for _, list := range g.failing {
		bytes += failureMemory * len(list)
	}
	for _, usage := range g.classic.usage {
		bytes += usage.Bytes
	}
	return bytes
}
