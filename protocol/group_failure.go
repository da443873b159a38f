package protocol

// Limits of GROUP_FAILING, which keep it within one control frame.
const (
	MaxGroupFailing = 100 // records
	MaxFailingError = 256 // bytes of a record's error
)

// The kinds of GroupFailure.
const (
	FailingHandler = "handler" // the handler has returned an error
	FailingDamage  = "damage"  // the record cannot be read
	FailingLetter  = "letter"  // the handler has given up the record, and its dead letter was not stored
	FailingResume  = "resume"  // the member has no usable offset from the application's store; the error has the remedy
	FailingRunning = "running" // the call of the handler that begins with the record has not returned for unusually long
)

// GroupFailing names the records that hold up a member's partitions, for GROUP_ACTIVITY and HEALTH. It replaces the
// member's last list. The coordinator keeps the list in memory while the membership lasts, so the member repeats it
// with each heartbeat, unless it is empty. An item counts only while the member owns its partition under its epoch.
//
//wire:message label=GROUP_FAILING
type GroupFailing struct {
	Member uint64
	Items  []GroupFailure `wire:"max=MaxGroupFailing"`
}

// GroupFailure is a record on which a member's handler fails.
type GroupFailure struct {
	Topic     string
	Partition uint32
	Epoch     uint32 // owner epoch
	Offset    uint64
	Attempts  uint32
	AgeMillis uint64 // since the first failure
	Error     string // of the last attempt; the broker keeps 256 bytes

	Kind       string // handler, damage, letter (it was not stored), resume (the member has no usable offset) or running (the call has not returned)
	SkipTo     uint64 // the offset after the record, or after the damage
	OwnOffsets bool   // the application stores the offsets, so a seek does not move the member
}

// GroupDeadLetter stores a dead letter of a record of the topic in the key, in that topic's default dead-letter topic.
// It commits no offset. It is refused with FENCED unless epoch is that of the group's newest OWNER record in the
// partition. A repeat makes no second letter while the first waits among the newest 1,000 of its partition, or the
// newest 16 MiB if that is less.
//
//wire:message label=GROUP_DEAD_LETTER
type GroupDeadLetter struct {
	Partition uint32
	Group     string
	Epoch     uint32 // owner epoch; not 0
	Offset    uint64
	Attempts  uint32
	AgeMillis uint64 // since the first failure
	Holder    string // the member's name, for display; the broker keeps 200 bytes
	Error     string // the broker keeps 1,024 bytes
}

// MaxGroupLetters bounds the letters of one GROUP_DEAD_LETTERS.
const MaxGroupLetters = 1000

// GroupDeadLetters is GroupDeadLetter for several records of a partition, whose letters are written together. After an
// error, some of them may be stored.
//
//wire:message label=GROUP_DEAD_LETTERS
type GroupDeadLetters struct {
	Partition uint32
	Group     string
	Epoch     uint32        // owner epoch; not 0
	Holder    string        // the member's name, for display; the broker keeps 200 bytes
	Items     []GroupLetter `wire:"max=MaxGroupLetters"` // 1 to 1,000, in ascending order of offsets
}

// GroupLetter is a record that a member gives up.
type GroupLetter struct {
	Offset    uint64
	Attempts  uint32
	AgeMillis uint64 // since the first failure
	Error     string // the broker keeps 1,024 bytes
}
