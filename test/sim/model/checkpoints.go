package model

// Replay is what a restart or a new leader would read from one copy of a partition. All sizes are in bytes.
type Replay struct {
	Node, Partition string
	Checkpoint      int64 // the newest one
	Records         int64 // those after it that change the state
}

// ReplayBound is the manual's "about 64 MiB", for brokers in which unit bytes stand for 1 MiB. It allows half as much
// again for the records of elections, and for what is appended while a checkpoint is written.
func ReplayBound(unit int64) int64 { return (64 + 32) * unit }

// Check requires that the replay is bounded. A large checkpoint is not rewritten until the log has grown by its size.
func (r Replay) Check(bound int64) (v Verdict) {
	v.Require(r.Records <= bound+r.Checkpoint, "checkpoint/replay", "%s would replay %d bytes of %s after a checkpoint of %d; the bound is %d",
		r.Node, r.Records, r.Partition, r.Checkpoint, bound)
	return v
}
