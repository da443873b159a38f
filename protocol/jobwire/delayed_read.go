package jobwire

// DelayedPart is the number of bytes of a frame that one response to a DelayedRead holds.
const DelayedPart = 60_000

// DelayedRead requests the frame of one ticket. The response has one item, whose value is the next 60,000 bytes of the
// frame, and whose due is 0 if the ticket has fired or was cancelled.
//
//wire:message label=SCHEDULE_READ
type DelayedRead struct {
	Partition uint32
	Index     uint64 // the ticket
	From      uint32 // the first byte
}
