package seam

// Copies is the part of a Writer that knows of the partition's other replicas.
type Copies interface {
	// OtherCopies counts the other voters, and those of them that may be sound: they are up and have announced no
	// damage, or are down.
	OtherCopies() (all, sound int)
	// ReadFailed reports damage in the log and asks for a handover. It does not block.
	ReadFailed(err error)
}
