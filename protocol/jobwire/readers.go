package jobwire

// OtherReaders asks who else reads a partition of the topic in the key. Any right on the topic allows it, and the
// answer covers readers that the user may not describe.
//
//wire:message label=OTHER_READERS
type OtherReaders struct {
	Partition uint32
	Name      string // the caller's subscription, which is left out, as is dead-letters
}

// Readers names one reader of each kind; empty = none, ? = the caller may not describe it.
//
//wire:message name=OtherReadersReply,label=OTHER_READERS reply
type Readers struct {
	Subscription string
	Group        string // a consumer group that has owned the partition or has a position in it
}
