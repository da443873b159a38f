package protocol

// MaxResumeLetters bounds the offsets in a reply to GROUP_RESUME, which must fit in a control frame.
const MaxResumeLetters = 4096

// GroupResume asks what a member must know before it reads the topic in the key from an offset that its application
// has stored. It is refused with FENCED unless epoch is that of the group's newest OWNER record in the partition.
//
//wire:message label=GROUP_RESUME
type GroupResume struct {
	Partition uint32
	Group     string
	Epoch     uint32 // owner epoch; not 0
	Offset    uint64
	From      LetterPosition `wire:"prefix=from"` // zero, or next of the last reply
}

// LetterPosition is where a search of a dead-letter topic continues.
type LetterPosition struct {
	Partition uint32
	Offset    uint64
}

// GroupResumeReply has one page of the group's dead letters, unless the offset must not be used.
//
//wire:message label=GROUP_RESUME reply
type GroupResumeReply struct {
	LogEpoch uint32
	Intact   uint64         // the requested offset, or a lower one from which the log may have lost records
	Latest   uint64         // if intact is lower: the highest offset at which that loss can have begun
	Letters  []uint64       `wire:"max=MaxResumeLetters"` // records from the offset on that have a letter, in any state
	More     bool           // the search is not finished
	Next     LetterPosition `wire:"prefix=next"` // if there is more
}

// ResumeRecord is the body of a RESUME control record.
//
//wire:message label=RESUME record
type ResumeRecord struct {
	Group    string
	LogEpoch uint32
	Intact   uint64 // the lowest end at which a log epoch began since the group last resumed; 2^64 − 1 = none
	Latest   uint64 // the end at which the newest of those epochs began; 2^64 − 1 = none
}
