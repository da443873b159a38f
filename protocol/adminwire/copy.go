package adminwire

// CopyProgress is how far the replicas of a node have caught up after a replacement, a move, a rebuild or an absence.
// It leaves out archives.
type CopyProgress struct {
	BytesLeft      uint64
	BytesTotal     uint64 // of all its replicas, once they have caught up
	BytesPerSecond uint64 // at which BytesLeft has recently fallen
	SecondsLeft    uint64 // at that rate; 0 = unknown
}

// CopyProgressOf returns the progress of a node, or nil if it lacks nothing.
func CopyProgressOf(n *Node) *CopyProgress {
	if n.CopyBytesLeft == 0 {
		return nil
	}
	return &CopyProgress{BytesLeft: n.CopyBytesLeft, BytesTotal: n.CopyBytesTotal, BytesPerSecond: n.CopyBytesPerSecond, SecondsLeft: n.CopySecondsLeft}
}

// AddTo puts the progress into a node's status.
func (p *CopyProgress) AddTo(n *Node) {
	n.CopyBytesLeft, n.CopyBytesTotal = p.BytesLeft, p.BytesTotal
	n.CopyBytesPerSecond, n.CopySecondsLeft = p.BytesPerSecond, p.SecondsLeft
}
