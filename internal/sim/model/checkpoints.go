package model

// StateFiles is what one process of a node has written for checkpoints and metadata snapshots.
type StateFiles struct {
	Node   string
	Held   bool // the process ran with upgrade.hold at a release before 0.6.0
	Chunks int
}

// Check requires that a held upgrade can return to its release, which reads no chunks.
func (f StateFiles) Check() (v Verdict) {
	v.Require(!f.Held || f.Chunks == 0, "checkpoint/hold", "%s has written %d chunks under upgrade.hold", f.Node, f.Chunks)
	return v
}
