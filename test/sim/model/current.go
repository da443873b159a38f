package model

// Current is the history of a client that makes one change at a time, and is the only one to use its topic.
type Current struct {
	Logs   []CurrentLog // by partition
	Queues []QueueLife
}

// CurrentLog is the history of one partition.
type CurrentLog struct {
	Publishes []Change[uint64] // the confirmed ones, with their offsets
	Ends      []View[uint64]   // the end offset, as any node reported it
}

// QueueLife is the one creation of a queue, and its one deletion if the creation was confirmed.
type QueueLife struct {
	Name          string
	FoundExisting bool // the creation was refused with EXISTS
	FoundMissing  bool // the deletion was refused with UNKNOWN_SUBSCRIPTION
}

// Check requires that no node answers from an outdated state, even during faults, and that no change is refused because
// of its own effect.
func (c *Current) Check() (v Verdict) {
	for partition, log := range c.Logs {
		for _, end := range log.Ends {
			for _, p := range log.Publishes {
				outdated := p.DoneBefore(end.Since) && end.Value <= p.Value
				v.Require(!outdated, "cluster/current", "%d@%d was confirmed at %v, but a request of %v gets the end %d", partition, p.Value, p.End, end.Since, end.Value)
			}
		}
	}
	for _, q := range c.Queues {
		v.Require(!q.FoundExisting, "admin/once", "the only creation of queue %s was refused because it exists", q.Name)
		v.Require(!q.FoundMissing, "admin/once", "the only deletion of queue %s was refused because it is missing", q.Name)
	}
	return v
}
