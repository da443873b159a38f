package settings

// Risk says which changes of a setting can do harm. apply makes them only with --yes, a complete declaration does not
// make them to a topic by omitting the setting, and the audit log names those that remove a topic's messages.
type Risk struct {
	Harm Harm
	If   Direction

	// Cleanup is the bit that a topic's cleanup must have for the setting to matter; 0 = it always does.
	Cleanup uint64
}

// Harm is what a change can do.
type Harm uint8

// The kinds of harm.
const (
	Removes Harm = iota + 1 // messages or jobs go that would have been kept
	Weakens                 // a guarantee against loss, repetition or disorder ends
	Moves                   // keys go to other partitions
)

// Direction is a kind of change.
type Direction uint8

// The directions.
const (
	Changed   Direction = iota + 1
	Lowered             // a switch is turned off
	Raised              // a switch is turned on
	Tightened           // lowered, where 0 means no limit
	Extended            // a set gains a bit
)

// The values of protocol.CleanupDelete and protocol.CleanupCompact.
const deleting, compacting = 1, 2

// Threatens reports whether a change between these values can do the harm.
func (r Risk) Threatens(before, after uint64) bool {
	switch r.If {
	case Changed:
		return after != before
	case Lowered:
		return after < before
	case Raised:
		return after > before
	case Tightened:
		return after != 0 && (before == 0 || after < before)
	case Extended:
		return after&^before != 0
	}
	return false
}
