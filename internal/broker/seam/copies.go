package seam

// Copies is the part of a Writer that knows of the partition's other replicas.
type Copies interface {
	// OtherCopies counts the other voters.
	OtherCopies() int
	// MessageLost reports whether every other voter confirms that it has no intact copy of a message. It blocks.
	MessageLost(offset uint64) bool
	// DamageLost reports whether this replica has known damage, and every other voter confirms that it has no intact
	// copy of any damaged frame after an index. It blocks if there is damage.
	DamageLost(after uint64) bool
	// ReadFailed reports damage in the log and asks for a handover. It does not block.
	ReadFailed(err error)
}
